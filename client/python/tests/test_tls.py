"""Servers with TLS: workers train, and what people read when certificates are not accepted."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from conftest import Server

import tensorhold
from tensorhold import TlsFiles

pytestmark = pytest.mark.long


class Certificates:
    """Authorities and certificates in a folder, made by openssl: NAME.pem and NAME.key."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def authority(self, name: str, *flags: str) -> None:
        self._openssl("req", "-x509", *self._key(name), *flags, "-out", f"{name}.pem")

    def expire(self, authority: str) -> None:
        file = f"{authority}.pem"
        self._openssl("x509", "-in", file, "-key", f"{authority}.key", "-days", "-1", "-out", file)

    def signed(self, authority: str, name: str, alternative: str = "IP:127.0.0.1") -> None:
        names = ("-addext", f"subjectAltName={alternative}")
        self._openssl("req", *self._key(name), *names, "-out", f"{name}.csr")
        self._issue(authority, name)

    def _issue(self, authority: str, name: str) -> None:
        self._openssl(
            "x509", "-req", "-in", f"{name}.csr", "-CA", f"{authority}.pem",
            "-CAkey", f"{authority}.key", "-copy_extensions", "copy", "-out", f"{name}.pem",
        )  # fmt: skip

    def intermediate(self, authority: str, name: str) -> None:
        self._openssl(
            "req",
            *self._key(name),
            "-addext",
            "basicConstraints=critical,CA:TRUE",
            "-out",
            f"{name}.csr",
        )
        self._issue(authority, name)

    def join(self, to: str, *names: str) -> None:
        texts = [(self.folder / f"{name}.pem").read_text() for name in names]
        (self.folder / f"{to}.pem").write_text("".join(texts))

    def files(self, authority: str, name: str | None = None) -> TlsFiles:
        own = (self.folder / f"{name}.pem", self.folder / f"{name}.key") if name else ()
        return TlsFiles(self.folder / f"{authority}.pem", *own)

    def server(self, name: str, clients: str = "") -> Server:
        flags = {"certificate": f"{name}.pem", "key": f"{name}.key", "ca": "servers.pem"}
        if clients:
            flags["client-ca"] = f"{clients}.pem"
        given = (f"--tls.{key}={self.folder / file}" for key, file in flags.items())
        return Server(*given, tls=self.files("servers", "worker"))

    def _key(self, name: str) -> list[str]:
        curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        return [*curve, "-subj", f"/CN={name}", "-keyout", f"{name}.key"]

    def _openssl(self, *arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=self.folder, check=True, capture_output=True)


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    made = Certificates(tmp_path_factory.mktemp("tls"))
    for authority in ("servers", "clients", "others"):
        made.authority(authority)
    made.signed("servers", "server")
    made.signed("clients", "worker")
    made.signed("others", "stranger")
    return made


@pytest.fixture(scope="module")
def secure(certificates: Certificates) -> Iterator[Server]:
    """A server that wants to see certificates."""
    one = certificates.server("server", "clients")
    try:
        yield one.start()
    finally:
        one.stop()


def test_blocks_and_steps_travel_under_mutual_tls(
    secure: Server, certificates: Certificates, name: str
) -> None:
    w = np.random.default_rng(0).standard_normal(3 << 20, dtype=np.float32)
    files = certificates.files("servers", "worker")
    with tensorhold.connect(secure.address, tls=files) as client:
        client.create_model(name, {"w": w}, optimizer="sgd", consistency="bsp", workers=1)
        with client.join(name, 0, 1) as worker:
            updated = worker.step_and_pull({"w": w})["w"]
        np.testing.assert_allclose(updated, 0.999 * w, rtol=1e-5)
        assert np.array_equal(client.pull(name)["w"], updated)


def test_a_forked_process_is_told_how_to_use_tls(
    secure: Server, certificates: Certificates
) -> None:
    files = certificates.files("servers", "worker")
    with tensorhold.connect(secure.address, tls=files) as client:

        def child() -> None:
            for use in (client.list_models, lambda: tensorhold.connect(secure.address, tls=files)):
                with pytest.raises(tensorhold.TensorholdError, match="forkserver"):
                    use()

        process = multiprocessing.get_context("fork").Process(target=child)
        process.start()
        process.join()
        assert process.exitcode == 0
        client.list_models()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_no_port_takes_an_earlier_session_in_place_of_a_certificate(
    secure: Server, certificates: Certificates, version: ssl.TLSVersion
) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(certificates.folder / "servers.pem")
    context.load_cert_chain(certificates.folder / "server.pem", certificates.folder / "server.key")
    context.set_alpn_protocols(["h2", "http/1.1"])
    context.maximum_version = version
    for address in (secure.address, secure.raft_address, secure.http_address):
        host, port = address.split(":")
        session = None
        with contextlib.ExitStack() as sockets:
            for _ in range(2):
                plain = socket.create_connection((host, int(port)), 30)
                one = context.wrap_socket(plain, server_hostname=host, session=session)
                sockets.enter_context(one)
                if address == secure.http_address:
                    one.sendall(b"GET /livez HTTP/1.1\r\n\r\n")
                assert one.recv(1)  # tickets come before it
                assert not one.session_reused, address
                session = one.session


def refusal(server: Server, tls: TlsFiles, seconds: float = 20) -> str:
    with pytest.raises(ConnectionError) as failed:
        tensorhold.connect(server.address, deadline=seconds, tls=tls)
    assert server.address in str(failed.value)
    return str(failed.value)


def test_what_is_wrong_with_certificates_is_said_at_once(
    secure: Server, certificates: Certificates
) -> None:
    none = refusal(secure, certificates.files("servers"))
    assert "wants to see a certificate" in none
    assert "TENSORHOLD_TLS_KEY" in none
    stranger = refusal(secure, certificates.files("servers", "stranger"))
    assert "refuses this client's certificate" in stranger
    assert "none of the authorities" in refusal(secure, certificates.files("others", "worker"))
    assert "TENSORHOLD_TLS_CA" in refusal(secure, TlsFiles(), 2)


def test_a_server_without_tls_is_named_so(server: Server, certificates: Certificates) -> None:
    assert "does not use TLS" in refusal(server, certificates.files("servers"))


def test_a_certificate_of_another_host_is_refused(
    secure: Server, certificates: Certificates
) -> None:
    address = secure.address.replace("127.0.0.1", "localhost")
    with pytest.raises(tensorhold.TlsError, match="for other names than its address"):
        tensorhold.connect(address, deadline=20, tls=certificates.files("servers", "worker"))


def test_renewed_files_are_used_by_the_next_connection(
    secure: Server, certificates: Certificates, tmp_path: Path
) -> None:
    def renew(name: str, written: int) -> None:
        for end in ("pem", "key"):
            shutil.copy(certificates.folder / f"{name}.{end}", tmp_path / f"own.{end}")
            os.utime(tmp_path / f"own.{end}", (written, written))

    renew("worker", 1)
    files = TlsFiles(
        certificates.folder / "servers.pem", tmp_path / "own.pem", tmp_path / "own.key"
    )
    with tensorhold.connect(secure.address, deadline=60, tls=files) as client:
        (tmp_path / "own.key").write_text("half written")
        client.cluster_map()
        renew("stranger", 2)
        with pytest.raises(tensorhold.TlsError, match="refuses this client's certificate"):
            client.cluster_map()
        renew("worker", 3)
        client.cluster_map()


def test_files_that_can_not_be_used_are_named(certificates: Certificates, tmp_path: Path) -> None:
    folder = certificates.folder
    ca, own, key = folder / "servers.pem", folder / "worker.pem", folder / "worker.key"
    other = tmp_path / "old.key"
    other.write_text("-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n")
    for make, words in [
        (lambda: TlsFiles(ca, own), "private key is missing"),
        (lambda: TlsFiles(None, own, key), "authority is missing"),
        (lambda: TlsFiles(tmp_path / "none.pem"), "none.pem: No such file"),
        (lambda: TlsFiles(key), "worker.key holds no certificate"),
        (lambda: TlsFiles(ca, own, folder / "server.key"), "server.key does not belong"),
        (lambda: TlsFiles(ca, own, own), "worker.pem holds no private key"),
        (lambda: TlsFiles(ca, own, other), "old.key is damaged"),
    ]:
        with pytest.raises(tensorhold.InvalidError, match=words):
            tensorhold.connect("127.0.0.1:1", tls=make())


def test_the_environment_names_the_files(
    secure: Server, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = certificates.files("servers", "worker")
    monkeypatch.setenv("TENSORHOLD_TLS_CA", str(files.authority))
    monkeypatch.setenv("TENSORHOLD_TLS_CERTIFICATE", str(files.certificate))
    monkeypatch.setenv("TENSORHOLD_TLS_KEY", str(files.key))
    tensorhold.connect(secure.address).close()


def test_authorities_count_within_their_dates_and_name_constraints(tmp_path: Path) -> None:
    made = Certificates(tmp_path)
    made.authority(
        "servers",
        "-addext",
        "nameConstraints=permitted;DNS:own.test",
    )
    made.signed("servers", "worker", "IP:127.0.0.1,DNS:*.own.test")
    permitted = {"near": "DNS:near.test", "mail": "email:near.test", "uri": "URI:near.test"}
    for name, names in permitted.items():
        made.authority(name, "-addext", f"nameConstraints=critical,permitted;{names}")
    made.authority("free")
    made.authority("expired")
    # By common name: the authority, the alternative names, and who it is; None: it is refused.
    clients = {
        "host": ("near", "DNS:a.near.test", "cert:a.near.test"),
        "far": ("near", "DNS:a.far.test", None),
        "b.near.test": ("near", "IP:10.0.0.1", "cert:b.near.test"),
        "b.far.test": ("near", "IP:10.0.0.1", None),
        "admin": ("mail", "DNS:boss@far.test,email:job@near.test", "cert:job@near.test"),
        "job": ("uri", "DNS:admin,URI:spiffe://near.test/job", "cert:spiffe://near.test/job"),
        "urn": ("free", "URI:urn:uuid:1", "cert:urn:uuid:1"),
        "old": ("expired", "DNS:a.near.test", None),
    }
    for name, (authority, names, _) in clients.items():
        made.signed(authority, f"{name}", names)
    made.expire("expired")
    authorities = (tmp_path / f"{name}.pem" for name in (*permitted, "free", "expired"))
    (tmp_path / "clients.pem").write_text("".join(file.read_text() for file in authorities))
    server = made.server("worker", "clients").start()

    def command(name: str, *args: str) -> subprocess.CompletedProcess[str]:
        files = made.files("servers", name)
        flags = f"--tls-ca={files.authority}", f"--tls-certificate={files.certificate}"
        return server.run((*args, *flags, f"--tls-key={files.key}", "--timeout=20"))

    try:
        token = tmp_path / "token"
        token.write_text(command("worker", "access", "init").stdout)
        for name in "admin", "host", "boss@far.test":
            grant = "access", "grant", f"cert:{name}", "read", "*", f"--token-file={token}"
            assert command("worker", *grant).returncode == 0
        for name, (_, _, who) in clients.items():
            said = command(name, "ls").stderr
            assert (f"; {who} has no grants" if who else "TLS") in said, name
    finally:
        server.stop()


def lets_in(address: str, files: TlsFiles) -> bool:
    """Whether a port begins HTTP/2 with a client that has a certificate."""
    context = ssl.create_default_context(cafile=files.authority)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(str(files.certificate), files.key)
    context.set_alpn_protocols(["h2"])
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), 60) as plain:
        try:
            with context.wrap_socket(plain, server_hostname=host) as link:
                return bool(link.recv(1))
        except (ssl.SSLError, ConnectionError):
            return False


@pytest.mark.long
def test_intermediates_count_with_their_roots_and_not_among_servers(tmp_path: Path) -> None:
    made = Certificates(tmp_path)
    made.authority("servers")
    made.signed("servers", "worker")
    made.intermediate("servers", "below")
    made.signed("below", "job")
    made.join("job", "job", "below")
    made.authority("team", "-addext", "nameConstraints=critical,permitted;DNS:near.test")
    made.intermediate("team", "group")
    for name in ("near", "far"):
        made.signed("group", name, f"DNS:a.{name}.test")
    made.join("clients", "below", "group", "team")
    server = made.server("worker", "clients").start()
    try:
        admitted = {
            name: [
                lets_in(address, made.files("servers", name))
                for address in (server.address, server.raft_address)
            ]
            for name in ("worker", "job", "near", "far")
        }
    finally:
        server.stop()
    assert admitted == {
        "worker": [True, True], "job": [True, False], "near": [True, False], "far": [False, False]
    }  # fmt: skip
