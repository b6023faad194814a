"""What we are held against, in the same run; a peer that is not installed is left out, and said so."""

import json
import os
import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path

from processes import ROOT, Running, free_port, java, measured

MIB = 1 << 20


def there(program: str) -> bool:
    """Whether a peer is installed."""
    if shutil.which(program):
        return True
    print(f"bench: no {program}: its column is left out", file=sys.stderr)
    return False


def iperf3(work: Path, seconds: float) -> float | None:
    """GB/s of one TCP stream that is written a MiB at a time."""
    if not there("iperf3"):
        return None
    port = str(free_port())
    with Running(["iperf3", "-s", "-p", port, "--forceflush"], work / "iperf.log", "listening"):
        command = [
            "iperf3",
            "-c",
            "127.0.0.1",
            "-p",
            port,
            "-l",
            "1M",
            "-t",
            str(max(1, round(seconds))),
            "-J",
        ]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
    return float(json.loads(done.stdout)["end"]["sum_received"]["bits_per_second"]) / 8e9


def netty(work: Path, seconds: float) -> float:
    """GB/s of Netty alone, a MiB at a time."""
    port = free_port()
    with Running(java("RawStream", port), work / "netty.log", "reads"):
        return measured(java("RawStream", port, seconds))["netty_gbs"][0]


def rows_in_c(work: Path, transport: str, seconds: float) -> dict[str, float]:
    """Million rows/s of a hash map behind a socket and its one client, both plain C."""
    if not there("gcc"):
        return {}
    program, where = str(work / "rows"), str(work / "rows.sock" if transport == "uds" else free_port())
    source = str(ROOT / "bench/src/main/c/rows.c")
    subprocess.run(["gcc", "-O3", "-march=native", "-ffast-math", "-o", program, source, "-lm", "-lpthread"], check=True)
    runs = []
    for _ in range(3):  # one in a few has half the speed of the others
        (work / "rows.sock").unlink(missing_ok=True)
        with Running([program, "serve", where, "64"], work / "rows.log", "serves"):
            runs.append(measured([program, "work", where, "64", "1000000", "1000", str(seconds)]))
    return {name: statistics.median(run[name][0] for run in runs) for name in runs[0]}


def copy_and_sync(source: Path, target: Path) -> float:
    """GB/s of `cp` and an fsync of the copy."""
    began = time.monotonic()
    subprocess.run(["cp", str(source), str(target)], check=True)
    with target.open("rb") as file:
        os.fsync(file.fileno())
    seconds = time.monotonic() - began
    size = target.stat().st_size
    target.unlink()
    return size / seconds / 1e9


def append(work: Path, fsync: str, seconds: float) -> float:
    """GB/s of a plain Java program that appends a MiB at a time to a file."""
    return measured(java("PlainAppend", work / "plain", fsync, seconds))["plain_append_gbs"][0]


def redis_get_p50(work: Path, requests: int = 50_000) -> float | None:
    """Microseconds of a GET of 100 bytes, one after another."""
    if not there("redis-server"):
        return None
    port = str(free_port())
    command = [
        "redis-server",
        "--port",
        port,
        "--save",
        "",
        "--appendonly",
        "no",
        "--dir",
        str(work),
    ]
    with Running(command, work / "redis.log", "Ready to accept"):
        test = [
            "redis-benchmark",
            "-p",
            port,
            "-t",
            "set,get",
            "-d",
            "100",
            "-c",
            "1",
            "-n",
            str(requests),
            "--csv",
        ]
        rows = subprocess.run(test, capture_output=True, text=True, check=True).stdout.splitlines()
    names, get = (line.replace('"', "").split(",") for line in (rows[0], rows[-1]))
    return float(get[names.index("p50_latency_ms")]) * 1000


def redis_set_always(work: Path, requests: int) -> float | None:
    """GB/s of SETs of a MiB, 8 at once, with an append-only file and an fsync before each answer."""
    if not there("redis-server"):
        return None
    port = str(free_port())
    command = ["redis-server", "--port", port, "--save", "", "--dir", str(work), "--appendonly", "yes"]
    with Running([*command, "--appendfsync", "always"], work / "redis.log", "Ready to accept"):
        test = ["redis-benchmark", "-p", port, "-t", "set", "-d", str(MIB), "-r", "64", "-c", "8", "-n", str(requests)]
        row = subprocess.run([*test, "--csv"], capture_output=True, text=True, check=True).stdout.splitlines()[-1]
    return float(row.replace('"', "").split(",")[1]) * MIB / 1e9
