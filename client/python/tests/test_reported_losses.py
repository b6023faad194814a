"""Whichever call meets the loss of a checkpointed model's steps, they are repeated by all."""

from __future__ import annotations

import pytest
from conftest import Server
from small_network import BSP, PLAIN, network, train

import tensorhold
from tensorhold.torch import RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long


def test_a_loss_is_reported_by_a_push_and_not_hidden_by_buffers(request):
    server, net = Server("--shards=1").start(), network()
    request.addfinalizer(server.stop)
    options = {"optimizer": PLAIN, "durability": "checkpointed"}
    with tensorhold.connect(server.address) as client:
        create_from_module(client, "net", net, **options, **BSP)
        failing = {"consistency": "bsp", "on_straggler": "fail", "straggler_timeout": 3}
        client.create_model("two", {"w": (1,)}, workers=2, **options, **failing)
        with client.join("net", 0, lease=120) as trainer:
            train(net, RemoteOptimizer(net, trainer))
            client.versions("net").seal("sent")
            train(net, RemoteOptimizer(net, trainer))
            first, second = (client.join("two", rank, lease=120) for rank in (0, 1))
            client.push("two", {"w": [1]})
            server.kill()
            server.start()
            net[1].running_mean += 1
            with pytest.raises(tensorhold.StaleError):
                client.checkpoint("net")
        with pytest.raises(tensorhold.StaleError):
            client.push("two", {"w": [1]})
        with second, client.join("two", 1) as again:
            first.close()
            with pytest.raises(tensorhold.StepError, match="lacks rank 0"):
                again.step({"w": [1]})


def test_a_checkpoint_reports_the_loss_of_a_step_whose_answer_never_came(request):
    server = Server("--shards=1").start()
    request.addfinalizer(server.stop)
    with tensorhold.connect(server.address) as client:
        client.create_model("m", {"w": (1,)}, optimizer=PLAIN, durability="checkpointed", **BSP)
        with client.join("m", 0, lease=120) as worker:
            with pytest.MonkeyPatch.context() as patch:  # as after Ctrl-C
                patch.setattr(worker.core.cluster.unsaved, "acknowledged", lambda *_: None)
                worker.step({"w": [1]})
            worker.core.last_step = 0
            worker._loop.run(worker.core._join_again())
            assert worker.last_step == 1
            server.kill()
            server.start()
            with pytest.raises(tensorhold.StaleError):
                client.checkpoint("m")


def test_a_push_after_a_checkpoint_leaves_only_earlier_workers_missing(request, caplog):
    server = Server("--shards=1").start()
    request.addfinalizer(server.stop)
    with tensorhold.connect(server.address) as client:
        options = {"optimizer": PLAIN, "durability": "checkpointed", "consistency": "bsp"}
        client.create_model("m", {"w": (1,)}, workers=2, **options)
        earlier = client.join("m", 0, lease=120)
        client.push("m", {"w": [1]})
        client.checkpoint("m")
        server.kill()
        server.start()
        later = client.join("m", 1)
        with pytest.raises(tensorhold.StaleError, match="joins again"):
            client.push("m", {"w": [1]})
        earlier.close()
        later.close()
    missing = [one[:6] for one in caplog.messages if "is missing for the others" in one]
    assert missing == ["rank 0"]
