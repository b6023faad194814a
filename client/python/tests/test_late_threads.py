"""Threads that outlive a program's main one, and signals that come at a bad moment."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from contextlib import nullcontext

import numpy as np
import pytest

from tensorhold import TableSpec

pytestmark = pytest.mark.long


def _output(program, *arguments):
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, "-c", program, *arguments]
    return subprocess.check_output(command, env=environment, text=True, timeout=120)


CHILD_WITH_POOL = """
import multiprocessing.util, sys, threading, numpy, tensorhold
from concurrent.futures import ThreadPoolExecutor

exiting = threading.Event()

def save(client):
    exiting.wait()
    client.create_model(sys.argv[2], {"w": numpy.ones(1, "f4")})

def work():
    multiprocessing.util.Finalize(None, exiting.set, exitpriority=-1)  # after the client's
    ThreadPoolExecutor(1).submit(save, tensorhold.connect(sys.argv[1]))

child = multiprocessing.get_context("fork").Process(target=work)
child.start()
child.join()
"""


def test_a_child_process_ends_its_clients_after_the_work_of_its_pools(server, client, name):
    _output(CHILD_WITH_POOL, server.address, name)
    assert client.pull(name)["w"] == 1


LATE_READER = """
import sys, threading, tensorhold

def serve(client=tensorhold.connect(sys.argv[1])):
    threading.main_thread().join()
    print(client.snapshot(sys.argv[2], "one").lookup("rows", [1]).item())

threading.Thread(target=serve).start()
"""


def test_tables_are_copied_after_the_main_thread_has_returned(server, client, name):
    table = client.create_model(name, {"rows": TableSpec(1)}).table("rows")
    client.push_rows(table, [1], np.float32([[2]]))
    client.versions(name).seal("one")
    assert _output(LATE_READER, server.address, name) == "2.0\n"


def test_a_handler_closes_a_session_whose_lock_its_thread_holds(client, name):
    model = client.create_model(name, {"w": (1,)})
    session = client.session()
    session.push(model, {"w": np.ones(1, np.float32)})

    def interrupted():
        with session._lock:
            session.close()

    thread = threading.Thread(target=interrupted, daemon=True)
    thread.start()
    thread.join(60)
    assert not thread.is_alive()
    assert client.pull(model)["w"] == 1


def test_ctrl_c_finds_no_moment_to_leak_the_lock_of_a_push(client, name):
    model, called = client.create_model(name, {"w": (1,)}), []
    with client.session() as session:
        push = session.push(model, {"w": np.ones(1, np.float32)})
        sys.setprofile(lambda frame, event, _: called.append((event, frame.f_code.co_name)))
        push.done()
        sys.setprofile(None)
    assert [function for event, function in called if event == "call"] == ["done"]


AFTER_A_CONSOLE = """
import code, sys, torch, tensorhold, tensorhold.torch

net = torch.nn.ParameterList([torch.zeros(1)])
worker = tensorhold.connect(sys.argv[1]).join(sys.argv[2], 0, 1)
optimizer = tensorhold.torch.RemoteOptimizer(net, worker)
net[0].data.fill_(7)
code.InteractiveInterpreter().runsource("1 / 0")
if sys.argv[3] == "crash":
    sys.ps1 = ">>> "  # as a console leaves it
    raise ValueError
"""


@pytest.mark.parametrize(("end", "stored"), [("return", 7), ("crash", 0)])
def test_only_the_end_of_the_main_program_tells_a_crash(server, client, name, end, stored):
    client.create_model(name, {"0": (1,)}, optimizer="sgd", consistency="bsp", workers=1)
    with pytest.raises(subprocess.CalledProcessError) if end == "crash" else nullcontext():
        _output(AFTER_A_CONSOLE, server.address, name, end)
    assert client.pull(name)["0"] == stored
