"""Jobs whose workers join anew for each epoch."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait

import numpy as np
import pytest
from conftest import Server

from tensorhold import Optimizer, Tensor, connect, session

ONES = {"w": np.ones(4, np.float32)}


@pytest.mark.long
def test_the_slower_rank_ends_its_epochs_after_it_was_lost_between_two_of_the_other(
    client, name, monkeypatch
):
    client.create_model(
        name,
        {"w": Tensor((4,))},
        optimizer=Optimizer("sgd", {"lr": 1}),
        consistency="bsp",
        workers=2,
        straggler_timeout=0.2,
    )

    def slow():
        with monkeypatch.context() as other_process:
            other_process.setattr(session, "process_mark", lambda: 1)
            return client.join(name, 1, 2, label="slow")

    lost = slow()
    client.join(name, 0, 2).close()
    with pytest.raises(KeyboardInterrupt), lost:
        raise KeyboardInterrupt
    first_epoch = slow()
    client.join(name, 0, 2).close()
    first_epoch.close()

    with ThreadPoolExecutor() as pool, slow() as second_epoch:
        pool.submit(second_epoch.step, ONES).result(60)
    assert (client.pull(name)["w"] == -1).all()


def create(client, name):
    sgd = Optimizer("sgd", {"lr": 1})
    client.create_model(name, {"w": Tensor((2,))}, optimizer=sgd, consistency="bsp", workers=2)


def step(worker):
    worker.step({"w": -np.eye(2, dtype=np.float32)[worker.rank]})


@pytest.mark.long
def test_a_rank_killed_after_its_last_step_waits_for_others_between_later_epochs(client, name):
    create(client, name)
    with ThreadPoolExecutor() as pool:
        healthy, killed = client.join(name, 0), client.join(name, 1)
        list(pool.map(step, (healthy, killed)))
        healthy.close()
        killed.abandon()
        with client.join(name, 0) as healthy, client.join(name, 1) as restarted:
            list(pool.map(step, (healthy, restarted)))
            restarted.close()
            early = client.join(name, 1)
        with early:
            third = pool.submit(step, early)
            assert not wait([third], 2).done  # a rank that has finished is given one second
            with client.join(name, 0) as healthy:
                step(healthy)
            third.result(60)
    assert client.pull(name)["w"].tolist() == [1.5, 1.5]


@pytest.mark.long
@pytest.mark.parametrize("empty", [1, 3])
def test_a_late_rank_does_not_get_ahead_by_the_same_empty_epochs(client, name, empty):
    create(client, name)
    for _ in range(empty):
        client.join(name, 0).close()
    with ThreadPoolExecutor() as pool, client.join(name, 0) as early:
        for _ in range(empty):
            client.join(name, 1).close()
        first = pool.submit(step, early)
        assert not wait([first], 2).done  # a rank that has finished is given one second
        with client.join(name, 1) as late:
            step(late)
        first.result(60)
        pool.submit(step, early).result(20)  # and not ten timeouts, as between epochs
    assert client.pull(name)["w"].tolist() == [1.5, 0.5]


@pytest.mark.long
def test_a_rank_that_comes_back_is_told_which_steps_it_has_missed(client, name, caplog):
    create(client, name)
    with ThreadPoolExecutor() as pool, client.join(name, 0) as longer:
        with client.join(name, 1) as shorter:
            list(pool.map(step, (longer, shorter)))
        client.join(name, 1).close()
        assert "made without" not in caplog.text
        step(longer)
        step(longer)
        client.join(name, 1).close()
    assert f'steps 2 to 3 of model "{name}" were made without rank 1' in caplog.text


@pytest.mark.long
def test_a_rank_that_only_read_the_last_step_is_told_what_it_has_missed(client, name, caplog):
    create(client, name)
    with client.join(name, 0) as other:
        client.join(name, 1).close()
        step(other)
        assert "made without" not in caplog.text
        client.join(name, 1).close()
    assert f'steps 1 to 1 of model "{name}" were made without rank 1' in caplog.text


@pytest.mark.long
def test_a_worker_finishes_after_an_outage_that_is_longer_than_its_lease(name, caplog):
    server = Server().start()
    try:
        with ThreadPoolExecutor() as pool, connect(server.address, deadline=180) as client:
            create(client, name)
            create(client, "other")
            staying, leaving = client.join(name, 0, lease=600), client.join(name, 1, lease=1)
            with connect(server.address, deadline=5) as hasty, hasty.join("other", 0):
                server.kill()
                closed = pool.submit(leaving.close)
            assert 'rank 0 of model "other" could not tell' in caplog.text
            server.start()
            closed.result(180)
            pool.submit(step, staying).result(60)
            assert client.pull(name)["w"].tolist() == [1, 0]
    finally:
        server.stop()
