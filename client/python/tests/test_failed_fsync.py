"""An fsync that fails in the kernel, which then takes its pages for written. This takes root."""

from __future__ import annotations

import concurrent.futures
import contextlib
import subprocess
from pathlib import Path

import numpy as np
import pytest
from conftest import Server, until

import tensorhold

pytestmark = pytest.mark.long


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, capture_output=True)


def test_server_starts_after_a_reboot_with_all_that_it_has_acknowledged(tmp_path: Path) -> None:
    server, image = Server("--shards=1"), tmp_path / "image"
    data, ones = server.folder / "data", {"w": np.ones(950, np.float32)}  # about a page
    with contextlib.ExitStack() as running:
        running.callback(server.stop)
        data.mkdir()
        try:
            run("mkfs.ext4", "-q", "-b", "4096", "-O", "^has_journal", image, "1G")
            run("chattr", "+i", image)  # its loop device then refuses writes
            run("chattr", "-i", image)
            run("mount", "-o", "loop", image, data)
        except (OSError, subprocess.CalledProcessError):
            pytest.skip("no disk can be mounted")
        running.callback(subprocess.run, ["umount", "-l", data], check=False)
        with (
            tensorhold.connect(server.start().address, deadline=120) as client,
            concurrent.futures.ThreadPoolExecutor() as threads,
        ):
            model = client.create_model("m", ones)
            client.push(model, ones, "add")
            run("sync", "-f", data)
            run("chattr", "+i", image)
            try:
                pushed = threads.submit(client.push, model, ones, "add")
                until(lambda: "Failed to flush" in (server.folder / "log").read_text())
            finally:
                run("chattr", "-i", image)
            pushed.result()
        server.kill()
        run("umount", data)
        run("mount", "-o", "loop", image, data)
        with tensorhold.connect(server.start().address) as client:
            assert (client.pull("m")["w"] == 3).all()
