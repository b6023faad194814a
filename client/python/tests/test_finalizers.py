"""Code of the program that runs in the client's threads never has the client wait for itself."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

BEGIN = """
import os, sys, threading
import numpy as np
import tensorhold
from tensorhold._calls import start_thread

client = tensorhold.connect(sys.argv[1])
ones = {"w": np.ones(4, np.float32)}
model = client.create_model(sys.argv[2], {"w": (4,)}, optimizer="sgd")
session = client.session()
THREADS = {
    "loop": client._loop.loop.call_soon_threadsafe,
    "stream": lambda work: start_thread(work, "test"),
    "starting": lambda work: THREADS["loop"](Starting(work).start),
}

class Starting(threading.Thread):
    def __init__(self, work):
        super().__init__()
        started = self._started.set
        self._started.set = lambda: (work(), started())

def run_in(thread, work):
    ended = threading.Event()
    THREADS[thread](lambda: (work(), ended.set()))
    assert ended.wait(20)
    for one in threading.enumerate():
        if one.name == "tensorhold-close":
            one.join()
"""


@pytest.fixture
def run(client, name):
    """Runs a program in a process of its own, since a frozen loop would stop all tests."""

    def run(program):
        command = [sys.executable, "-c", BEGIN + program, client.core.cluster.seeds[0], name]
        source = {"PYTHONPATH": ":".join(sys.path)}
        done = subprocess.run(command, env=source, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    return run


@pytest.mark.parametrize(
    "close", ["session.close(), client.close()", "client.__exit__(None, None, None)"]
)
def test_closing_in_the_loop_waits_for_pushes_in_the_background(client, name, run, close):
    said = run(f"""
run_in("loop", lambda: (session.push(model, ones, "add"), {close}))
print(session.core.closed)
""")
    assert said == "True\n"
    assert (client.pull(name)["w"] == 1).all()


def test_a_close_waits_in_the_thread_that_runs_hooks(run):
    said = run("""
def hook():
    tensorhold._threads.IN_STATE_DICT.set(True)
    push = session.push(model, ones)
    session.close()
    print(push.done(), session.core.closed)
client._loop.run(tensorhold._loop.in_thread(hook))
""")
    assert said == "True True\n"


def test_a_failure_of_a_close_in_the_loop_is_logged(run):
    said = run("""
bad = {"w": np.full(4, np.nan, np.float32)}
run_in("loop", lambda: (session.push(model, bad), session.close()))
""")
    assert "Session.close in a callback or finalizer has failed" in said


@pytest.mark.parametrize(
    ("thread", "call"),
    [
        ("loop", "session.push(model, ones).result()"),
        ("stream", "client.pull(model)"),
        ("starting", "client.pull(model)"),
    ],
)
def test_other_waits_are_refused(run, thread, call):
    said = run(f"""
def wait():
    try:
        {call}
    except RuntimeError as refused:
        print(refused)
run_in("{thread}", wait)
client.pull(model)
""")
    assert "would wait for itself" in said


def test_a_fork_does_not_wait_for_the_pushes_of_its_parent(run):
    said = run("""
import signal
forked = threading.Event()
THREADS["loop"](forked.wait)
session.push(model, ones)
if not os.fork():
    signal.alarm(20)
    try:
        session.close()
    except RuntimeError as refused:
        print(refused, flush=True)
    os._exit(0)
os.wait()
forked.set()
""")
    assert "is a fork of it" in said
