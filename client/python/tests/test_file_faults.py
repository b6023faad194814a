"""File operations of a server that fail once: some of those of `deploy/lab/files`."""

from __future__ import annotations

import subprocess
import sys

import pytest
from conftest import ROOT

pytestmark = pytest.mark.long

ALONE = [
    "half leader push write raft/N/current/log_inprogress_N 2",
    "error leader push sync raft/N/payloads/payload-N 1",
    "full leader flush write shards/N/staging/flush-N.sst 1",
    "death leader flush sync shards/N/db/MANIFEST-N 1",
    "error leader flush sync shards/N/db/MANIFEST-N 2",
    "full leader purge rename catalog/snapshot 1",
]
REPLICATED = [
    "error follower elect rename raft/N/current/raft-meta 1",
    "full spare copy rename shards/N/received 1",
    "power spare copy rename shards/N/db 1",
]


@pytest.mark.parametrize(("servers", "faults"), [(1, ALONE), (4, REPLICATED)], ids=["1", "4"])
def test_failed_file_operations_lose_nothing_and_need_no_help(
    servers: int, faults: list[str]
) -> None:
    lab = [sys.executable, str(ROOT / "deploy/lab/files"), f"--servers={servers}", *faults]
    done = subprocess.run(lab, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    unsaid = [line for line in done.stdout.splitlines() if " 0 warnings" in line]
    assert [line for line in unsaid if line.split()[1] not in ("death", "power")] == []
