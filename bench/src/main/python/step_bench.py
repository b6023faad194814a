"""A step of 2 workers through Tensorhold beside one of PyTorch's DDP (gloo) with a local Adam.

All are ready at once and make a few steps in turns, so that what else the machine does, and how
warm it is, meets all alike. DDP is there twice: as its documentation begins, and "tuned", with
gradients that lie in its buckets and a fused Adam. It has processes of its own, since
RemoteOptimizer changes how the C library of a process keeps memory.
"""

import os
import statistics
import tempfile
import time

import torch
import torch.distributed as dist
import torch.multiprocessing as mp
from torch.nn.parallel import DistributedDataParallel

import tensorhold
from tensorhold.torch import RemoteOptimizer, create_from_module

WARM = 250
"""Steps of each model in which the server's compiler is still at work."""
ROUNDS = 8
STEPS = 3
"""Of each in a round."""
SETTINGS = [
    f"{durability}:{codec}"
    for durability in ("checkpointed", "logged")
    for codec in ("q8_linear", "bf16", "f32")
]


def perceptron():
    """25 million parameters, batches of 64: little is computed for each byte that travels."""
    widths = [1024] + [2048] * 6 + [1024]
    layers = []
    for one, other in zip(widths, widths[1:], strict=False):
        layers += [torch.nn.Linear(one, other), torch.nn.ReLU()]
    return torch.nn.Sequential(*layers), torch.randn(64, 1024)


def transformer():
    """26 million parameters, batches of 4 texts of 128 tokens: a small language model."""
    layer = torch.nn.TransformerEncoderLayer(512, 8, 2048, 0.0, batch_first=True)
    net = torch.nn.Sequential(
        torch.nn.Embedding(8192, 512),
        torch.nn.TransformerEncoder(layer, 7, enable_nested_tensor=False),
    )
    return net, torch.randint(8192, (4, 128))


NETWORKS = {"step": perceptron, "transformer": transformer}


def cpu_seconds(pid):
    with open(f"/proc/{pid}/stat") as stat:
        fields = stat.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Figures:
    """What the steps of one side took."""

    def __init__(self, name, processes):
        self.name = name
        self.shared = processes
        """How many workers share each process."""
        self.rounds = []
        self.cpu = dict.fromkeys(processes, 0)

    def seconds(self):
        return statistics.median(one for some in self.rounds for one in some)

    def worker_cpu(self):
        """CPU seconds of a worker's step, with its share of the server's."""
        return sum(self.cpu[pid] / among for pid, among in self.shared.items())

    def beside(self, peer):
        """Ratios to another in the same run: of all, and the least and the most of a round."""
        medians = (
            statistics.median(mine) / statistics.median(others)
            for mine, others in zip(self.rounds, peer.rounds, strict=True)
        )
        some = sorted(round(one, 2) for one in medians)
        return round(self.seconds() / peer.seconds(), 2), [some[0], some[-1]]


class Side:
    """One way to make steps."""

    def __init__(self, name, net, rule, server=None):
        self.net, self.rule = net, rule
        self.figures = Figures(name, {os.getpid(): 1} | ({server: 2} if server else {}))

    def steps(self, batch, count, counts=True):
        figures = self.figures
        dist.barrier()
        before = {pid: cpu_seconds(pid) for pid in figures.shared}
        seconds = []
        for _ in range(count):
            began = time.perf_counter()
            self.rule.zero_grad()
            self.net(batch).square().mean().backward()
            self.rule.step()
            seconds.append(time.perf_counter() - began)
        dist.barrier()
        if counts:
            figures.rounds.append(seconds)
            for pid in figures.shared:
                figures.cpu[pid] += (cpu_seconds(pid) - before[pid]) / (ROUNDS * STEPS)


def peers(network):
    """DDP as most write it, and as those do who have measured."""
    plain = DistributedDataParallel(network())
    tuned = DistributedDataParallel(network(), gradient_as_bucket_view=True)
    return [
        Side("ddp", plain, torch.optim.Adam(plain.parameters(), lr=1e-4)),
        Side("tuned", tuned, torch.optim.Adam(tuned.parameters(), lr=1e-4, fused=True)),
    ]


def joined(client, rank, setting, net, server):
    durability, codec, weights, *how = f"{setting}:float32".split(":")
    name = setting.replace(":", "_")
    if rank == 0:
        create_from_module(
            client, name, net, consistency="bsp", workers=2, durability=durability,
            optimizer=tensorhold.Optimizer("adam", {"lr": 1e-4}),
        )  # fmt: skip
    client.wait_for_model(name)
    worker = client.join(name, rank, 2, gradients=codec)
    dtype = getattr(torch, weights)
    rule = RemoteOptimizer(net, worker, weights_dtype=dtype, overlap="overlap" in how)
    return Side(name, net, rule, server)


def trainer(process, what, store, servers, server, settings, turn, results):
    """Processes 0 and 1 are the ranks of DDP, 2 and 3 those of the store."""
    stores, rank = divmod(process, 2)
    torch.set_num_threads(1)
    where = f"file://{store}{stores}"
    dist.init_process_group("gloo", init_method=where, rank=rank, world_size=2)
    torch.manual_seed(0)
    _, batch = NETWORKS[what]()

    def network():
        return NETWORKS[what]()[0]

    client = tensorhold.connect(servers, deadline=60) if stores else None
    mine = (
        [joined(client, rank, one, network(), server) for one in settings]
        if client
        else peers(network)
    )
    for side in mine if client else ():
        side.steps(batch, WARM, counts=False)
    for _ in range(ROUNDS):
        for whose in (0, 1):
            turn.wait()
            for side in mine if whose == stores else ():
                side.steps(batch, 1, counts=False)  # its memory comes back into the cache
                side.steps(batch, STEPS)
    if rank == 0:
        results[stores] = [side.figures for side in mine]
        results["parameters"] = sum(one.numel() for one in mine[0].net.parameters())
    turn.wait()
    if client:
        for side in mine:
            side.rule.worker.close()
        client.close()
    dist.destroy_process_group()


def line(both, ours):
    """What is kept of a run."""
    ddp, tuned = both
    kept = {"ddp_adam_s": round(ddp.seconds(), 3), "ddp_cpu_s": round(ddp.worker_cpu(), 3)}
    kept["ddp_tuned_to_ddp"], kept["ddp_tuned_to_ddp_spread"] = tuned.beside(ddp)
    kept["ddp_tuned_cpu_to_ddp"] = round(tuned.worker_cpu() / ddp.worker_cpu(), 2)
    for side in ours:
        name = side.name
        worker, server = side.cpu.values()
        kept[f"{name}_to_ddp"], kept[f"{name}_to_ddp_spread"] = side.beside(ddp)
        tuned_name = f"{name}_to_ddp_tuned"
        kept[tuned_name], kept[f"{tuned_name}_spread"] = side.beside(tuned)
        kept[f"{name}_s"] = round(side.seconds(), 3)
        kept[f"{name}_cpu_s"], kept[f"{name}_server_cpu_s"] = round(worker, 3), round(server, 3)
        # Of both workers and the server: other work on the machine changes it little.
        kept[f"{name}_cpu_to_ddp"] = round(side.worker_cpu() / ddp.worker_cpu(), 2)
    return kept


def steps(what, servers, server, settings):
    """Runs the workers; gives their results."""
    results = mp.Manager().dict()
    store = os.path.join(tempfile.mkdtemp(), "store")
    turn = mp.get_context("spawn").Barrier(4)
    args = what, store, servers, server, settings or SETTINGS, turn, results
    mp.spawn(trainer, args, nprocs=4)
    return line(results[0], results[1]) | {"parameters": results["parameters"]}
