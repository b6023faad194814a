"""A step of a DLRM over tables of the store beside the same with local embeddings.

The data are drawn like Criteo's: 13 numbers, and ids of a Zipf distribution for each of four
tables of 16 values a row. Both sides train with Adagrad and make their steps in turns, in the same
processes. With two workers, the local side is two processes that exchange nothing.
"""

import json
import statistics
import sys
import time

import numpy as np
import torch
import torch.multiprocessing as mp
from step_bench import cpu_seconds

import tensorhold
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, create_from_module, prefetched

TABLES, DIM, NUMBERS = 4, 16, 13
LOCAL_ROWS = 1_000_000
WARM, ROUNDS, STEPS = 1500, 5, 20
"""Steps in which the server's compiler is still at work; then so many rounds of so many."""


class Dlrm(torch.nn.Module):
    def __init__(self):
        super().__init__()
        line, relu = torch.nn.Linear, torch.nn.ReLU
        self.bottom = torch.nn.Sequential(line(NUMBERS, 64), relu(), line(64, DIM), relu())
        self.top = torch.nn.Sequential(line(DIM + (TABLES + 1) ** 2, 64), relu(), line(64, 1))

    def forward(self, numbers, rows):
        dense = self.bottom(numbers)
        vectors = torch.stack([dense, *rows], dim=1)
        products = (vectors @ vectors.transpose(1, 2)).flatten(1)
        return self.top(torch.cat([dense, products], dim=1)).squeeze(1)


def batches(rng, size, rows, count):
    """Ids follow Zipf's law with the exponent 1: the logarithm of their rank is uniform."""
    made = []
    for _ in range(count):
        ids = np.exp(rng.uniform(0, np.log(rows), (TABLES, size))).astype(np.int64)
        numbers = rng.standard_normal((size, NUMBERS), np.float32)
        clicks = (numbers[:, 0] + ids[0] % 2 > 0.5).astype(np.float32)
        made.append(tuple(map(torch.from_numpy, (numbers, ids, clicks))))
    return made


def train(net, embeddings, optimizer, some):
    """Seconds of each step: of all, of its lookups, and of the optimizer."""
    seconds, began = [], time.perf_counter()
    for numbers, ids, clicks in some:
        optimizer.zero_grad()
        rows = [one(own) for one, own in zip(embeddings, ids, strict=True)]
        pulled = time.perf_counter()
        torch.nn.functional.binary_cross_entropy_with_logits(net(numbers, rows), clicks).backward()
        computed = time.perf_counter()
        optimizer.step()
        ended = time.perf_counter()
        seconds.append((ended - began, pulled - began, ended - computed))
        began = ended
    return seconds


def trainer(rank, workers, servers, server, sizes, rows, turn, results):
    torch.set_num_threads(1)
    torch.sparse.check_sparse_tensor_invariants.disable()
    rng, name = np.random.default_rng(rank), f"dlrm-{workers}"
    local, plain = [torch.nn.Embedding(LOCAL_ROWS, DIM, sparse=True) for _ in range(TABLES)], Dlrm()
    adagrad = torch.optim.Adagrad(torch.nn.ModuleList([plain, *local]).parameters(), lr=0.01)
    spec = tensorhold.TableSpec(DIM, "uniform", {"low": -0.01, "high": 0.01})
    with tensorhold.connect(servers, deadline=120) as client:
        net, tables = Dlrm(), {f"table{i}": spec for i in range(TABLES)}
        model = create_from_module(
            client, name, net, optimizer=tensorhold.Optimizer("adagrad", {"lr": 0.01}),
            tables=tables, consistency="bsp", workers=workers, exist_ok=True,
        )  # fmt: skip
        if rank == 0 and rows > LOCAL_ROWS:
            fill(client, model, rows)
        turn.wait()
        with client.join(name, rank, workers) as worker:
            remote = [RemoteEmbedding(client, model.table(one), worker=worker) for one in tables]
            optimizer = RemoteOptimizer(net, worker)

            def ids(batch):
                return dict(zip(remote, batch[1], strict=True))

            sides = {
                "local": lambda some: train(plain, local, adagrad, some),
                "store": lambda some: train(net, remote, optimizer, some),
                "exact": lambda some: sides["store"](prefetched(some, ids, exact=True)),
                "prefetched": lambda some: sides["store"](prefetched(some, ids)),
            }
            sides["store"](batches(rng, 512, rows, WARM))
            for size in sizes:
                taken, cpu = {side: [] for side in sides}, [0, 0]
                for _ in range(ROUNDS):
                    for side, steps in sides.items():
                        some = batches(rng, size, LOCAL_ROWS if side == "local" else rows, STEPS)
                        turn.wait()
                        before = time.process_time(), cpu_seconds(server)
                        taken[side] += steps(some)
                        if side == "store":
                            cpu[0] += time.process_time() - before[0]
                            cpu[1] += cpu_seconds(server) - before[1]
                if rank == 0:
                    results.append({"workers": workers, "batch": size, **figures(taken, cpu)})


def fill(client, model, rows):
    """Writes every row that a batch can have."""
    values = np.random.default_rng(0).uniform(-0.01, 0.01, (1 << 18, DIM)).astype(np.float32)
    for table in model.tables.values():
        for first in range(0, rows, len(values)):
            keys = np.arange(first, min(rows, first + len(values)))
            client.push_rows(table, keys, values[: len(keys)])


def figures(taken, cpu):
    def ms(side, part=0):
        return round(1000 * statistics.median(one[part] for one in taken[side]), 1)

    return {
        **{f"{side}_ms": ms(side) for side in taken},
        **{f"{one}_to_local": round(ms(one) / ms("local"), 1) for one in taken if one != "local"},
        "lookups_ms": ms("store", 1),
        "optimizer_ms": ms("store", 2),
        "worker_cpu_ms": round(1000 * cpu[0] / (ROUNDS * STEPS), 1),
        "server_cpu_ms": round(1000 * cpu[1] / (ROUNDS * STEPS), 1),
    }


def main(servers, server, rows):
    rows = int(rows) // TABLES
    large = rows > LOCAL_ROWS
    for workers in (1,) if large else (1, 2):
        results, turn = mp.Manager().list(), mp.get_context("spawn").Barrier(workers)
        sizes = (2048,) if large else (512, 2048, 8192)
        args = workers, servers, int(server), sizes, rows, turn, results
        mp.spawn(trainer, args, nprocs=workers)
        for line in results:
            print(json.dumps({"bench": "dlrm", "rows": rows * TABLES, **line}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
