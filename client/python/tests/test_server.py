"""`start_server`, with the command of this source tree."""

from __future__ import annotations

import os
import pty
import random
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest
import torch
from conftest import BRIEF
from test_processes import forked

import tensorhold
from tensorhold import _map, _server
from tensorhold.torch import RemoteOptimizer, create_from_module

pytestmark = pytest.mark.long

SMALL = {"shards": 1, "memory.budget": "64MiB", "disk.reserve": "1MiB"}


@pytest.fixture(autouse=True)
def brief(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, flags in BRIEF.items():
        monkeypatch.setenv(name, flags)


STARTER = """
import sys, numpy, tensorhold
server = tensorhold.start_server(sys.argv[1], {SMALL})
with tensorhold.connect(server.address) as client:
    client.create_model("kept", {{"w": numpy.ones(3, "float32")}})
print(server.address, flush=True)
sys.stdin.read()
"""


def ended(address: str) -> bool:
    try:
        tensorhold.connect(address, deadline=1).close()
    except tensorhold.UnavailableError:
        return True
    return False


def test_a_start_says_that_the_server_is_built_first(tmp_path, monkeypatch, caplog) -> None:
    command = tmp_path / "tensorhold"
    command.write_text(f'#!/bin/sh\necho "tensorhold: building"\nexec "{_server._command()}" "$@"')
    command.chmod(0o700)
    monkeypatch.setattr(_server, "_command", lambda: str(command))
    with tensorhold.start_server(config=SMALL) as server:
        assert caplog.text.count(f"built first, in some minutes: see {server.log}") == 1


def test_a_silent_build_counts_seconds_on_a_terminal_alone() -> None:
    script = Path(_server._command()).parent / "deploy" / "bin" / "built.sh"
    ticking = ["bash", "-euc", '. "$0"; tensorhold_ticking', str(script)]
    assert subprocess.check_output(ticking, input=b"one\ntwo\n") == b"one\ntwo\n"
    screen, terminal = pty.openpty()
    with subprocess.Popen(ticking, stdin=subprocess.PIPE, stdout=terminal, bufsize=0) as process:
        assert process.stdin is not None
        process.stdin.write(b"half a")
        shown = b""
        while shown.count(b" s") < 2:
            shown += os.read(screen, 1024)
        process.stdin.write(b" line\n")
        while b"\n" not in shown:
            shown += os.read(screen, 1024)
    os.close(screen)
    os.close(terminal)
    assert b"\x1b[Khalf a line\r\n" in shown
    assert process.returncode == 0


def test_a_server_goes_with_its_temporary_folder() -> None:
    with tensorhold.start_server(config=SMALL) as server:
        folder = server.log.parent
        with tensorhold.connect(server.address) as client:
            client.create_model("hello", {"w": np.ones(3, np.float32)})
            np.testing.assert_array_equal(client.pull("hello")["w"], 1)
    assert ended(server.address)
    assert not folder.exists()


def test_a_server_ends_when_its_process_is_killed_and_leaves_its_data(tmp_path) -> None:
    program = STARTER.format(SMALL=SMALL)
    starter = subprocess.Popen(
        [sys.executable, "-c", program, str(tmp_path / "data")],
        cwd=Path(tensorhold.__file__).parents[1],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert starter.stdout is not None
    address = starter.stdout.readline().strip()
    starter.kill()
    starter.communicate()
    assert address
    limit = time.monotonic() + 120
    while not ended(address):
        assert time.monotonic() < limit
    with (
        tensorhold.start_server(tmp_path / "data", SMALL | {"shards": 3}) as server,
        tensorhold.connect(server.address) as client,
    ):
        np.testing.assert_array_equal(client.pull("kept")["w"], 1)
    assert "shards=3 has no effect: this cluster has 1" in server.log.read_text()


def test_a_program_that_closes_nothing_ends_its_server_last(tmp_path) -> None:
    def child() -> None:
        client = tensorhold.connect(tensorhold.start_server(tmp_path, SMALL).address)
        net = torch.nn.Linear(4, 1)
        create_from_module(client, "net", net, optimizer="sgd")
        optimizer = RemoteOptimizer(net, client.join("net", 0))
        torch.nn.init.constant_(net.weight, 7)
        del optimizer

    forked(child)
    with (
        tensorhold.start_server(tmp_path, SMALL) as server,
        tensorhold.connect(server.address) as client,
    ):
        assert client.pull("net")["weight"].tolist() == [[7] * 4]
    assert "its data is on disk" in server.log.read_text()


def test_a_server_that_can_not_start_says_why() -> None:
    with pytest.raises(tensorhold.InvalidError, match="flag --shard;"):
        tensorhold.start_server(config={"shard": 1})


def test_without_a_server_one_line_says_how_to_get_it(tmp_path, monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "tensorhold_server", None)
    monkeypatch.setattr(_server, "__file__", str(tmp_path / "a" / "b" / "c" / "d" / "e.py"))
    with pytest.raises(ModuleNotFoundError, match="pip install dist/tensorhold_server-"):
        tensorhold.start_server()


def test_a_port_is_not_given_again_before_its_server_listens(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    given = _server.free_port()
    draws = iter([given, *range(20_000, 32_000)])
    monkeypatch.setattr(_server.RANDOM, "randrange", lambda *_: next(draws))
    assert _server.free_port() != given


def test_choosing_a_port_leaves_the_programs_random_numbers_alone() -> None:
    before = random.getstate()
    _server.free_port()
    assert random.getstate() == before


def test_addresses_of_two_clusters_are_refused(server, monkeypatch):
    query = _map.CachedMap.query
    monkeypatch.setattr(_map.CachedMap, "query", lambda self, *_: query(self, 60, 60))  # for both
    with (
        tensorhold.start_server(config=SMALL) as other,
        pytest.raises(tensorhold.InvalidError, match="different clusters"),
    ):
        tensorhold.connect(f"{server.address},{other.address}")
