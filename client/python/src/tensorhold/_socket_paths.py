"""Who controls the path of a server's socket, and so would see the token of a client."""

from __future__ import annotations

import os
import socket
from pathlib import Path


def is_trusted(path: Path, address: str) -> bool:
    """Whether each part in a shared folder belongs to this user, root, or the folder's owner.

    If a remote server has its data below a folder such as /tmp, any user of this host can listen
    at that path and claim the server's id. So can the user whose home it is here: another user's
    socket counts only for a server whose address is of this host.
    """
    try:
        if path.stat().st_uid not in (os.geteuid(), 0):
            _require_this_host(address.rpartition(":")[0].strip("[]"))
        real = Path(os.path.realpath(path, strict=True))
        for part in (path, *path.parents, real, *real.parents):
            folder = part.parent.stat()
            trusted = (os.geteuid(), 0, folder.st_uid)
            if folder.st_mode & 0o022 and part.lstat().st_uid not in trusted:
                return False
    except OSError:
        return False
    return True


def _require_this_host(host: str) -> None:
    """Raises OSError unless a socket can be bound to the address of a host."""
    family, kind, _, _, place = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind) as probe:
        probe.bind(place)
