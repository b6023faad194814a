"""Clients that leave the server with streams or long headers lose only their own connection."""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Iterator

import hpack
import pytest
from conftest import Server
from test_tls import Certificates

import tensorhold
from tensorhold._http2 import END_HEADERS, HEADERS, PREFACE, SETTINGS, _frame

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def certificates(tmp_path_factory) -> Certificates:
    made = Certificates(tmp_path_factory.mktemp("streams"))
    made.authority("servers")
    made.signed("servers", "server")
    made.signed("servers", "worker")
    return made


@pytest.fixture
def small(certificates) -> Iterator[Server]:
    """A server with heap for fewer streams than one connection may have.

    It is not shared, since it logs only one ended connection a second.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TENSORHOLD_HEAP", "72m")
        one = certificates.server("server")
    try:
        yield one.start()
    finally:
        one.stop()


def calls(count: int, authority: str) -> bytes:
    """The beginning of a connection with calls that are refused, and that it never ends."""
    fields = {
        ":method": "POST", ":scheme": "https", ":path": "/no/Such", ":authority": authority,
        "content-type": "application/grpc", "te": "trailers",
    }  # fmt: skip
    encode = hpack.Encoder().encode
    begun = (_frame(HEADERS, END_HEADERS, 2 * i + 1, encode(fields)) for i in range(count))
    return PREFACE + _frame(SETTINGS, 0, 0, b"") + b"".join(begun)


def send_until_closed(server: Server, certificates: Certificates, frames: bytes) -> None:
    """Sends frames in one write with the end of the handshake."""
    context = ssl.create_default_context(cafile=certificates.folder / "servers.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.set_alpn_protocols(["h2"])
    host, port = server.address.split(":")
    received, unsent = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(received, unsent, server_hostname=host)
    with socket.create_connection((host, int(port)), 60) as link:
        while tls.version() is None:
            try:
                tls.do_handshake()
            except ssl.SSLWantReadError:
                link.sendall(unsent.read())
                assert received.write(link.recv(1 << 16))
        tls.write(frames)
        with contextlib.suppress(ConnectionError):
            link.sendall(unsent.read())
            while link.recv(1 << 16):
                pass


@pytest.mark.parametrize(
    ("count", "authority", "logged"),
    [(1, "a" * 600, "bytes of a call's authority"), (16_384, "here", "streams of all clients")],
    ids=["authority", "refused calls"],
)
def test_the_connection_is_ended(small, certificates, count, authority, logged, name):
    with tensorhold.connect(small.address, tls=certificates.files("servers")) as other:
        send_until_closed(small, certificates, calls(count, authority))
        assert other.pull(other.create_model(name, {"w": (2,)}))["w"].tolist() == [0, 0]
    assert logged in (small.folder / "log").read_text()
