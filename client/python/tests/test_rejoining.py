"""A worker joins again to withdraw a step, and does not get the catalog's answer."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np
import pytest
from conftest import until

import tensorhold
from tensorhold import InvalidError, Optimizer, SessionExpiredError, UnavailableError

pytestmark = pytest.mark.long

CLIPPED = Optimizer("sgd", {"lr": 1}, clip_norm=1e6)
LOST = "the request", "the answer"


def gradient(value: float) -> dict[str, np.ndarray]:
    return {"w": np.full(8, value, np.float32)}


def lose_next_join(worker: tensorhold.Worker, lost: str) -> None:
    cluster = worker.core.cluster
    ask = cluster.catalog

    async def losing(method: str, *rest: Any) -> Any:
        if method != "Training/JoinModel":
            return await ask(method, *rest)
        cluster.catalog = ask
        if lost == "the answer":
            await ask(method, *rest)
        raise UnavailableError("UNAVAILABLE", "lost")

    cluster.catalog = losing


def interrupted(client, name: str, lost: str, lease: float) -> tensorhold.Worker:
    """The only rank of a new model, after a step of −1 and a join that has failed."""
    client.create_model(name, {"w": (8,)}, optimizer=Optimizer("sgd", {"lr": 1}), workers=1)
    worker = client.join(name, 0, 1, lease=lease)
    step = worker.begin(worker.plan([[worker.model["w"]]]))
    worker.send(step, 0, gradient(1))
    until(lambda: step._pushes and all(push.answer for push in step._pushes))
    lose_next_join(worker, lost)
    with pytest.raises(UnavailableError, match="lost"):
        worker.step(gradient(1))
    return worker


@pytest.mark.parametrize("lost", LOST)
@pytest.mark.parametrize("told_meanwhile", [False, True])
def test_it_never_takes_the_rank_back_from_a_successor(server, client, name, lost, told_meanwhile):
    former = interrupted(client, name, lost, lease=600)
    with tensorhold.connect(server.address) as other, other.join(name, 0, 1) as successor:
        successor.step(gradient(1))
        if told_meanwhile:
            with pytest.raises(SessionExpiredError):  # as before PyTorch's edits are stored
                former._loop.run(former.core._require_rank())
    with pytest.raises(SessionExpiredError):
        former.step(gradient(100))
    assert (client.pull(name)["w"] == -2).all()


@pytest.mark.parametrize("lost", LOST)
def test_it_keeps_its_rank_without_another_step(server, client, name, lost):
    with interrupted(client, name, lost, lease=2), tensorhold.connect(server.address) as other:
        leases_over = time.monotonic() + 5
        until(lambda: time.monotonic() > leases_over)
        with pytest.raises(tensorhold.ExistsError, match="RANK_TAKEN"):
            other.join(name, 0, 1, take_over=False)


@pytest.mark.parametrize("lost", LOST)
def test_closing_it_frees_the_rank(client, name, lost):
    interrupted(client, name, lost, lease=600).close()
    with client.join(name, 0, 1, take_over=False) as successor:
        assert successor.last_step == 1


@pytest.mark.parametrize("lost", LOST)
def test_it_has_finished_after_an_overflow_of_its_last_batch(server, client, name, lost):
    client.create_model(
        name, {"w": (8,)}, optimizer=CLIPPED, consistency="bsp", workers=2, allow_nonfinite=True
    )
    with tensorhold.connect(server.address) as other, ThreadPoolExecutor(1) as pool:
        longer, shorter = other.join(name, 0), client.join(name, 1, lease=600)
        try:
            lose_next_join(shorter, lost)
            failed = pool.submit(longer.step, gradient(1))
            with pytest.raises(InvalidError, match="NONFINITE"):
                shorter.step(gradient(np.inf))
            assert "NONFINITE" in str(failed.exception(60))
            shorter.close()
            pool.submit(longer.step, gradient(1)).result(60)
        finally:
            longer.abandon()
    assert (client.pull(name)["w"] == -1).all()
