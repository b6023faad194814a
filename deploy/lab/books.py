"""What a client has sent to a cluster and what was acknowledged, held against what the cluster has."""

import contextlib
from collections.abc import Callable

import numpy as np
import tensorhold

ROWS = np.arange(64)
ONES = {"large": np.ones(4096, np.float32), "small": np.ones(8, np.float32)}
"""A push of these is a payload beside the log; one of the rows lies inside it."""
REWRITTEN = {"w": np.ones(1 << 17, np.float32)}
"""Deleting this frees so much that the database is rewritten."""

Values = dict[str, np.ndarray]
Bounds = dict[str, tuple[float, float]]


class Books:
    """One model that lives on and gets pushes of ones, its versions, and other models that come and go."""

    def __init__(self, client: tensorhold.Client) -> None:
        self._client = client
        zeros = {name: 0 * ones for name, ones in ONES.items()}
        self._kept = client.create_model("kept", {**zeros, "rows": tensorhold.TableSpec(8)})
        self._versions = client.versions(self._kept)
        self._bounds: Bounds = dict.fromkeys([*ONES, "rows"], (0, 0))
        self._names: list[str] = []  # of models and versions that may exist
        self._held: dict[str, Bounds] = {}  # those that must, with their values
        self._deleted: list[str] = []  # those that must not
        self._number = 0

    def push(self) -> None:
        """Adds 1 to everything that is kept."""
        ones = np.ones((len(ROWS), 8), np.float32)
        self._add(list(ONES), lambda: self._client.push(self._kept, ONES, "add"))
        self._add(["rows"], lambda: self._client.push_rows(self._kept.table("rows"), ROWS, ones, "add"))

    def _add(self, names: list[str], push: Callable[[], object]) -> None:
        self._bounds |= {name: (self._bounds[name][0], self._bounds[name][1] + 1) for name in names}
        push()
        self._bounds |= {name: (self._bounds[name][0] + 1, self._bounds[name][1]) for name in names}

    def _name(self, prefix: str) -> str:
        self._number += 1
        self._names.append(f"{prefix}{self._number}")
        return self._names[-1]

    def create(self, large: bool = False) -> None:
        name, tensors = self._name("m"), REWRITTEN if large else ONES
        self._client.create_model(name, tensors)
        self._held[name] = dict.fromkeys(tensors, (1, 1))

    def seal(self) -> None:
        name = self._name("kept@v")
        self._versions.seal(name.removeprefix("kept@"))
        self._held[name] = dict(self._bounds)

    def describe(self) -> None:
        """Writes 100 KB to the log of the catalog, and leaves the catalog as it was."""
        name = self._name("m")
        self._client.create_model(name, {"w": tensorhold.Tensor([1])}, metadata={"text": "x" * 100_000})
        self._client.delete_model(name)

    def delete(self) -> None:
        """Deletes all versions and other models."""
        while self._names:
            name = self._names[-1]
            self._held.pop(name, None)
            with contextlib.suppress(tensorhold.UnknownNameError):  # if making it, or an earlier deletion, has failed
                if name.startswith("kept@"):
                    self._versions.delete(name.removeprefix("kept@"))
                else:
                    self._client.delete_model(name)
            self._deleted.append(self._names.pop())

    def _values(self, name: str) -> Values:
        if not name.startswith("kept"):
            return dict(self._client.pull(self._client.model(name)))
        version = name.partition("@")[2] or None
        rows = self._client.pull_rows(self._kept.table("rows"), ROWS, version)
        return {**self._client.pull(self._kept, version=version), "rows": rows}

    def wrong(self) -> str:
        """What is not as it was acknowledged; empty if all is."""
        try:
            for name in self._deleted:
                with contextlib.suppress(tensorhold.UnknownNameError):
                    self._values(name)
                    return f"LOST: the deletion of {name}"
            self._deleted = []
            for name, bounds in {**self._held, "kept": self._bounds}.items():
                values = self._values(name)
                for part, (least, most) in bounds.items():
                    low, high = float(values[part].min()), float(values[part].max())
                    if low != high or not least <= low <= most:
                        return f"LOST: {part} of {name} holds {low:g} to {high:g}, not one value of {least:g} to {most:g}"
                    bounds[part] = low, most  # a push in doubt that was read has to stay
        except tensorhold.TensorholdError as failure:
            return str(failure)
        return ""
