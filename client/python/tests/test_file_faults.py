"""File operations of a server that fail once: some of those of `deploy/lab/files`."""

from __future__ import annotations

import subprocess
import sys

import pytest
from conftest import ROOT

pytestmark = pytest.mark.long

FAULTS = [
    "half leader push write raft/N/current/log_inprogress_N 3",
    "error leader push sync raft/N/payloads/payload-N 1",
    "full leader flush write shards/N/staging/flush-N.sst 1",
    "death leader flush sync shards/N/db/MANIFEST-N 1",
    "error leader flush sync shards/N/db/MANIFEST-N 2",
]


def test_failed_file_operations_lose_nothing_and_need_no_help() -> None:
    lab = [sys.executable, ROOT / "deploy/lab/files", "--servers=1", *FAULTS]
    done = subprocess.run(lab, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
