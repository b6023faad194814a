"""Forks and backups of a version that has a part of a step."""

from __future__ import annotations

import warnings

import numpy as np
import pytest
from conftest import until
from placement import names_by_shard

from tensorhold import Optimizer, Tensor

pytestmark = pytest.mark.long

ONES = {f"w{i}": np.ones(1, np.float32) for i in range(16)}


def on_two_shards(client, name, tensors, **options):
    """A model of one worker whose two tensors have a shard each."""
    models = (client.create_model(f"{name}-{i}", tensors, workers=1, **options) for i in range(20))
    return next(model for model in models if len(model.shards()) == 2)


@pytest.mark.parametrize(
    "options", [{"consistency": "asp"}, {"consistency": "ssp", "staleness": 1}], ids=["asp", "ssp"]
)
def test_whoever_forks_a_part_of_a_step_is_told(server, client, name, tmp_path, options):
    model = client.create_model(name, ONES, optimizer="sgd", workers=1, **options)
    sent, *_ = max(names_by_shard(model), key=len)  # alone on its shard, it would be a whole step
    versions = client.versions(name)
    with client.join(name, 0, 1) as worker:
        step = worker.begin(worker.plan([[worker.model[one]] for one in ONES]))
        worker.send(step, list(ONES).index(sent), {sent: ONES[sent]})
        until(lambda: client.pull(name)[sent] != 1)
        versions.seal("part")
        with pytest.warns(UserWarning, match="parts of a step on some shards"):
            versions.fork("part", f"{name}-part")
        for command in ("fork", f"{name}@part", f"{name}-java"), ("checkpoint", name, tmp_path):
            done = server.run(tuple(map(str, command)))
            assert (done.returncode, "parts of a step" in done.stderr) == (0, True), done.stderr
        worker.finish(step)
    versions.seal("whole")
    versions.fork("whole", f"{name}-whole")  # a warning would be an error
    assert "step" not in server.run(("fork", f"{name}@whole", f"{name}-exact")).stderr


@pytest.mark.parametrize("consistency", ["asp", "bsp"])
def test_so_is_whoever_backs_up_a_fork_before_its_first_worker(
    server, client, name, tmp_path, consistency
):
    tensors = {one: ONES[one] for one in ("w0", "w1")}
    base = on_two_shards(client, name, tensors, optimizer="sgd", consistency=consistency).name
    worker = client.join(base, 0, 1, lease=1)
    worker.step(tensors)
    before = client.pull(base)["w0"]
    step = worker.begin(worker.plan([[worker.model[one]] for one in tensors]))
    worker.send(step, 0, {"w0": ONES["w0"]})
    until(lambda: client.pull(base)["w0"] != before)
    worker.abandon()
    client.versions(base).seal("part")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # under BSP, whoever forks is told
        client.versions(base).fork("part", name)
    done = server.run(("checkpoint", name, str(tmp_path)))
    assert (done.returncode, "parts of a step" in done.stderr) == (0, True), done.stderr


def test_so_is_whoever_forks_blocks_of_bsp_messages_that_have_not_ended(server, client, name):
    shapes = dict.fromkeys("abc", Tensor((1 << 15,), block_elements=256))
    model = client.create_model(name, shapes, optimizer="sgd", consistency="bsp", workers=2)
    workers = [client.join(name, rank) for rank in range(2)]
    for worker, (beside, last) in zip(workers, ("bc", "cb"), strict=True):
        step = worker.begin(worker.plan([[model["a"], model[beside]], [model[last]]]))
        worker.send(step, 0, dict.fromkeys(("a", beside), np.ones(1 << 15, np.float32)))
    until(lambda: client.pull(name)["a"].all())
    for worker in workers:
        worker.close()
    client.versions(name).seal("part")
    with pytest.warns(UserWarning, match="parts of a step on some shards"):
        client.versions(name).fork("part", f"{name}-part")
    done = server.run(("fork", f"{name}@part", f"{name}-java"))
    assert (done.returncode, "parts of a step" in done.stderr) == (0, True), done.stderr


def test_an_asp_fork_leaves_out_the_step_that_a_shard_has_whole(client, name):
    tensors = {one: ONES[one] for one in ("w0", "w1")}
    sgd = Optimizer("sgd", {"lr": 1})
    model = on_two_shards(client, name, tensors, optimizer=sgd, consistency="asp")
    worker = client.join(model, 0, 1, lease=1)
    step = worker.begin(worker.plan([[worker.model[one]] for one in tensors]))
    worker.send(step, 0, {"w0": ONES["w0"]})
    until(lambda: client.pull(model)["w0"] == 0)
    worker.abandon()
    client.versions(model.name).seal("part")
    client.versions(model.name).fork("part", name)  # a warning would be an error
    with client.join(name, 0, 1) as worker:
        assert worker.last_step == 0
        worker.step(tensors)
    assert {one: values.item() for one, values in client.pull(name).items()} == {"w0": 0, "w1": 0}
