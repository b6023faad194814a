"""Results: a line of results.jsonl for each run, with machine and commit; what is told of them; what was before."""

import datetime
import json
import os
import statistics
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from processes import ROOT

FILE = ROOT / "bench/results.jsonl"
MEASURED = ["*/src/main/*", "*pom.xml", "client/python/src", "deploy/bin", "bench"]
MEASURED += [":!bench/results.jsonl", ":!bench/README.md", ":!bench/driver/report.py"]
Result = dict[str, object]


def median(values: Sequence[float]) -> float:
    return rounded(statistics.median(values))


def rounded(value: float) -> float:
    """Four digits that count: more are noise."""
    return float(f"{value:.4g}")


def summary(measured: Mapping[str, Sequence[float]]) -> Result:
    """The median of each figure, and beside it the least and the most where it was measured more than once."""
    line: Result = {}
    for name, values in measured.items():
        line[name] = median(values)
        if len(values) > 1:
            line[f"{name}_spread"] = [rounded(min(values)), rounded(max(values))]
    return line


def machine() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.split(":")[1].strip() for line in lines if line.startswith("model name")), "?")
    return f"{os.cpu_count()} cores, {model}"


def commit() -> str:
    """The last commit that changed what is measured, with a plus where that differs from it."""

    def git(*arguments: str) -> str:
        command = ["git", "-C", str(ROOT), *arguments, "--", *MEASURED]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    return (git("log", "-1", "--format=%h") or "?") + ("+" if git("status", "--porcelain") else "")


def append(line: Result) -> None:
    """Notes a run."""
    now = datetime.datetime.now(datetime.timezone.utc)
    noted = {**line, "date": f"{now:%F}", "time": f"{now:%R}", "commit": commit(), "machine": machine()}
    with FILE.open("a") as out:
        out.write(json.dumps(noted) + "\n")


def recorded(bench: str) -> Iterator[Result]:
    """Earlier runs of a bench, the newest first."""
    for text in reversed(FILE.read_text().splitlines()):
        line = json.loads(text)
        if line.get("bench") == bench:
            yield line


def table(line: Mapping[str, object]) -> str:
    """The figures of a run for people."""
    rows = []
    for name, value in line.items():
        if isinstance(value, int | float) and not isinstance(value, bool):
            spread = line.get(f"{name}_spread")
            between = f"   {spread[0]:g} to {spread[1]:g}" if isinstance(spread, list) else ""
            rows.append(f"  {name:44} {value:>10g}{between}")
    return "\n".join(rows)


def compared(
    line: Mapping[str, object], before: Mapping[str, object], tolerance: float = 0.25
) -> tuple[str, list[str]]:
    """Each ratio beside the recorded one; and a warning for each that is worse by more than the tolerance."""
    rows, warnings = [f"  {'ratio':24} {'now':>7} {'recorded':>9}"], []
    for name, value in line.items():
        then = before.get(name)
        if name.endswith("_ratio") and isinstance(value, float) and isinstance(then, float):
            rows.append(f"  {name.removesuffix('_ratio'):24} {value:7.2f} {then:9.2f}")
            if value < then * (1 - tolerance):
                warnings.append(
                    f"{name.removesuffix('_ratio')}: {value:.2f}, recorded {then:.2f} at {before['commit']}"
                )
    return "\n".join(rows), warnings
