"""Gradients of rows, from the backward pass that computes them until their step is made."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container

import numpy as np

from tensorhold._rows import Keys, Values
from tensorhold._waits import logger
from tensorhold.tables import Table

Rows = tuple[Keys, Values]


class KeptRows:
    """A worker's gradients of rows. A step does not use them up: its repetition has them again.

    `module.zero_grad()` can't reach them, so the next backward pass replaces those that a step has
    tried. Those that DiLoCo's inner steps have accepted stay until an outer step is made.
    """

    def __init__(self) -> None:
        self._new: list[tuple[str, Rows]] = []
        self._accepted: list[tuple[str, Rows]] = []
        self._tried: list[tuple[str, Rows]] = []
        self._tried_accepted: list[tuple[str, Rows]] = []
        self._step: int | None = None
        """Number of the step that has tried them. Any other step finds them gone."""
        self.accepted_only = False
        """Set during an outer step, which leaves the new ones to the next inner step."""
        self.repeating = False
        """Set while one is sent again: a shard that has it would drop any rows that are added."""

    def add(self, table: Table, rows: Rows) -> None:
        self._tried.clear()
        self._new.append((table.name, rows))

    def accept(self) -> None:
        """Makes the new ones a part of the next step, whatever is forgotten later."""
        self._accepted += self._new
        self._new.clear()

    def forget(self, table: Table | None = None) -> None:
        """Drops all but the accepted ones: those of a table, or of all."""
        for kept in self._new, self._tried:
            kept[:] = [one for one in kept if table is not None and one[0] != table.name]

    def forget_tried(self) -> None:
        """Drops those that a step has tried, but for the accepted ones."""
        self._tried.clear()

    def forget_accepted(self, *, tried: bool) -> None:
        """Drops those of inner steps that were undone; with `tried`, also of a refused step."""
        self._accepted.clear()
        if tried:
            self._tried_accepted.clear()

    def forget_assigned(self, table: str, keys: Keys, *, tried: bool) -> None:
        """The same for some rows, which were assigned since."""
        for kept in (self._accepted, self._tried_accepted) if tried else (self._accepted,):
            parts = [rows for name, rows in kept if name == table]
            if parts:
                had, values = map(np.concatenate, zip(*parts, strict=True))
                left = ~np.isin(had, keys)
                kept[:] = [one for one in kept if one[0] != table]
                kept += [(table, (had[left], values[left]))] if left.any() else []

    def give_to(self, step: int, *, again: bool = False, but: Container[str] = ()) -> None:
        """Has a step try all of them; with `again`, also those of a step with another number."""
        if self.repeating and step == self._step:
            return
        if step != self._step:
            self._tried_accepted.clear()
            if not again:
                self._tried.clear()
        self._step = step
        _move(self._accepted, self._tried_accepted, but)
        if not self.accepted_only:
            _move(self._new, self._tried, but)

    def made(self, step: int) -> None:
        """Drops those of a step that is made, so that no repetition of another has them."""
        if step == self._step:
            self._tried.clear()
            self._tried_accepted.clear()

    def refused(self, *, nonfinite: bool = False) -> None:
        """Keeps the tried ones from the step's repetition: they are what is wrong with it.

        Accepted ones can't be computed anew, and stay; with `nonfinite`, those that are finite.
        """
        self._step = None
        self._accepted[:0], self._tried_accepted = self._tried_accepted, []
        dropped: Counter[str] = Counter()
        for place, (name, (keys, values)) in enumerate(self._accepted if nonfinite else ()):
            if not (finite := np.isfinite(values).all(axis=1)).all():
                self._accepted[place] = name, (keys[finite], values[finite])
                dropped[name] += int((~finite).sum())
        for name, count in dropped.items():
            logger.warning("%d gradients of rows of %s are not finite, and dropped", count, name)

    def of_step(self, table: Table, *more: Rows) -> Rows:
        """Those of a table that the step tries, followed by others."""
        tried = self._tried_accepted + self._tried
        return _joined(table, [*(rows for name, rows in tried if name == table.name), *more])

    def pop(self, table: Table) -> Rows:
        """Removes and returns those of a table that no step has tried."""
        found = [rows for name, rows in self._accepted + self._new if name == table.name]
        for kept in self._accepted, self._new:
            kept[:] = [one for one in kept if one[0] != table.name]
        return _joined(table, found)

    def has_accepted(self) -> bool:
        """Whether inner steps have accepted some that no step has tried."""
        return bool(self._accepted)

    def untried_tables(self) -> list[str]:
        return sorted({name for name, _ in self._accepted + self._new})


def _move(kept: list[tuple[str, Rows]], to: list[tuple[str, Rows]], but: Container[str]) -> None:
    to += [one for one in kept if one[0] not in but]
    kept[:] = [one for one in kept if one[0] in but]


def _joined(table: Table, parts: list[Rows]) -> Rows:
    none = np.empty(0, np.int64), np.empty((0, table.dim), np.float32)
    keys, values = zip(none, *parts, strict=True)
    return np.concatenate(keys), np.concatenate(values)
