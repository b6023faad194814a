"""Random training programs that end with the same weights in the store and with torch.optim.

python tests/programs.py SERVER FIRST COUNT   # so many seeds, from the first on
"""

from __future__ import annotations

import collections
import copy
import itertools
import random
import sys
import warnings
from collections.abc import Callable
from typing import Any

import torch
from torch import nn
from torch.distributed.checkpoint.state_dict import get_state_dict
from torch.optim import lr_scheduler

import tensorhold
from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict, resume_schedule

WIDTH = 4
TOLERANCE = 1e-5
EPS = {"eps": 1e-3}
"""With a smaller one, a gradient near 0 turns its own rounding error into a whole step."""
RULES: dict[str, tuple[Any, dict[str, Any]]] = {
    "sgd": (torch.optim.SGD, {"lr": 0.05, "momentum": 0.9}),
    "nesterov": (torch.optim.SGD, {"lr": 0.05, "momentum": 0.9, "nesterov": True}),
    "plain": (torch.optim.SGD, {"lr": 0.1, "weight_decay": 0.01}),
    "adam": (torch.optim.Adam, {"lr": 0.01, **EPS}),
    "amsgrad": (torch.optim.Adam, {"lr": 0.01, "amsgrad": True, "weight_decay": 0.01, **EPS}),
    "adadelta": (torch.optim.Adadelta, {"lr": 0.5}),
    "adamw": (torch.optim.AdamW, {"lr": 0.01, "weight_decay": 0.1, **EPS}),
    "rmsprop": (torch.optim.RMSprop, {"lr": 0.005, **EPS}),
    "adagrad": (torch.optim.Adagrad, {"lr": 0.05, **EPS}),
}
SCHEDULES: dict[str, Callable[[Any], Any]] = {
    "none": lambda _: None,
    "step": lambda one: lr_scheduler.StepLR(one, 2, 0.5),
    "cosine": lambda one: lr_scheduler.CosineAnnealingLR(one, 20),
    "warm-up": lambda one: lr_scheduler.LambdaLR(one, lambda i: min(1, i / 4)),
    "one cycle": lambda one: lr_scheduler.OneCycleLR(
        one, 0.02, 20, cycle_momentum="betas" in one.defaults or bool(one.defaults.get("momentum"))
    ),
    "sequence": lambda one: lr_scheduler.SequentialLR(
        one, [lr_scheduler.LinearLR(one, total_iters=2), lr_scheduler.ExponentialLR(one, 0.8)], [2]
    ),
}
"""Of an optimizer, over at most 20 steps."""
FORMS = "module", "parameters", "list", "reversed", "groups", "random groups", "part"


class Block(nn.Module):
    """A part within a module, perhaps with a buffer that training changes."""

    def __init__(self, norm: bool) -> None:
        super().__init__()
        self.inner = nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.Tanh())
        self.norm = nn.BatchNorm1d(WIDTH) if norm else nn.Identity()

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x + self.norm(self.inner(x))  # type: ignore[no-any-return]


class Metric(nn.Module):
    """As those of torchmetrics, for which `==` makes a new metric, and so is always true."""

    def __eq__(self, _: object) -> bool:
        return True

    __hash__ = nn.Module.__hash__


class Program:
    """What a seed stands for: a module, its optimizer, and what is done with them in turn."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        rng = random.Random(seed)
        torch.manual_seed(seed)
        blocks: list[nn.Module] = []
        for _ in range(rng.randint(2, 4)):
            plain = rng.random() < 0.5
            blocks.append(nn.Linear(WIDTH, WIDTH) if plain else Block(rng.random() < 0.5))
        if rng.random() < 0.15:
            blocks.append(blocks[0])
        self.net = nn.Sequential(*blocks)
        linear = [one for one in self.net.modules() if isinstance(one, nn.Linear)]
        if len(linear) > 1 and rng.random() < 0.3:
            linear[-1].weight = linear[0].weight
        if rng.random() < 0.2:
            linear[0].bias.requires_grad_(False)
        self.rule = rng.choice(sorted(RULES))
        self.form = rng.choice(FORMS)
        self.schedule = rng.choice(sorted(SCHEDULES))
        self.created_with = rng.choice(["optimizer", "options"])
        self.set_to_none = rng.random() < 0.7
        self.actions = [self._action(rng) for _ in range(rng.randint(4, 9))]
        if rng.random() < 0.3:
            rng.choice(linear).metric = Metric()

    def _action(self, rng: random.Random) -> tuple[str, int, float]:
        names = [
            "step", "step", "step", "twice", "clip", "left out", "no gradient", "clamp", "set row",
            "save", "load", "rate", "freeze", "thaw", "move state", "look", "scaler", "closure",
            "part", "reset state", "halve state", "overflow", "restart", "restart", "pull",
        ]  # fmt: skip
        return rng.choice(names), rng.randrange(1000), rng.random()

    def groups(self, net: nn.Module) -> Any:
        """What the optimizer gets."""
        parameters = list(net.parameters())
        if self.form == "reversed":
            return parameters[::-1]
        if self.form == "groups":
            small = [one for one in parameters if one.dim() < 2]
            large = [one for one in parameters if one.dim() > 1]
            return [{"params": small, "weight_decay": 0.0}, {"params": large}]
        if self.form == "random groups":
            rng, rate = random.Random(self.seed), RULES[self.rule][1]["lr"]
            rng.shuffle(parameters)
            count = rng.randint(2, 3)
            return [
                {"params": parameters[i::count], "lr": rate * rng.choice([1, 0.5, 0.1])}
                for i in range(count)
            ]
        if self.form == "part":
            return list(net[-1].parameters())  # type: ignore[index]
        return parameters

    def run(self, net: nn.Module, optimizer: Any, job: Job | None = None) -> None:
        """Does everything in turn; torch.optim has no job, and runs without a break."""
        schedule = SCHEDULES[self.schedule](optimizer)
        trained = [one for group in optimizer.param_groups for one in group["params"]]
        trainable = [one for one in trained if one.requires_grad]
        saved = copy.deepcopy(net.state_dict())
        scaler = torch.amp.GradScaler("cpu", init_scale=64.0)
        stepped = False
        for action, number, share in self.actions:
            batch = torch.randn(8, WIDTH, generator=torch.Generator().manual_seed(number))
            one = trainable[number % len(trainable)]

            def loss(batch: torch.Tensor = batch) -> torch.Tensor:
                return (net(batch) - batch.flip(1)).square().mean()  # type: ignore[no-any-return]

            if action == "pull":
                if job is not None:
                    job.require_stored()
                continue
            if action == "restart":
                net.zero_grad()
                if job is not None:
                    optimizer, schedule = job.restart(optimizer, schedule, by_state=share < 0.5)
                continue
            if action == "clamp":
                with torch.no_grad():
                    one.clamp_(-share, share)
                continue
            if action == "set row":
                one.data[number % len(one)] = share
                continue
            if action == "save":
                saved = copy.deepcopy(net.state_dict())
                continue
            if action == "load":
                net.load_state_dict(saved)
                continue
            if action == "rate" and schedule is None:
                optimizer.param_groups[number % len(optimizer.param_groups)]["lr"] *= 0.5 + share
                continue
            if action in ("freeze", "thaw"):
                one.requires_grad_(action == "thaw")
                if not any(each.requires_grad for each in net.parameters()):
                    one.requires_grad_(True)
                continue
            if action == "move state":
                optimizer.load_state_dict(optimizer.state_dict())
                continue
            if action == "look":
                if stepped:  # before, PyTorch has torch.optim count a step of zeros
                    get_state_dict(net, optimizer)
                continue
            if action == "reset state":
                if self.rule == "adagrad":  # it has a state before the first step
                    continue
                optimizer.state = collections.defaultdict(dict)
                stepped = False
                continue
            if action == "halve state":
                for slot in itertools.chain(*(each.values() for each in optimizer.state.values())):
                    if slot is not None and slot.dim():
                        slot.mul_(0.5)
                continue
            if action in ("scaler", "overflow") and not any(each.requires_grad for each in trained):
                continue  # a scaler refuses an optimizer without gradients
            optimizer.zero_grad(self.set_to_none)
            if action in ("closure", "scaler"):
                stepped = stepped or any(each.requires_grad for each in trained)
            if action == "closure":
                optimizer.step(lambda: loss().backward())
            elif action in ("scaler", "overflow"):
                scaler.scale(loss() * (1 if action == "scaler" else torch.inf)).backward()
                scaler.step(optimizer)
                scaler.update()
                for other in set(net.parameters()) - set(trained):
                    other.grad = None  # or a later clipping would spread its NaN
            else:
                if action == "part" and any(each.requires_grad for each in net[0].parameters()):  # type: ignore[index]
                    (net[0](batch) - batch).square().mean().backward()  # type: ignore[index]
                else:
                    loss().backward()
                if action == "left out":
                    continue
                if action == "twice":
                    loss(-batch).backward()
                if action == "no gradient":
                    one.grad = None
                if action == "clip":
                    nn.utils.clip_grad_norm_(net.parameters(), share)
                stepped = stepped or any(each.grad is not None for each in trained)
                optimizer.step()
            if schedule is not None:
                schedule.step()

    def with_torch(self, nudge: int = 0) -> dict[str, torch.Tensor]:
        """The result of torch.optim. A nudge is the seed that moves each first weight one float."""
        net, generator = copy.deepcopy(self.net), torch.Generator().manual_seed(nudge)
        for one in net.parameters() if nudge else ():
            one.data.nextafter_(torch.randn(one.shape, generator=generator).sign() * torch.inf)
        kind, options = RULES[self.rule]
        self.run(net, kind(self.groups(net), **options))
        return net.state_dict()

    def check(self, client: tensorhold.Client, name: str) -> bool:
        """Raises AssertionError if the two differ; returns whether they are within the tolerance.

        A few programs in ten thousand magnify a rounding error that much. They may exceed it by
        what one in the last place of their first weights does to the result of torch.optim.
        """
        ours = copy.deepcopy(self.net)
        kind, options = RULES[self.rule]
        given = kind(self.groups(ours), **options)
        create_from_module(client, name, ours, optimizer=given, consistency="bsp", workers=1)
        job = Job(self, client, name, ours)
        with warnings.catch_warnings():  # a scaler may leave out the first step
            warnings.filterwarnings("ignore", "Detected call of `lr_scheduler.step")
            try:
                self.run(ours, job.optimizer(), job)
            finally:
                job.worker.close()
            job.require_stored()
            right = self.with_torch()
            off, key = distance(ours.state_dict(), right)
            nudges = range(1, 9) if off > TOLERANCE else ()
            noise = max((distance(self.with_torch(one), right)[0] for one in nudges), default=0)
        assert off <= TOLERANCE + noise, f"{key}: off by {off}"
        client.delete_model(name)
        return off <= TOLERANCE

    def __repr__(self) -> str:
        actions = ", ".join(action for action, _, _ in self.actions)
        return (
            f"program {self.seed}: {self.rule}, {self.form}, created with {self.created_with}, "
            f"schedule {self.schedule}: {actions}"
        )


def distance(got: dict[str, torch.Tensor], right: dict[str, torch.Tensor]) -> tuple[float, str]:
    """The largest difference and its tensor; it is relative where a tensor has values above 1."""

    def of(key: str) -> float:
        off = (got[key].double() - right[key].double()).abs().nan_to_num(torch.inf).max()
        return float(off) / max(1, float(right[key].abs().max()))

    return max((of(key), key) for key in right)


class Job:
    """The store's side of a program: a worker that can be started again."""

    def __init__(
        self, program: Program, client: tensorhold.Client, name: str, net: nn.Module
    ) -> None:
        self._program, self._client, self._name, self._net = program, client, name, net
        self.worker = client.join(name, 0, 1)

    def optimizer(self) -> RemoteOptimizer:
        program, net = self._program, self._net
        if program.form == "module" or program.created_with == "optimizer":
            return RemoteOptimizer(net, self.worker)
        given = net.parameters() if program.form == "parameters" else program.groups(net)
        return RemoteOptimizer(given, self.worker)

    def restart(self, former: RemoteOptimizer, schedule: Any, *, by_state: bool) -> tuple[Any, Any]:
        """A new worker, optimizer and schedule; weights and state come from the store."""
        self.worker.close()
        for tensor in self._net.state_dict().values():
            tensor.zero_()
        self.worker = self._client.join(self._name, 0, 1)
        optimizer = self.optimizer()
        resumed = SCHEDULES[self._program.schedule](optimizer)
        if resumed is not None and by_state and self.worker.last_step % 2:
            resumed.load_state_dict(schedule.state_dict())
        elif resumed is not None:
            resume_schedule(resumed, schedule.state_dict() if by_state else schedule.last_epoch)
        else:
            for group, before in zip(optimizer.param_groups, former.param_groups, strict=True):
                group["lr"] = before["lr"]
        return optimizer, resumed

    def require_stored(self) -> None:
        stored = pull_state_dict(self._client, self._name)
        for key, here in self._net.state_dict().items():
            assert torch.equal(stored[key], here), f"{key}: the store has other values"


def main(server: str, first: str, count: str) -> int:
    torch.set_num_threads(1)
    wrong = rounded = 0
    with tensorhold.connect(server) as client:
        for seed in range(int(first), int(first) + int(count)):
            program = Program(seed)
            try:
                rounded += not program.check(client, f"program-{seed}")
            except Exception as failure:
                wrong += 1
                print(f"{program}\n    {type(failure).__name__}: {str(failure)[:300]}", flush=True)
    print(f"{count} programs, {wrong} wrong; {rounded} beyond {TOLERANCE} by their rounding")
    return min(wrong, 1)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
