"""Every Python snippet of README and docs runs as it is printed."""

from __future__ import annotations

import re
import textwrap
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy
import pytest
import torch

import tensorhold
import tensorhold.torch

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parents[3]
PAGES = [
    "README.md",
    "client/python/README.md",
    *sorted(f"docs/{page.name}" for page in (ROOT / "docs").glob("*.md")),
]
FENCE = re.compile(r"^```python\n(.*?)^```$", re.DOTALL | re.MULTILINE)
ELSEWHERE = (
    "import ray",
    "start_server()",
    "def train(rank, workers, servers, epochs)",
    "TlsFiles(",
)
"""Snippets that need Ray's servers, or that other tests run."""

Names = dict[str, Any]


class EnoughError(Exception):
    """Ends a snippet's endless loop from a function that it calls."""


def arrays(client: tensorhold.Client) -> Names:
    ones = numpy.ones((20, 3), "float32")
    return {"w": ones, "array": ones.copy(), "delta": ones, "rows": ones[:10]}


def rows(client: tensorhold.Client) -> Names:
    return {"gradients": numpy.ones((2, 64), "float32")}


def moving(client: tensorhold.Client) -> Names:
    net = torch.nn.Linear(8, 1)

    def train(net: torch.nn.Module, optimizer: torch.optim.Optimizer) -> None:
        optimizer.zero_grad()
        net(torch.ones(4, 8)).square().mean().backward()
        optimizer.step()

    adam = torch.optim.Adam(net.parameters())
    train(net, adam)
    return {"net": net, "adam": adam, "train": train}


def schedules(client: tensorhold.Client) -> Names:
    """The snippet needs param_groups, which torch.optim has too, and a number of steps."""
    sgd = torch.optim.SGD(torch.nn.Linear(8, 1).parameters(), lr=0.1)
    return {
        "worker": SimpleNamespace(last_step=3),
        "schedule": torch.optim.lr_scheduler.StepLR(sgd, 2),
    }


def versions(client: tensorhold.Client) -> Names:
    """All that the snippet watches for ends when its models are deleted."""
    model = client.create_model("bert", {"w": (8,), "users": tensorhold.TableSpec(4)})
    client.versions("bert").seal("epoch-2")

    def end() -> None:
        client.wait_for_model("bert-legal")
        client.delete_model("bert-legal")
        client.delete_model("bert")

    threading.Thread(target=end).start()
    return {"model": model, "keys": [3, 7]}


def following(client: tensorhold.Client) -> Names:
    net = torch.nn.Linear(8, 1)
    tensorhold.torch.create_from_module(client, "bert", net)
    client.versions("bert").seal("epoch-1")

    def evaluate(net: torch.nn.Module) -> None:
        raise EnoughError

    return {"net": net, "evaluate": evaluate}


def recommender(client: tensorhold.Client) -> Names:
    client.create_model("clicks", {"top.weight": (1, 4), "users": tensorhold.TableSpec(4)})
    client.versions("clicks").seal("monday")
    return {}


GIVEN: dict[str, Callable[[tensorhold.Client], Names]] = {
    'client.create_model("m"': arrays,
    "tensorhold.TableSpec(64": rows,
    "adam.load_state_dict(state)": moving,
    "resume_schedule(": schedules,
    "versions.watch()": versions,
    "evaluate(net)": following,
    '"clicks", "monday"': recommender,
}
"""What a snippet takes as given, by a part of its text."""


def snippets() -> Iterator[Any]:
    for page in PAGES:
        text = (ROOT / page).read_text()
        for found in FENCE.finditer(text):
            if not any(one in found[1] for one in ELSEWHERE):
                line = text.count("\n", 0, found.start()) + 2
                yield pytest.param(textwrap.dedent(found[1]), id=f"{page}:{line}")


@pytest.mark.parametrize("snippet", list(snippets()))
def test_it_runs_as_printed(server, client, snippet, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    there = {entry.name for entry in client.list_models()}
    names: Names = {"client": client, "tensorhold": tensorhold, "numpy": numpy, "torch": torch}
    names |= {name: getattr(tensorhold.torch, name) for name in tensorhold.torch.__all__}
    ends: tuple[type[Exception], ...] = ()
    for part, given in GIVEN.items():
        if part in snippet:
            names |= given(client)
            ends = (EnoughError, tensorhold.UnknownError)
    code = compile(snippet.replace("127.0.0.1:7070", server.address), "snippet", "exec")
    try:
        exec(code, names)
    except ends:
        assert "for version in" in snippet
    finally:
        for entry in client.list_models():
            if entry.name not in there:
                client.delete_model(entry.name)
