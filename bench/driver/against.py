"""This checkout beside another one. Short turns cancel what the machine does meanwhile."""

import re
import statistics
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from processes import ROOT, Failed, free_port, java, server, workspace
from workloads import TCP_ONLY, Options

TURN_SECONDS = 0.25

# A class of the benches, and its arguments behind the server's address. With 0 repetitions it takes turns.
WORK = {
    "pull": "BlocksBench - 0 0 0 64 pull:1024",
    "push": "BlocksBench - 0 0 0 64 push:1024",
    "push-logged": "BlocksBench - 0 0 0 64 push:1024:logged",
    "asp-step": "BlocksBench - 0 0 0 16 push-pull:1024",
    "bsp-step": "BlocksBench - 0 0 0 16 bsp:1024",
    "rows-pull": "RowsBench - - 200000 0 0 0 pull-4",
    "rows-push": "RowsBench - - 200000 0 0 0 push-4",
    "rows-logged": "RowsBench - - 200000 0 0 0 push-logged-4",
    "rows-spread": "RowsBench - - 200000 0 0 0 push-logged-all-shards-4",
}


@contextmanager
def contestant(tree: Path, work: str, options: Options) -> Iterator[Callable[[], float]]:
    """A server and a client of a checkout; gives what has them take a turn, and returns their speed."""
    address = f"127.0.0.1:{free_port()}"
    main, *arguments = work.split()
    flags = [TCP_ONLY] if options.transport == "tcp" else []
    with (
        workspace() as folder,
        server(folder, address, *flags, tree=tree),
        (folder / "client.log").open("w+") as log,
        subprocess.Popen(
            java(main, address, *arguments, tree=tree),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            text=True,
        ) as client,
    ):

        def turn() -> float:
            assert client.stdin is not None
            assert client.stdout is not None
            print(TURN_SECONDS, file=client.stdin, flush=True)
            speed = client.stdout.readline()
            if not speed:
                raise Failed(f"{work} failed with {tree}:\n{(folder / 'client.log').read_text()[-4000:]}")
            return float(speed)

        yield turn


def against(options: Options, other: str = "", only: str = ".*") -> None:
    """speeds as ratios to those of another checkout, in turns: TREE [PATTERN]"""
    if not (Path(other) / "tensorhold").is_file() or not other:
        raise Failed(f'against: value="{other}" allowed=the folder of another checkout')
    if options.transport == "tls":
        raise Failed("against: --transport value=tls allowed=tcp, uds")
    trees = ROOT, Path(other).resolve()
    subprocess.run([trees[1] / "tensorhold", "--version"], check=True)  # builds if need be
    for name in (name for name in WORK if re.fullmatch(only, name)):
        with ExitStack() as running:
            ours, theirs = (running.enter_context(contestant(tree, WORK[name], options)) for tree in trees)

            def ratio() -> float:  # A B B A: neither always follows the other's background work
                first, second, third, fourth = ours(), theirs(), theirs(), ours()  # noqa: B023
                return (first + fourth) / (second + third)

            for _ in range(round(options.warmup / TURN_SECONDS / 2)):
                ratio()
            rounds = max(2, round(options.seconds * options.repetitions / TURN_SECONDS / 2))
            low, median, high = statistics.quantiles(ratio() for _ in range(rounds))
        print(f"{name:12} {median:.2f}  quartiles {low:.2f} to {high:.2f} of {rounds} rounds", flush=True)
