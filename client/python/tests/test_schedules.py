"""Rates and other options of RemoteOptimizer's groups, beside torch.optim's."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import torch
from test_optimizer import MOMENTUM, Pair, loss
from test_training import RULES, backward, data, difference, network, together
from torch import nn
from torch.optim import lr_scheduler

import tensorhold
from tensorhold import Optimizer
from tensorhold.torch import RemoteOptimizer, create_from_module, resume_schedule

pytestmark = pytest.mark.long


def everything(steps: int, batches: Callable[[int], int] = int) -> Callable[..., None]:
    """Clipping, accumulation over 2, warm-up and cosine, a layer that is frozen, a GradScaler."""

    def loop(net: nn.Module, optimizer: Any) -> None:
        warm = lr_scheduler.LinearLR(optimizer, 0.1, total_iters=steps // 10)
        cosine = lr_scheduler.CosineAnnealingLR(optimizer, steps)
        schedule = lr_scheduler.SequentialLR(optimizer, [warm, cosine], [steps // 10])
        scaler = torch.amp.GradScaler("cpu", init_scale=2.0**10, growth_interval=50)
        for step in range(steps):
            if step == steps // 2:
                net[0].requires_grad_(False)
            optimizer.zero_grad()
            for batch in range(2):
                scaler.scale(loss(net, batches(2 * step + batch)) / 2).backward()
            scaler.unscale_(optimizer)
            nn.utils.clip_grad_norm_(net.parameters(), 0.3)
            scaler.step(optimizer)
            scaler.update()
            schedule.step()

    return loop


@pytest.mark.parametrize("kind", RULES)
def test_200_steps_of_everything_are_those_of_torch_optim(client, name, kind):
    pair = Pair(client, name, kind, RULES[kind][1])
    pair.run(everything(200))
    assert pair.worker.last_step == 200


SCHEDULES: dict[str, Callable[[Any], Any]] = {
    "StepLR": lambda rule: lr_scheduler.StepLR(rule, 1, gamma=0.1),
    "LambdaLR": lambda rule: lr_scheduler.LambdaLR(rule, lambda step: 1 / (1 + step)),
    "restarts": lambda rule: lr_scheduler.CosineAnnealingWarmRestarts(rule, 2),
    "OneCycleLR": lambda rule: lr_scheduler.OneCycleLR(rule, 0.1, total_steps=6),
    "CyclicLR": lambda rule: lr_scheduler.CyclicLR(rule, 1e-3, 1e-2, step_size_up=2),
    "plateau": lambda rule: lr_scheduler.ReduceLROnPlateau(rule, patience=0),
}


@pytest.mark.parametrize(("kind", "hyper"), [("sgd", MOMENTUM), ("adamw", {"lr": 1e-3})])
def test_schedules_set_the_rate_of_each_step(client, name, kind, hyper):
    for schedule, make in SCHEDULES.items():

        def loop(net: nn.Module, optimizer: Any, make: Callable[[Any], Any] = make) -> None:
            rates = make(optimizer)
            for step in range(5):
                optimizer.zero_grad()
                loss(net, step).backward()
                optimizer.step()
                rates.step(*[1.0] * isinstance(rates, lr_scheduler.ReduceLROnPlateau))

        Pair(client, f"{name}-{schedule}", kind, hyper).run(loop)


RESUMED: dict[str, Callable[[Any], Any]] = {
    **SCHEDULES,
    "sequence": lambda rule: lr_scheduler.SequentialLR(
        rule, [lr_scheduler.LinearLR(rule, 0.1, total_iters=2), SCHEDULES["OneCycleLR"](rule)], [2]
    ),
    "chain": lambda rule: lr_scheduler.ChainedScheduler(
        [SCHEDULES["StepLR"](rule), lr_scheduler.ExponentialLR(rule, 0.9)]
    ),
}


@pytest.mark.parametrize("schedule", RESUMED)
def test_a_restarted_worker_goes_on_in_the_middle_of_a_schedule(client, name, schedule):
    net, plain = network(), torch.optim.SGD([torch.zeros(1, requires_grad=True)], **MOMENTUM)
    rule = Optimizer("sgd", MOMENTUM)
    create_from_module(client, name, net, optimizer=rule, consistency="bsp", workers=1)

    def options(optimizer: Any, made: Any, steps: int = 3) -> list[float]:
        seen = []
        for _ in range(steps):
            seen += [optimizer.param_groups[0][one] for one in ("lr", "momentum")]
            optimizer.step()
            made.step(*[1.0] * isinstance(made, lr_scheduler.ReduceLROnPlateau))
        return seen

    right = options(plain, RESUMED[schedule](plain), 6)
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        made = RESUMED[schedule](remote)
        before = options(remote, made)
        saved, steps = made.state_dict(), worker.last_step
    for at in [None, saved] if schedule == "plateau" else [None, saved, steps]:
        with client.join(name, 0, 1) as worker:
            remote = RemoteOptimizer(net, worker)
            made = RESUMED[schedule](remote)
            if at is None:
                made.load_state_dict({**saved})  # CyclicLR takes an entry out
            else:
                resume_schedule(made, at)
            assert before + options(remote, made) == pytest.approx(right)


@pytest.mark.parametrize("kind", ["StepLR", "plateau"])
@pytest.mark.parametrize("chosen", ["before the load", "after it", "as a base", "by a state"])
def test_a_loaded_schedule_leaves_rates_that_the_program_has_chosen(client, name, chosen, kind):
    net, rule = network(), Optimizer("sgd", MOMENTUM)
    create_from_module(client, name, net, optimizer=rule, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        former = SCHEDULES[kind](remote := RemoteOptimizer(net, worker))
        state = remote.state_dict()
        remote.step()
        for _ in range(2):
            former.step(*[1.0] * (kind == "plateau"))
    with client.join(name, 0, 1) as worker:
        remote = RemoteOptimizer(net, worker)
        group, right = remote.param_groups[0], 0.7
        if chosen == "as a base":
            group["lr"] = right
        made = SCHEDULES[kind](remote)
        if chosen == "by a state":
            remote.load_state_dict(state)
            right = MOMENTUM["lr"]
        if chosen == "before the load":
            group["lr"] = right
        made.load_state_dict(former.state_dict())
        if chosen == "after it":
            group["lr"] = right
        assert remote.param_groups[0]["lr"] == right


@pytest.mark.parametrize(
    ("schedule", "at", "said"),
    [
        ("plateau", 3, "give its state_dict"),
        ("StepLR", -1, "value=-1"),
        ("StepLR", {"state": {}, "param_groups": []}, "value=0 allowed=1"),
    ],
)
def test_a_schedule_is_not_resumed_at_a_point_that_is_unknown(schedule, at, said):
    made = SCHEDULES[schedule](torch.optim.SGD([torch.zeros(1, requires_grad=True)], **MOMENTUM))
    with pytest.raises(tensorhold.InvalidError, match=said):
        resume_schedule(made, at)


def test_groups_have_options_of_their_own(client, name):
    """They begin with the model's, and can be changed and added at any time."""
    hyper = {"lr": 1e-3, "weight_decay": 0.1}
    adamw = Optimizer("adamw", hyper)
    ours, theirs = network(), network()
    create_from_module(client, name, ours, optimizer=adamw, consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:

        def loop(net: nn.Module, make: Callable[..., Any]) -> None:
            plain = [one for one in net.parameters() if one.ndim < 2]
            optimizer = make([{"params": plain, "weight_decay": 0}])
            decayed = [one for one in net.parameters() if one.ndim == 2]
            for step in range(6):
                if step == 2:
                    optimizer.add_param_group({"params": decayed, "lr": 1e-2})
                if step == 4:
                    optimizer.param_groups[1].update(betas=(0.8, 0.99), eps=1e-6)
                backward(net, *data(step))
                optimizer.step()
            shown = [{**group, "params": 0} for group in optimizer.param_groups]
            assert [group["betas"] for group in shown] == [(0.9, 0.999), (0.8, 0.99)]
            assert [group["weight_decay"] for group in shown] == [0, 0.1]

        loop(theirs, lambda groups: torch.optim.AdamW(groups, **hyper))
        loop(ours, lambda groups: RemoteOptimizer(groups, worker))
    assert difference(ours, theirs) < 1e-6


def test_two_workers_make_the_steps_of_the_mean_of_their_gradients(client, name):
    """All that one worker does; DDP's clip_grad_norm_ is the model's clip_norm."""
    hyper, steps = {"lr": 1e-3}, 60
    adam = Optimizer("adam", hyper, clip_norm=0.3)
    create_from_module(client, name, network(), optimizer=adam, consistency="bsp", workers=2)
    nets, theirs = [network(), network()], network()

    def loop(net: nn.Module, optimizer: Any, ranks: range) -> None:
        rates = lr_scheduler.OneCycleLR(optimizer, 3e-3, total_steps=steps + 1)
        for step in range(steps):
            if step == steps // 2:
                net[0].requires_grad_(False)
            optimizer.zero_grad()
            for rank in ranks:
                (loss(net, 2 * step + rank) / len(ranks)).backward()
            if len(ranks) == 2:
                nn.utils.clip_grad_norm_(net.parameters(), 0.3)
            optimizer.step()
            rates.step()

    def work(rank: int) -> None:
        with client.join(name, rank, 2) as worker:
            loop(nets[rank], RemoteOptimizer(nets[rank], worker), range(rank, rank + 1))

    together(work, 2)
    loop(theirs, torch.optim.Adam(theirs.parameters(), **hyper), range(2))
    assert difference(*nets) == 0
    assert difference(nets[0], theirs) < 1e-5


def test_ranks_whose_options_differ_are_told(client, name):
    create_from_module(client, name, network(), optimizer="sgd", consistency="bsp", workers=2)

    def work(rank: int) -> None:
        with client.join(name, rank, 2) as worker:
            net = network()
            remote = RemoteOptimizer(net, worker)
            remote.param_groups[0]["lr"] = 0.25 * (rank + 1)
            backward(net, *data(rank))
            remote.step()

    with pytest.raises(tensorhold.InvalidError, match=r"lr.* 0\.25 .* 0\.5|lr.* 0\.5 .* 0\.25"):
        together(work, 2)
