"""Servers that start at other addresses, without their token, or with slips in settings."""

from __future__ import annotations

import concurrent.futures
import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import Server, until

import tensorhold
from tensorhold._server import free_port

pytestmark = pytest.mark.long


@pytest.fixture
def servers(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Server]]:
    """Three servers without a token. Commands have an operator's."""
    timeouts = ("--raft.election-timeout-min=1500", "--raft.election-timeout-max=3000")
    first = Server(*timeouts)
    three = [first, *(Server("--join", first.address, *timeouts) for _ in range(2))]
    with contextlib.ExitStack() as running:
        for one in three:
            running.callback(one.stop)
            one.start()
        first.command("status", "--wait")
        token = first.folder / "token"
        token.write_text(first.command("access", "init"))
        monkeypatch.setenv("TENSORHOLD_TOKEN_FILE", str(token))
        yield three


def test_member_starts_without_the_file_of_its_token(servers: list[Server]) -> None:
    first, _, third = servers
    third.kill()
    third._environment["TENSORHOLD_TOKEN_FILE"] = str(third.folder / "deleted")
    third.start()  # unchanged, it needs none
    until(lambda: first.run(("status",)).returncode == 0)


def restart(one: Server, *flags: str) -> None:
    """Starts a server that is down with further flags, and without `--join`."""
    one._flags = (*(flag for flag in one._flags if flag.startswith("--raft")), *flags)
    one.start()


def addresses(one: Server) -> set[str]:
    with tensorhold.connect(one.address) as client:
        return {server.address for server in client.cluster_map().servers}


def end_of(one: Server) -> tuple[int, str]:
    """The exit status of a server that ends by itself, and its last words."""
    assert one._process is not None
    return one._process.wait(60), (one.folder / "log").read_text().rsplit("tensorhold server:")[-1]


def test_all_servers_come_back_at_other_addresses(servers: list[Server]) -> None:
    for one in servers:
        one.kill()
    for one in servers:
        one.address = f"127.0.0.1:{free_port()}"
        one._environment["TENSORHOLD_TOKEN_FILE"] = os.environ["TENSORHOLD_TOKEN_FILE"]
    with concurrent.futures.ThreadPoolExecutor() as threads:  # each waits for a majority
        list(threads.map(restart, servers))
    servers[0].command("status", "--wait")
    # A follower's map may be behind the one that `status` has judged.
    until(lambda: addresses(servers[0]) == {one.address for one in servers})


def test_only_a_lone_server_can_change_its_raft_address() -> None:
    timeouts = ("--raft.election-timeout-min=1500", "--raft.election-timeout-max=3000")
    with contextlib.ExitStack() as running:
        first = Server("--replication=1", *timeouts)
        second = Server("--join", first.address, *timeouts)
        for one in first, second:
            running.callback(one.stop)
        first.start().kill()
        first.raft_address = f"127.0.0.1:{free_port()}"
        first.start()
        second.start()
        until(lambda: (first.folder / "log").read_text().count("has left this server") >= 2)
        first.command("status", "--wait")

        second.kill()
        former, second.raft_address = second.raft_address, f"127.0.0.1:{free_port()}"
        second.start()
        until(lambda: f"at the Raft address {former}" in (second.folder / "log").read_text())


def test_server_gets_another_name_for_the_same_port(servers: list[Server]) -> None:
    first, _, third = servers
    third.kill()
    name = third.address.replace("127.0.0.1", "localhost")
    third._environment["TENSORHOLD_TOKEN_FILE"] = os.environ["TENSORHOLD_TOKEN_FILE"]
    restart(third, "--advertise", name)
    until(lambda: name in addresses(first))


def test_server_ends_whose_new_address_is_refused(servers: list[Server]) -> None:
    first, _, third = servers
    third.kill()
    former, third.address = third.address, f"127.0.0.1:{free_port()}"
    with contextlib.suppress(RuntimeError):  # it may end before it is asked
        restart(third)
    status, words = end_of(third)
    assert status == 1
    assert f"knows this server at {former}" in words
    assert "the token of an operator" in words
    assert former in addresses(first)


def test_removed_server_without_a_token_is_not_to_be_restarted(servers: list[Server]) -> None:
    first, _, third = servers
    with tensorhold.connect(third.address) as client:
        known = {server.address: server.id for server in client.cluster_map().servers}
    third.kill()
    first.command("remove-server", known[third.address])
    with contextlib.suppress(RuntimeError):
        third.start()
    status, words = end_of(third)
    assert status == 3
    assert "was removed from this cluster" in words


def test_the_last_server_may_change_its_raft_address_though_another_was_the_first() -> None:
    first = Server("--replication=1")
    second = Server("--join", first.address)
    with contextlib.ExitStack() as running:
        for one in first, second:
            running.callback(one.stop)
            one.start()
        with tensorhold.connect(first.address) as client:
            known = {server.address: server.id for server in client.cluster_map().servers}
        assert "keep it running" in first.command("drain-server", known[first.address])
        second.command("remove-server", known[first.address])
        first.kill()
        second.kill()
        second.raft_address = f"127.0.0.1:{free_port()}"
        with tensorhold.connect(second.start().address) as client:
            assert [one.raft_address for one in client.cluster_map().servers] == [
                second.raft_address
            ]


def test_slips_in_the_environment_are_named(tmp_path: Path) -> None:
    (tmp_path / "server.yaml").write_text("metrics: {listen: '127.0.0.1:1'}")
    server = Server("--config", str(tmp_path / "server.yaml"))
    server._environment |= {"TENSORHOLD_METRICS_LISTEN": "", "TENSORHOLD_RAFT_FSYNK": "never"}
    server._environment |= {"TENSORHOLD_HTTP_SERVICE_HOST": "10.0.0.1"}
    try:
        log = (server.start().folder / "log").read_text()
    finally:
        server.stop()
    assert "TENSORHOLD_METRICS_LISTEN is empty, and so turns off metrics.listen" in log
    assert "FSYNK is no setting, and is ignored; did you mean TENSORHOLD_RAFT_FSYNC?" in log
    assert "SERVICE_HOST" not in log
