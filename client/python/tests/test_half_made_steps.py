"""A job was killed in the middle of a step, and its model goes on elsewhere or in a new format."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import numpy as np
import pytest
from conftest import Server, until

import tensorhold
from tensorhold import Optimizer, _two_phase
from tensorhold._waits import training_status

pytestmark = pytest.mark.long

NAMES = [f"t{i}" for i in range(24)]


def counting(names: list[str]) -> dict[str, np.ndarray]:
    """Gradients with which a weight counts its steps."""
    return {name: np.full(4, -1, np.float32) for name in names}


def kill_in_second_step(client: tensorhold.Client, name: str, consistency: str, sent: int) -> None:
    model = client.create_model(
        name,
        dict.fromkeys(NAMES, (4,)),
        optimizer=Optimizer("sgd", {"lr": 1}),
        consistency=consistency,
        workers=1,
        staleness=int(consistency == "ssp"),
    )
    worker = client.join(name, 0, lease=1)
    worker.step(counting(NAMES))
    halves = NAMES[:sent], NAMES[sent:]
    step = worker.begin(worker.plan([[model[one] for one in half] for half in halves]))
    worker.send(step, 0, counting(halves[0]))
    until(lambda: counts(client, name)[:sent] == [2] * sent)
    worker.abandon()


def counts(client: tensorhold.Client, name: str) -> list[float]:
    values = client.pull(name)
    return [float(values[one][0]) for one in NAMES]


def test_a_seal_that_runs_out_of_time_names_the_open_step(server, name):
    """Each attempt waits 10 s for the step, and the deadline cuts the last one short."""
    with tensorhold.connect(server.address) as client:
        tensors = dict.fromkeys(NAMES, (4,))
        model = client.create_model(name, tensors, optimizer="sgd", consistency="bsp", workers=1)
        worker = client.join(model, 0)
        step = worker.begin(worker.plan([[model[NAMES[0]]], [model[NAMES[1]]]]))
        worker.send(step, 0, counting(NAMES[:1]))
        until(lambda: counts(client, name)[0])
        with pytest.raises(tensorhold.TensorholdError, match="step 1 has begun"):
            client.versions(name).seal("v")
        assert "step 1 has begun" in server.refusal("seal", name, "w", "--timeout=20")


@pytest.mark.parametrize("steps_meanwhile", [False, True])
def test_a_resumed_job_seals_before_its_first_step(client, name, steps_meanwhile):
    """The seal waits 10 s for the rest of the step, and holds no pushes meanwhile."""
    kill_in_second_step(client, name, "bsp", 12)
    with client.join(name, 0) as worker, ThreadPoolExecutor() as pool:
        sealing = pool.submit(client.versions(name).seal, "v")
        client.push(name, {NAMES[0]: np.zeros(4, np.float32)}, "add")
        assert not sealing.done()
        if steps_meanwhile:
            worker.step(counting(NAMES))
        assert sealing.result().step == (2 if steps_meanwhile else 1)
        if not steps_meanwhile:
            worker.step(counting(NAMES))
    assert counts(client, name) == [2] * len(NAMES)


def test_tensors_that_miss_a_step_of_the_former_job_are_named(client, name, caplog):
    sgd = Optimizer("sgd", {"lr": 1})
    shapes = dict.fromkeys(NAMES, (4,))
    client.create_model(name, shapes, optimizer=sgd, consistency="bsp", workers=1)
    former = client.join(name, 0)
    former.step(counting(NAMES[:1]))
    former.close()

    with client.join(name, 0) as worker:
        worker.core.last_step = 0  # as if one shard had lacked the step
        worker.step(counting(NAMES[:3]))
    assert counts(client, name)[:3] == [1, 0, 0]
    assert "miss step 1" in caplog.text
    assert "t1, t2" in caplog.text


def test_a_clipped_job_goes_on_that_left_out_a_step_and_died_in_the_next(client, name, monkeypatch):
    sgd = Optimizer("sgd", {"lr": 1}, clip_norm=1e9)
    shapes = dict.fromkeys(NAMES, (4,))
    client.create_model(name, shapes, optimizer=sgd, consistency="bsp", workers=1)
    send = _two_phase.SecondPhase._send

    async def to_one_shard(step, which, factors):
        await send(step, which, factors)
        raise ConnectionError("the worker dies")

    dying = client.join(name, 0)
    dying.core.last_step = 1
    monkeypatch.setattr(_two_phase.SecondPhase, "_send", to_one_shard)
    with pytest.raises(ConnectionError, match="dies"):
        dying.step(counting(NAMES))
    dying.abandon()
    monkeypatch.undo()
    assert set(counts(client, name)) == {0, 1}
    with client.join(name, 0) as worker:
        assert worker.last_step == 1
        worker.step(counting(NAMES))
    assert set(counts(client, name)) == {1}


def test_a_step_from_before_an_upgrade_is_cut_anew(request):
    own = Server("--upgrade.reversible=true").start()
    request.addfinalizer(own.stop)
    kinds = "bsp", "asp", "ssp"
    with tensorhold.connect(own.address, deadline=60) as client:
        for kind in kinds:
            kill_in_second_step(client, kind, kind, 12)
        own.kill()
        own.start("--upgrade.reversible=false")
        for kind in kinds:
            with client.join(kind, 0) as worker:
                while worker.last_step < 4:
                    worker.step(counting(NAMES))
            made = counts(client, kind)
            assert made[:12] == [4] * 12
            assert set(made[12:]) <= {3, 4}
    log = (own.folder / "log").read_text()
    assert "earlier releases are refused from now on" in log
    assert log.count("has a part of step 2 of model") >= len(kinds)


@pytest.mark.parametrize("flattened", [False, True])
def test_a_fork_is_sealed_before_its_worker_has_made_a_step(client, server, name, flattened):
    kill_in_second_step(client, name, "bsp", 23)
    status = partial(training_status, client.core.cluster, client.model(name).id)
    until(lambda: not client._loop.run(status()).sessions)
    client.versions(name).seal("half")
    with pytest.warns(UserWarning, match="parts of a step on some shards"):
        client.versions(name).fork("half", f"{name}-fork")
    if flattened:
        client.delete_model(name, flatten=True)
        until(lambda: name not in server.command("status"))  # which names the work that is left
    with client.join(f"{name}-fork", 0) as worker:
        assert client.versions(f"{name}-fork").seal("start").step == worker.last_step == 1
        worker.step(counting(NAMES))
        assert client.versions(f"{name}-fork").seal("next").step == 2


def test_a_repeated_step_does_not_set_the_rate_of_a_later_round(client, name):
    sgd = Optimizer("sgd", {"lr": 1})
    model = client.create_model(name, dict.fromkeys(NAMES, (4,)), optimizer=sgd, quorum=2)
    killed = client.join(name, 0)
    halves = NAMES[:23], NAMES[23:]
    step = killed.begin(killed.plan([[model[one] for one in half] for half in halves]))
    killed.send(step, 0, counting(halves[0]))
    until(lambda: counts(client, name)[:23] == [1] * 23)
    killed.abandon()
    status = partial(training_status, client.core.cluster, model.id)
    with (
        ThreadPoolExecutor() as threads,
        client.join(name, 0) as again,
        client.join(name, 1) as other,
    ):
        client.pull(again.model)
        client.pull(other.model)
        waiting = threads.submit(other.step, counting(NAMES), hyper={"": {"lr": 1}})
        until(lambda: all(shard.waits for shard in client._loop.run(status()).shards))
        again.step(counting(NAMES), hyper={"": {"lr": 100}})
        again.close()
        waiting.result()
    assert counts(client, name)[:23] == [2] * 23
