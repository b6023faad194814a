"""Four days of a recommender: new ids each day, an experiment, a bad day that is taken back.

A serving process follows meanwhile, and checks that weights and rows are always of one version.

python examples/days.py [STEPS A DAY]      starts a server of its own
"""

import multiprocessing
import sys
import time

import numpy as np
import torch

import tensorhold
from tensorhold.torch import RemoteEmbedding, RemoteOptimizer, create_from_module, pull_state_dict

DIM, BATCH, NEW_IDS, MOST_ROWS = 8, 512, 1000, 2000
PROBE = np.arange(16)
"""Ids that come every day. Each version has the scores that its trainer gave them."""


class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.top = torch.nn.Linear(2 * DIM, 1)
        self.register_buffer("probe", torch.zeros(len(PROBE)))

    def forward(self, users, items):
        return self.top(torch.cat([users, items], dim=1)).squeeze(1)


def batch(day, rng):
    """Half of the ids are old friends, half are new today. Even users click on even items."""
    old, new = rng.integers(0, 100, (2, BATCH)), rng.integers(0, NEW_IDS, (2, BATCH))
    users, items = np.where(rng.random((2, BATCH)) < 0.5, old, day * NEW_IDS + new)
    return users, items, torch.tensor((users % 2 == 0) & (items % 2 == 0), dtype=torch.float32)


def loss(net, tables, users, items, clicks):
    scores = net(tables[0](users), tables[1](items))
    return torch.nn.functional.binary_cross_entropy_with_logits(scores, clicks)


def embeddings(client, model, worker=None):
    return [RemoteEmbedding(client, model.table(one), worker=worker) for one in ("users", "items")]


def train(client, name, day, steps, rate=0.3, broken=False):
    """A day's job, which goes on where the model is, and seals a version."""
    net, rng = Net(), np.random.default_rng(day)
    with client.join(name, 0, 1) as worker:
        tables, optimizer = embeddings(client, worker.model, worker), RemoteOptimizer(net, worker)
        optimizer.param_groups[0]["lr"] = rate
        for _ in range(steps):
            users, items, clicks = batch(day, rng)
            optimizer.zero_grad()
            loss(net, tables, users, items, 1 - clicks if broken else clicks).backward()
            optimizer.step()
        with torch.no_grad():
            net.probe.copy_(net(tables[0](PROBE), tables[1](PROBE)))
    client.versions(name).seal(f"day-{day}")


def evaluate(client, name, day):
    """Without joining as a worker."""
    net, model = Net(), client.model(name)
    pull_state_dict(client, model, net)
    with torch.no_grad():
        value = loss(net, embeddings(client, model), *batch(day, np.random.default_rng(0))).item()
    rows = client.count_rows(model.table("users")).rows
    print(f"day {day}, {name}: loss {value:.3f}, {rows} users have a row", flush=True)
    return value


def serve(address, seen, stop):
    """Scores requests from its own copy, and tells each version that it gets."""
    requests, mixed, last = 0, 0, None
    with tensorhold.connect(address) as client, client.serve("clicks") as served:
        while not stop.wait(0.001):
            now = served.snapshot
            rows = np.hstack([now.lookup("users", PROBE), now.lookup("items", PROBE)])
            scores = rows @ now["top.weight"][0] + now["top.bias"]
            requests += 1
            mixed += not np.allclose(scores, now["probe"], atol=1e-4)
            if now is not last:
                seen.put((last := now).version.name)
    print(f"served {requests} requests, {mixed} of them from two versions", flush=True)


def main(address, steps):
    torch.manual_seed(0)
    processes = multiprocessing.get_context("spawn")
    seen, stop = processes.Queue(), processes.Event()
    serving = processes.Process(target=serve, args=(address, seen, stop), daemon=True)
    table = tensorhold.TableSpec(DIM, "normal", {"std": 0.01}, admit_count=2, max_rows=MOST_ROWS)
    with tensorhold.connect(address) as client:
        create_from_module(
            client, "clicks", Net(), tables={"users": table, "items": table},
            optimizer=tensorhold.Optimizer("adagrad", {"lr": 0.3}), consistency="bsp", workers=1,
        )  # fmt: skip
        serving.start()
        for day in (1, 2, 3, 4):
            train(client, "clicks", day, steps, broken=day == 3)  # its labels are the wrong way up
            print("serving", seen.get(timeout=60))
            if evaluate(client, "clicks", day) > np.log(2):  # worse than a coin
                client.roll_back("clicks", f"day-{day - 1}", aside=f"clicks-bad-{day}")
                print("rolled back; serving", seen.get(timeout=60))
            if day == 2:  # would a lower rate have been better today?
                client.versions("clicks").fork("day-1", "experiment")
                train(client, "experiment", day, steps, rate=0.03)
                evaluate(client, "experiment", day)
        users = client.model("clicks").table("users")
        while (rows := client.count_rows(users).rows) > MOST_ROWS:
            time.sleep(0.2)
        print(f"after eviction {rows} users have a row", flush=True)
    stop.set()
    serving.join()


if __name__ == "__main__":
    with tensorhold.start_server(config={"training.evict-interval": "2"}) as server:
        main(server.address, int(sys.argv[1]) if sys.argv[1:] else 200)
