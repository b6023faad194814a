"""Mistakes of the first ten minutes: each is answered soon, and with the next step."""

from __future__ import annotations

import concurrent.futures
import os
import pty
import runpy
import socket
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest
from conftest import BRIEF, LAUNCH, ROOT

import tensorhold
from tensorhold import Optimizer
from tensorhold._cluster import Cluster
from tensorhold._heartbeat import _beat
from tensorhold.v1 import training_pb2

pytestmark = pytest.mark.long

HERE = Path(__file__).resolve().parents[1]
WORKERS = str(HERE / "examples" / "workers.py")


@pytest.fixture
def refusing():
    """An address on which nothing listens."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{held.getsockname()[1]}"


def test_a_prompt_is_told_at_once_that_no_server_runs(refusing, monkeypatch):
    monkeypatch.setattr("sys.ps1", ">>> ", raising=False)
    began = time.monotonic()
    with pytest.raises(tensorhold.UnavailableError, match="`tensorhold server` starts one"):
        tensorhold.connect(refusing)
    assert time.monotonic() - began < 15
    began = time.monotonic()
    with pytest.raises(tensorhold.UnavailableError):
        tensorhold.connect(refusing, deadline=1)
    assert time.monotonic() - began > 0.5


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere commands always wait")
@pytest.mark.parametrize(
    ("line", "first"),
    [
        ("set -m; {} ls", "nothing listens on"),
        ("set -m; {} ls --timeout 30", "no answer from"),
        ("set -m; {} status --wait 60", "no answer from"),
        ("{} ls", "no answer from"),  # without job control: a script
    ],
)
def test_only_a_typed_command_fails_at_once_without_a_server(refusing, tmp_path, line, first):
    launcher = tmp_path / "tensorhold"
    launcher.write_text("#!/usr/bin/env bash" + LAUNCH.format(root=ROOT))
    launcher.chmod(0o755)
    screen, terminal = pty.openpty()
    with subprocess.Popen(
        ["setsid", "--ctty", "bash", "-c", f"{line.format(launcher)}; exit"],
        env={**BRIEF, **os.environ, "TENSORHOLD_SERVERS": refusing},
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
    ) as shell:
        os.close(terminal)
        try:
            with open(screen) as shown:  # its end hangs up on a command that still waits
                assert f"{first} {refusing}" in shown.readline()
        finally:
            shell.kill()


def test_a_start_names_the_console(server):
    assert f"console is at http://{server.http_address}/" in (server.folder / "log").read_text()


def test_one_server_says_that_it_has_one_replica(server):
    command = ["bash", "-c", LAUNCH.format(root=ROOT), "tensorhold", "status", "-s", server.address]
    done = subprocess.run(command, env={**BRIEF, **os.environ}, capture_output=True, text=True)
    assert "replication 3 (1 replica until more servers join)" in done.stdout


def test_heartbeats_do_not_repeat_that_no_server_answers(refusing, client, caplog, monkeypatch):
    monkeypatch.setattr("tensorhold._cluster.NOTICE_SECONDS", 0.0)
    known = client.core.cluster
    beats = Cluster([refusing], 0.5, known.files, known.token)
    joined = training_pb2.JoinModelResponse(lease_ms=3)
    beating = client._loop.start(_beat(beats, joined, [], soon=False))
    concurrent.futures.wait([beating], 1)
    beating.cancel()
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("parameters", "said"),
    [
        (np.zeros(3), "parameters: value=ndarray allowed=arrays or shapes by name"),
        ({"w": [1.0, 2.0]}, "parameter w: value=list allowed=a NumPy array"),
        ({"w": 3}, "parameter w: value=int allowed=a NumPy array"),
    ],
)
def test_parameters_that_are_no_arrays_by_name_are_refused(client, name, parameters, said):
    with pytest.raises(tensorhold.InvalidError, match=said):
        client.create_model(name, parameters)


def test_a_rank_from_the_environment_is_refused_as_text(client, name):
    model = client.create_model(name, {"w": (2,)})
    with pytest.raises(tensorhold.InvalidError, match="rank: value='0' allowed=an int"):
        client.join(model, "0")


def test_numpys_default_dtype_is_told_how_to_be_trained(client, name):
    model = client.create_model(name, {"w": np.zeros(2)}, optimizer=Optimizer("sgd", {"lr": 1}))
    with pytest.raises(tensorhold.InvalidError, match="create it as F32"):
        client.push(model, {"w": np.ones(2)}, "gradient")


def test_a_script_that_was_edited_is_told_how_to_replace_its_model(client, name):
    client.create_model(name, {"w": (2,)})
    with pytest.raises(tensorhold.ExistsError, match=r"delete it first \(tensorhold rm\)"):
        client.create_model(name, {"w": (3,)}, exist_ok=True)


def test_without_pytorch_the_extra_is_named():
    program = "import sys; sys.modules['torch'] = None; import tensorhold.torch"
    environment = {**os.environ, "PYTHONPATH": str(HERE / "src")}
    done = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True
    )
    assert done.stderr.splitlines()[-1].startswith("ModuleNotFoundError")
    assert "[torch]" in done.stderr.splitlines()[-1]


def test_the_readmes_workers_have_help_and_refuse_in_one_line(monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", [WORKERS, "--help"])
    with pytest.raises(SystemExit, match="0"):
        runpy.run_path(WORKERS, run_name="__main__")
    assert "Two workers train" in capsys.readouterr().out
    monkeypatch.setattr("sys.argv", [WORKERS, "localhost"])
    with pytest.raises(SystemExit, match="allowed=HOST:PORT"):
        runpy.run_path(WORKERS, run_name="__main__")


def test_the_readmes_worker_says_in_one_line_that_its_rank_was_taken(server, client, monkeypatch):
    monkeypatch.setattr("signal.signal", lambda *_: None)
    model = client.create_model(
        "two-workers", {"w": (50,)}, optimizer="sgd", consistency="bsp", workers=2
    )

    class SecondRun:
        def wait(self):
            self.worker = client.join(model, 0)

    second = SecondRun()
    try:
        with pytest.raises(SystemExit, match=r"^rank 0: SESSION_EXPIRED: .*$"):
            runpy.run_path(WORKERS)["work"](server.address, 0, second)
    finally:
        second.worker.close()
        client.delete_model(model.name)
