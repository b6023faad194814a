"""Servers that start without their token, or with slips in settings."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
from conftest import Server, until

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


def test_slips_in_the_environment_are_named(tmp_path: Path) -> None:
    (tmp_path / "server.yaml").write_text("tls: {client-ca: clients.pem}")
    server = Server("--config", str(tmp_path / "server.yaml"))
    server._environment |= {"TENSORHOLD_TLS_CLIENT_CA": "", "TENSORHOLD_TLS_CLIENTCA": "x.pem"}
    server._environment |= {"TENSORHOLD_HTTP_SERVICE_HOST": "10.0.0.1"}
    try:
        log = (server.start().folder / "log").read_text()
    finally:
        server.stop()
    assert "TENSORHOLD_TLS_CLIENT_CA is empty, and so turns off tls.client-ca" in log
    assert "CLIENTCA is no setting, and is ignored; did you mean TENSORHOLD_TLS_CLIENT_CA?" in log
    assert "SERVICE_HOST" not in log
