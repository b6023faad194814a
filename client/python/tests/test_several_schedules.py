"""A restarted worker has the rate that the schedules of its optimizer had come to."""

from __future__ import annotations

from typing import Any

import pytest
import torch
from torch.optim.lr_scheduler import ExponentialLR, LinearLR, ReduceLROnPlateau
from torch.optim.swa_utils import SWALR

from tensorhold.torch import RemoteOptimizer, create_from_module, resume_schedule

pytestmark = pytest.mark.long

PAIRS: dict[str, Any] = {
    "warm-up": lambda one: (ReduceLROnPlateau(one, patience=0), LinearLR(one, total_iters=1)),
    "swa": lambda one: (ExponentialLR(one, 0.5), SWALR(one, 0.05)),
}


@pytest.mark.parametrize(
    ("pair", "way"), [("warm-up", "load"), ("swa", "load"), ("swa", "resume"), ("swa", "prepared")]
)
def test_the_schedule_that_is_under_way_counts(client, name, pair, way):
    net = torch.nn.Linear(1, 1)
    create_from_module(client, name, net, optimizer="sgd", consistency="bsp", workers=1)
    with client.join(name, 0, 1) as worker:
        former = PAIRS[pair](remote := RemoteOptimizer(net, worker))
        remote.step()
        if pair == "warm-up":
            former[1].step()
        for _ in range(3):
            former[0].step(*[1.0] * (pair == "warm-up"))
        right = remote.param_groups[0]["lr"]
    with client.join(name, 0, 1) as worker:
        made = PAIRS[pair](remote := RemoteOptimizer(net, worker))
        if way == "prepared":
            pytest.importorskip("accelerate").Accelerator(cpu=True).prepare(remote)
        for one, saved in zip(made, former, strict=True):
            (resume_schedule if way == "resume" else type(one).load_state_dict)(
                one, saved.state_dict()
            )
        assert remote.param_groups[0]["lr"] == right
