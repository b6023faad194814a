"""BSP steps whose norm is not finite: all ranks leave that batch out."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait

import numpy as np
import pytest
from conftest import until

from tensorhold import GradientCodec, InvalidError, Optimizer

pytestmark = pytest.mark.long

CLIPPED = Optimizer("sgd", {"lr": 1}, clip_norm=1e6)
OPTIONS = {"consistency": "bsp", "workers": 2, "allow_nonfinite": True}
FEEDBACK = [
    *(GradientCodec(one, error_feedback=True) for one in ("bf16", "q4_0", "sign1")),
    GradientCodec("topk", fraction=0.01),
]


def ones(but: float = 1) -> dict[str, np.ndarray]:
    return {"w": np.where(np.arange(256) == 7, but, 1).astype(np.float32)}


def step_both(ranks, first: float) -> list[BaseException | None]:
    with ThreadPoolExecutor(2) as pool:
        steps = [pool.submit(ranks[0].step, ones(first)), pool.submit(ranks[1].step, ones())]
        if wait(steps, 60).not_done:  # one rank alone was refused; the pool would wait for ever
            for rank in ranks:
                rank.abandon()
        return [one.exception() for one in steps]


@pytest.mark.parametrize("bad", [np.nan, -np.inf])
@pytest.mark.parametrize(
    ("codec", "optimizer"), [*((one, CLIPPED) for one in FEEDBACK), (FEEDBACK[0], "lamb")]
)
def test_all_ranks_are_told_with_error_feedback_too(client, name, codec, optimizer, bad):
    """The job ends as one without that batch does."""
    weights = []
    for model, batches in (name, [1.3, bad, 1.7]), (f"{name}-without", [1.3, 1.7]):
        client.create_model(model, ones(), optimizer=optimizer, **OPTIONS)
        first, second = (client.join(model, rank, gradients=codec) for rank in (0, 1))
        with first, second:
            for batch in batches:
                told = ["norm" in str(one) for one in step_both((first, second), batch)]
                assert told == [not np.isfinite(batch)] * 2
        weights.append(client.pull(model)["w"])
    np.testing.assert_array_equal(*weights)


def test_error_feedback_refuses_what_no_norm_would(client, name):
    client.create_model(name, ones(), optimizer="sgd", **OPTIONS)
    refused = pytest.raises(InvalidError, match="value 7 of the gradient")
    with client.join(name, 0, gradients=FEEDBACK[0]) as worker, refused:
        worker.step(ones(np.nan))


@pytest.mark.parametrize("interrupted", [False, True])
def test_a_rank_hears_of_an_overflow_that_it_has_not_waited_for(client, name, caplog, interrupted):
    client.create_model(name, {"w": [256]}, optimizer=CLIPPED, **OPTIONS)
    with client.join(name, 0) as first, client.join(name, 1) as second:
        step = first.begin(first.plan([[first.model["w"]]]))
        first.send(step, 0, ones(np.inf))
        with pytest.raises(InvalidError, match="NONFINITE"):
            second.step(ones())
        until(lambda: all(push.answer for push in step._pushes))
        if not interrupted:
            with pytest.raises(InvalidError, match="NONFINITE"):
                first.finish(step)
        assert step_both((first, second), 1) == [None, None]
    assert caplog.text.count("other ranks leave that batch out") == interrupted
    assert (client.pull(name)["w"] == -1).all()
