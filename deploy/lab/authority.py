"""Certificate authorities as docs/tls.md makes them, with `openssl`, and what servers show to new connections."""

import os
import socket
import ssl
import subprocess
from pathlib import Path


def replace(file: Path, content: str) -> None:
    """Replaces a file at once; only its owner can read it."""
    new = file.with_name(f".{file.name}")
    new.unlink(missing_ok=True)
    with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT, 0o600), "w") as out:
        out.write(content)
    new.replace(file)


class Authority:
    """An authority that issues the certificates of servers."""

    def __init__(self, folder: Path, name: str) -> None:
        self._folder = folder
        self._key, self.file = folder / f"{name}.key", folder / f"{name}.pem"
        words = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "3650"]
        self._openssl(*words, "-subj", f"/CN={name}", "-keyout", self._key, "-out", self.file)

    def issue(self, host: str, address: str) -> None:
        """Replaces the certificate HOST.pem and its key HOST.key."""
        request, key, issued = (self._folder / f"new-{host}.{kind}" for kind in ("csr", "key", "pem"))
        names = f"subjectAltName=DNS:{host},IP:{address}"
        words = ["req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={host}"]
        self._openssl(*words, "-addext", names, "-keyout", key, "-out", request)
        by: list[str | Path] = ["-CA", self.file, "-CAkey", self._key, "-days", "90", "-copy_extensions", "copy"]
        self._openssl("x509", "-req", "-in", request, *by, "-out", issued)
        replace(self._folder / f"{host}.key", key.read_text())
        replace(self._folder / f"{host}.pem", issued.read_text())

    @staticmethod
    def _openssl(*words: str | Path) -> None:
        subprocess.run(["openssl", *words], check=True, capture_output=True)


def shown(address: str, port: int, authorities: Path) -> str:
    """The certificate (PEM) that a new connection is shown; an SSLError if none of these authorities has issued it."""
    context = ssl.create_default_context(cafile=authorities)
    with socket.create_connection((address, port), 5) as plain, context.wrap_socket(plain, server_hostname=address) as secure:
        return ssl.DER_cert_to_PEM_cert(secure.getpeercert(binary_form=True) or b"")
