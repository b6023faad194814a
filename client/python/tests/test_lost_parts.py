"""A shard of a CHECKPOINTED model loses its part of a step that waits on another shard."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from conftest import until

import tensorhold
from tensorhold import Optimizer
from tensorhold._waits import training_status

pytestmark = pytest.mark.long


def test_rank_that_waits_on_another_shard_learns_of_the_loss(client, name, monkeypatch):
    gradients = {f"w{i}": np.ones(3, np.float32) for i in range(16)}
    settings = {"consistency": "bsp", "workers": 2, "durability": "checkpointed"}
    model = client.create_model(name, gradients, optimizer=Optimizer("sgd"), **settings)
    cluster, lost = client.core.cluster, model.shards()[0]

    async def has_later_term(shard: int, term: int) -> bool:
        return shard == lost

    def is_made_there() -> bool:
        status = client._loop.run(training_status(cluster, model.id))
        return any(shard.closed_step == 1 for shard in status.shards)

    with (
        ThreadPoolExecutor(1) as thread,
        client.join(name, 0, 2, lease=600) as killed,
        client.join(name, 1, 2, lease=600) as waiting,
    ):
        (messages,) = killed.plan([list(model.values())]).messages
        there = [block.parameter for one in messages if one.shard == lost for block in one.blocks]
        names = {one.name for one in there}
        plan = killed.plan([there, [model[one] for one in gradients if one not in names]])
        killed.send(killed.begin(plan), 0, gradients)
        step = thread.submit(waiting.step, gradients)
        until(lambda: is_made_there() or step.done())

        # To the worker, this is how a new leader of that shard alone looks.
        waiting.core.session.terms[model.id, lost] += 1
        monkeypatch.setattr(cluster.map, "has_later_term", has_later_term)
        with pytest.raises(tensorhold.StaleError, match="OVERLAY_LOST"):
            step.result(300)


def test_the_first_pushes_of_a_session_learn_of_a_loss(spare_server, name):
    """They are made before any answer has named the leader's term."""
    with tensorhold.connect(spare_server.address, deadline=120) as client:
        model = client.create_model(name, {"w": (4,)}, durability="checkpointed")
        session = client.session()
        with spare_server.paused():
            pushes = [session.push(model, {"w": np.ones(4, "f4")}, "add") for _ in range(5000)]
            until(lambda: session.core._sending == len(pushes))
        pushes[0].result()
        spare_server.kill()
        spare_server.start()
        assert "OVERLAY_LOST" in {getattr(one.exception(), "reason", "") for one in pushes}


def test_a_server_without_others_keeps_its_steps_through_a_long_pause(spare_server, name):
    ones = {"w": np.ones(4, "f4")}
    with tensorhold.connect(spare_server.address, deadline=120) as client:
        model = client.create_model(name, {"w": (4,)}, durability="checkpointed")
        client.push(model, ones, "add")
        with spare_server.paused():
            time.sleep(11.5)  # Ratis takes ten seconds for a reason to step down
        for _ in range(200):  # which it would do between any two of these
            client.push(model, ones, "add")
            client.pull(model)
        assert client.pull(model)["w"].tolist() == [201] * 4
