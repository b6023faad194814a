"""Which sources `./build test` checks: deploy/bin/unchecked.sh."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from conftest import ROOT

CLONE = """
set -euo pipefail
. "$0"
commit() { git add -A && git -c user.name=t -c user.email=t@localhost commit -qm change; }
passed() { tensorhold_sources >../passed; }
git init -qb main origin && cd origin
mkdir -p client/python && touch pom.xml A.java B.java README.md client/python/a.py && commit
git clone -q . ../clone && cd ../clone
"""
ASK = "; tensorhold_sources >../sources; tensorhold_unchecked ../sources ../passed"


@pytest.mark.parametrize(
    ("change", "unchecked"),
    [
        ("echo 1 >README.md", []),
        ("echo 1 >A.java", ["A.java"]),
        ("echo 1 >A.java; commit", ["A.java"]),
        ("mv A.java 'Ä b.java'", ["Ä b.java"]),
        ("echo 1 >client/python/a.py", ["client/python/a.py"]),
        ("echo 1 >A.java; passed; echo 1 >B.java", ["B.java"]),
        ("echo 1 >A.java; passed; echo 2 >A.java", ["A.java"]),
        ("echo 1 >pom.xml", ["all"]),
        ("git remote remove origin", ["all"]),
        ("git remote remove origin; passed", []),
        ("passed; rm -rf .git", ["all"]),
    ],
)
def test_sources_are_checked_until_they_pass(
    tmp_path: Path, change: str, unchecked: list[str]
) -> None:
    command = ["bash", "-c", CLONE + change + ASK, str(ROOT / "deploy/bin/unchecked.sh")]
    assert subprocess.check_output(command, cwd=tmp_path, text=True).splitlines() == unchecked
