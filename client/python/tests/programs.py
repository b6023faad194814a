"""Random training programs that end with the same weights in the store and with torch.optim.

python tests/programs.py SERVER FIRST COUNT   # so many seeds, from the first on
"""

from __future__ import annotations

import collections
import copy
import itertools
import random
import sys
from collections.abc import Callable
from typing import Any

import torch
from torch import nn
from torch.distributed.checkpoint.state_dict import get_state_dict
from torch.optim import lr_scheduler

import tensorhold
from tensorhold.torch import RemoteOptimizer, create_from_module, pull_state_dict

WIDTH = 4
TOLERANCE = 1e-5
TOLERANCE_OF = {"rmsprop": 1e-4}
"""It divides by the root of a mean, which may be tiny: differences in rounding grow."""
RULES: dict[str, tuple[Any, dict[str, Any]]] = {
    "sgd": (torch.optim.SGD, {"lr": 0.05, "momentum": 0.9}),
    "nesterov": (torch.optim.SGD, {"lr": 0.05, "momentum": 0.9, "nesterov": True}),
    "plain": (torch.optim.SGD, {"lr": 0.1, "weight_decay": 0.01}),
    "adam": (torch.optim.Adam, {"lr": 0.01}),
    "adamw": (torch.optim.AdamW, {"lr": 0.01, "weight_decay": 0.1}),
    "rmsprop": (torch.optim.RMSprop, {"lr": 0.005}),
    "adagrad": (torch.optim.Adagrad, {"lr": 0.05}),
}


class Block(nn.Module):
    """A part within a module, perhaps with a buffer that training changes."""

    def __init__(self, norm: bool) -> None:
        super().__init__()
        self.inner = nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.Tanh())
        self.norm = nn.BatchNorm1d(WIDTH) if norm else nn.Identity()

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x + self.norm(self.inner(x))  # type: ignore[no-any-return]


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
        self.net = nn.Sequential(*blocks)
        linear = [one for one in self.net.modules() if isinstance(one, nn.Linear)]
        if len(linear) > 1 and rng.random() < 0.3:
            linear[-1].weight = linear[0].weight
        if rng.random() < 0.2:
            linear[0].bias.requires_grad_(False)
        self.rule = rng.choice(sorted(RULES))
        self.form = rng.choice(["module", "parameters", "list", "reversed", "groups", "part"])
        self.schedule = rng.choice(["none", "step", "cosine", "warm-up", "one cycle"])
        self.created_with = rng.choice(["optimizer", "options"])
        self.set_to_none = rng.random() < 0.7
        self.actions = [self._action(rng) for _ in range(rng.randint(4, 9))]

    def _action(self, rng: random.Random) -> tuple[str, int, float]:
        names = [
            "step", "step", "step", "twice", "clip", "left out", "no gradient", "clamp", "set row",
            "save", "load", "rate", "freeze", "thaw", "move state", "look", "scaler", "closure",
            "part", "reset state", "halve state",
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
        if self.form == "part":
            return list(net[-1].parameters())  # type: ignore[index]
        return parameters

    def schedule_of(self, optimizer: Any) -> Any:
        """A schedule over at most 20 steps."""
        return {
            "none": lambda: None,
            "step": lambda: lr_scheduler.StepLR(optimizer, 2, 0.5),
            "cosine": lambda: lr_scheduler.CosineAnnealingLR(optimizer, 20),
            "warm-up": lambda: lr_scheduler.LambdaLR(optimizer, lambda i: min(1, (i + 1) / 4)),
            "one cycle": lambda: lr_scheduler.OneCycleLR(
                optimizer, 0.02, total_steps=20, cycle_momentum=False
            ),
        }[self.schedule]()

    def run(self, net: nn.Module, optimizer: Any) -> None:
        """Does everything in turn."""
        schedule = self.schedule_of(optimizer)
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
            if action == "scaler" and not any(each.requires_grad for each in trained):
                continue  # a scaler refuses an optimizer without gradients
            optimizer.zero_grad(self.set_to_none)
            if action in ("closure", "scaler"):
                stepped = stepped or any(each.requires_grad for each in trained)
            if action == "closure":
                optimizer.step(lambda: loss().backward())
            elif action == "scaler":
                scaler.scale(loss()).backward()
                scaler.step(optimizer)
                scaler.update()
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

    def check(self, client: tensorhold.Client, name: str) -> None:
        """Raises AssertionError if the two differ."""
        ours, theirs = copy.deepcopy(self.net), copy.deepcopy(self.net)
        kind, options = RULES[self.rule]
        local = kind(self.groups(theirs), **options)
        given = kind(self.groups(ours), **options)
        model = create_from_module(
            client, name, ours, optimizer=given, consistency="bsp", workers=1
        )
        with client.join(name, 0, 1) as worker:
            forms: dict[str, Callable[[], Any]] = {
                "module": lambda: ours,
                "parameters": lambda: ours.parameters(),
            }
            parameters = forms.get(self.form, lambda: self.groups(ours))()
            if self.created_with == "optimizer":
                parameters = ours
            remote = RemoteOptimizer(parameters, worker)
            self.run(theirs, local)
            self.run(ours, remote)
        stored = pull_state_dict(client, model)
        for key, right in theirs.state_dict().items():
            here = ours.state_dict()[key]
            off = (here.double() - right.double()).abs().max().item()
            allowed = TOLERANCE_OF.get(self.rule, TOLERANCE) * max(1, right.abs().max().item())
            assert off <= allowed, f"{key}: off by {off}"
            assert torch.equal(stored[key], here), f"{key}: the store has other values"
        client.delete_model(name)

    def __repr__(self) -> str:
        actions = ", ".join(action for action, _, _ in self.actions)
        return (
            f"program {self.seed}: {self.rule}, {self.form}, created with {self.created_with}, "
            f"schedule {self.schedule}: {actions}"
        )


def main(server: str, first: str, count: str) -> int:
    torch.set_num_threads(1)
    wrong = 0
    with tensorhold.connect(server) as client:
        for seed in range(int(first), int(first) + int(count)):
            program = Program(seed)
            try:
                program.check(client, f"program-{seed}")
            except Exception as failure:
                wrong += 1
                print(f"{program}\n    {type(failure).__name__}: {str(failure)[:300]}", flush=True)
    print(f"{count} programs, {wrong} wrong")
    return min(wrong, 1)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
