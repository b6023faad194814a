"""A push that fails is told, however the program ends."""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import subprocess
import sys

import numpy as np
import pytest

from tensorhold._loop import LoopThread

pytestmark = pytest.mark.long

BEGIN = """
import concurrent.futures, sys, numpy, tensorhold
client = tensorhold.connect(sys.argv[1])
session = client.session()
def push(value):
    return session.push(client.model(sys.argv[2]), {"w": numpy.full(1, value, "f4")}, "add")
"""


@pytest.mark.parametrize(
    "end",
    [
        "concurrent.futures.wait([push(1), push('nan')])",
        "with session: push(1), push('nan'), sys.exit(0)",
        "with client: push(1), push('nan'), sys.exit(0)",
    ],
)
def test_a_script_says_once_what_it_has_lost(server, client, name, end):
    client.create_model(name, {"w": np.zeros(1, np.float32)})
    words = [sys.executable, "-c", BEGIN + end, server.address, name]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    ended = subprocess.run(words, env=environment, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stderr.count("NONFINITE")) == (0, 1), ended.stderr
    assert client.pull(name)["w"] == 1


def test_a_wait_that_times_out_has_reported_nothing():
    answer = concurrent.futures.Future()

    async def push():
        await asyncio.wrap_future(answer)

    started = LoopThread.shared().start(push())
    with pytest.raises(concurrent.futures.TimeoutError):
        started.result(timeout=0)
    answer.set_exception(OSError())
    concurrent.futures.wait([started])
    assert isinstance(started.failure(), OSError)
