"""The examples run as they are printed."""

from __future__ import annotations

import importlib
import os
import re
import runpy
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import BRIEF, LAUNCH, ROOT

import tensorhold.torch
from tensorhold._server import free_port

pytestmark = pytest.mark.long

HERE = Path(__file__).resolve().parents[1]
TEXTBOOK = HERE / "examples" / "textbook.py"


@pytest.fixture
def address(server, client):
    """The server's, and no model on it that an example creates."""
    yield server.address
    theirs = ("net", "digits", "digits-q8", "customers", "two-workers")
    for entry in client.list_models():
        if entry.name in theirs or entry.name.startswith("lm"):
            client.delete_model(entry.name)


def learned(printed: str) -> None:
    sizes = re.findall(r"digits(-q8)?: ([\d,]+) bytes, (0\.\d+)", printed)
    assert [one[0] for one in sizes] == ["", "-q8"]
    assert int(sizes[1][1].replace(",", "")) < 0.3 * int(sizes[0][1].replace(",", ""))
    assert all(float(one[2]) > 0.8 for one in sizes)


def test_the_textbooks_loop_learns_digits(address, quick_start, capfd, monkeypatch):
    """As a program of this process, which has imported PyTorch; and started once more."""
    for epochs in ("6", "1"):
        monkeypatch.setattr("sys.argv", [str(TEXTBOOK), address, "2", epochs])
        runpy.run_path(str(TEXTBOOK), run_name="__main__")
        learned("\n".join(capfd.readouterr().out.strip().splitlines()[-2:]))


def test_the_textbooks_loop_runs_under_torchrun(address):
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2"]
    command = [*torchrun, str(TEXTBOOK), address, "2", "6"]
    environment = {**os.environ, "PYTHONPATH": str(HERE / "src")}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stderr[-3000:]
    learned(done.stdout)


def test_four_days_of_a_recommender():
    command = [sys.executable, HERE / "examples" / "days.py", "40"]
    environment = {**BRIEF, **os.environ, "PYTHONPATH": str(HERE / "src")}
    environment["TENSORHOLD_DISK_RESERVE"] = "1MiB"
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stderr[-3000:]
    served = re.findall(r"serving (day-\d)", done.stdout)
    assert served == ["day-1", "day-2", "day-3", "day-2", "day-4"]
    losses = [float(one) for one in re.findall(r"clicks: loss (\d+\.\d+)", done.stdout)]
    assert max(losses[0], losses[1], losses[3]) < 0.69 < losses[2]
    assert "day 2, experiment" in done.stdout
    assert int(re.findall(r"after eviction (\d+)", done.stdout)[0]) <= 2000
    assert re.search(r"served \d{2,} requests, 0 of them from two versions", done.stdout)


def test_launched_processes_import_what_they_run(capfd):
    tensorhold.torch.launch(print, 1, "is launched")
    assert capfd.readouterr().out == "0 1 is launched\n"


def test_a_rank_that_torchrun_has_not_set_is_told(capsys, monkeypatch):
    monkeypatch.setenv("RANK", "0")
    with pytest.raises(tensorhold.InvalidError, match="WORLD_SIZE is not"):
        tensorhold.torch.launch(print, 4)
    monkeypatch.setenv("WORLD_SIZE", "1")
    with pytest.warns(UserWarning, match="4 that were asked for are not started"):
        tensorhold.torch.launch(print, 4)
    assert capsys.readouterr().out == "0 1\n"


def test_the_readmes_workers_print_what_it_says_and_go_on(address):
    readme = HERE.parents[1] / "README.md"
    command = [sys.executable, HERE / "examples" / "workers.py", address]
    environment = {**os.environ, "PYTHONPATH": str(HERE / "src")}
    printed = [
        subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120).stdout
        for _ in range(2)
    ]
    assert "".join(f"    {line}\n" for line in printed[0].splitlines()) in readme.read_text()
    losses = [float(loss) for loss in re.findall(r"loss (0\.\d+)", "".join(printed))]
    assert len(losses) == 8
    assert losses == sorted(losses, reverse=True)


def test_the_readmes_commands_run_as_printed(tmp_path):
    """In their order, by a shell, in a folder that has none of the files that they name."""
    text = re.sub(r"(?ms)^```.*?^```$", "", (ROOT / "README.md").read_text()).replace("\\\n", "")
    start, install, train, *commands = re.findall(r"(?m)^    (?!step \d)(.+)", text)
    assert install == "pip install ./client/python"  # which the next test runs
    launcher = tmp_path / "tensorhold"  # that does not build
    launcher.write_text("#!/usr/bin/env bash" + LAUNCH.format(root=ROOT))
    launcher.chmod(0o755)
    (tmp_path / "client").symlink_to(ROOT / "client")
    address = f"127.0.0.1:{free_port()}"
    environment = {
        **BRIEF,
        **os.environ,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(HERE / "src"),
        "TENSORHOLD_LISTEN": address,
        "TENSORHOLD_RAFT_LISTEN": f"127.0.0.1:{free_port()}",
        "TENSORHOLD_DISK_RESERVE": "1MiB",
        "TENSORHOLD_SERVERS": address,
        "XDG_STATE_HOME": str(tmp_path),  # or the user's next start would point to this folder
    }
    shell = {"cwd": tmp_path, "env": environment, "text": True}
    with subprocess.Popen(["bash", "-c", f"exec {start}"], stdout=subprocess.PIPE, **shell) as one:
        try:
            assert one.stdout.readline().endswith(f"serves on {address}\n")
            for command in (f"{train} {address}", *commands):
                done = subprocess.run(["bash", "-c", command], capture_output=True, **shell)
                assert done.returncode == 0, f"{command}: {done.stderr}"
        finally:
            one.kill()
    assert (tmp_path / "backups").is_dir()


def test_the_readmes_installation_is_all_that_its_workers_need(address, tmp_path):
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    environment = {**os.environ, "PIP_RETRIES": "0", "PYTHONPATH": ""}
    environment["PATH"] = f"{tmp_path}/venv/bin:{os.environ['PATH']}"
    install, train = re.findall(r"(?m)^    ((?:pip|python) .+)", (ROOT / "README.md").read_text())
    for command in install, f"{train} {address}":
        done = subprocess.run(
            ["bash", "-c", command], cwd=ROOT, env=environment, capture_output=True, text=True
        )
        assert done.returncode == 0, f"{command}: {done.stderr}"
    assert done.stdout.count("loss") == 4


def test_the_readmes_programs_run_twice(address, capsys):
    programs = re.findall(r"(?ms)^```python\n(.*?)^```$", (ROOT / "README.md").read_text())
    for program in programs * 2:
        exec(program.replace("127.0.0.1:7070", address), {})
    assert capsys.readouterr().out == "[[0.9 0.9 0.9]\n [0.9 0.9 0.9]]\n" * 2


def test_the_readmes_workers_say_that_one_was_killed(address):
    """The other would wait for it."""
    command = [sys.executable, "-u", HERE / "examples" / "workers.py", address]
    environment = {**os.environ, "PYTHONPATH": str(HERE / "src")}
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as main:
        try:
            assert main.stdout.readline().startswith("step 25:")
            children = Path(f"/proc/{main.pid}/task/{main.pid}/children").read_text().split()
            os.kill(int(children[-1]), signal.SIGKILL)
            assert "run this again" in main.communicate(timeout=60)[1]
        finally:
            main.kill()


def test_the_readmes_workers_end_at_ctrl_c_with_one_line(address):
    command = [sys.executable, HERE / "examples" / "workers.py", address]
    environment = {**os.environ, "PYTHONPATH": str(HERE / "src")}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env=environment, start_new_session=True, **pipes) as main:
        try:
            assert main.stdout.readline().startswith("step 25:")
            os.killpg(main.pid, signal.SIGINT)
            (line,) = main.communicate(timeout=60)[1].splitlines()
            assert "run this again" in line
        finally:
            main.kill()


def test_nights_take_what_they_change(address, capfd, monkeypatch):
    monkeypatch.syspath_prepend(str(HERE / "examples"))
    importlib.import_module("nights").main(address)
    stored = re.search(r"480 MiB as files, (-?\d+) MiB stored", capfd.readouterr().out)
    assert int(stored[1]) <= 43  # less if what other tests have deleted is freed meanwhile


def test_the_processes_of_a_loader_look_up_features(address, capfd, monkeypatch):
    monkeypatch.syspath_prepend(str(HERE / "examples"))
    importlib.import_module("loader").main(address)
    printed = capfd.readouterr()
    assert float(printed.out.split()[0]) > 0.9
    # Where the parent is in the middle of a call, gRPC says at a fork that it skips its handlers.
    assert [line for line in printed.err.splitlines() if "fork_posix" not in line] == []


def test_the_readme_prints_the_textbooks_loop():
    code = TEXTBOOK.read_text()
    assert f"```python\n{code}```" in (HERE / "README.md").read_text()
    assert len([line for line in code.splitlines() if line.strip()]) <= 42


def test_the_readmes_example_runs(address, capsys):
    text = (HERE / "README.md").read_text()
    (example,) = re.findall(r"```python\n(# ten lines\n.*?)```", text, re.DOTALL)
    lines = [line for line in example.splitlines() if line and not line.startswith("#")]
    assert len(lines) == 10
    exec(example.replace("127.0.0.1:7070", address), {})
    assert "Model net: 2 parameters" in capsys.readouterr().out
