"""The asyncio client in programs that cancel all tasks of their loop, as `asyncio.run` does."""

from __future__ import annotations

import asyncio

import numpy as np
import pytest

import tensorhold
from tensorhold import aio

ONE = {"w": np.ones(1, np.float32)}


async def cancel_others() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.wait(others)


def test_a_task_pushes_its_last_values_when_asyncio_run_cancels_it(server, client, name):
    model = client.create_model(name, {"w": [1]})

    async def writer(pushed: asyncio.Event) -> None:
        async with await aio.connect(server.address, deadline=10) as own:
            try:
                await own.push(model, ONE, "add")
                pushed.set()
                await asyncio.Event().wait()
            finally:
                await own.push(model, ONE, "add")

    async def main() -> asyncio.Task[None]:
        task = asyncio.create_task(writer(pushed := asyncio.Event()))
        await pushed.wait()
        return task

    assert asyncio.run(main()).cancelled()
    assert client.pull(model)["w"] == 2


@pytest.mark.long
def test_a_worker_keeps_its_rank_after_all_tasks_were_cancelled(server, client, name):
    model = client.create_model(name, {"w": [1]}, optimizer=tensorhold.Optimizer("sgd", {"lr": 1}))

    async def main() -> int:
        async with (
            await aio.connect(server.address, deadline=10) as own,
            await own.join(name, 0, lease=3) as worker,
        ):
            await worker.step(ONE, None)
            await cancel_others()
            lease_ends = asyncio.get_running_loop().time() + 4
            while asyncio.get_running_loop().time() < lease_ends:
                await worker.step(ONE, None)
            return worker.last_step

    assert -asyncio.run(main()) == client.pull(model)["w"]


def test_copies_tell_that_they_have_stopped_and_new_ones_follow(server, client, name, caplog):
    model = client.create_model(name, {**ONE, "t": tensorhold.TableSpec(1)})
    versions = client.versions(model)
    versions.seal("v1")
    own = asyncio.run(aio.connect(server.address))

    async def begin():
        return await own.serve(name), await (await own.versions(name)).follow(model.table("t"))

    for copy in asyncio.run(begin()):
        assert isinstance(copy.failure, tensorhold.ClosedError)
    assert caplog.text.count("follows no more") == 2
    versions.seal("v2")

    async def again() -> None:
        async with own:
            with await (await own.versions(name)).follow(model.table("t")) as copy:
                assert copy.version.name == "v2"
                versions.seal("v3")
                while copy.version.name != "v3":
                    await asyncio.sleep(0.005)

    asyncio.run(asyncio.wait_for(again(), 60))
