"""Pushes to CHECKPOINTED models that no checkpoint has saved yet."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping


class UnsavedPushes:
    """Acknowledged pushes of a client that only the memory of the shards' leaders holds.

    A checkpoint names the term that has to hold them, and so reports a leader that was lost after
    the last push, instead of saving without it.
    """

    def __init__(self) -> None:
        self._pushes: dict[tuple[int, int], tuple[int, int]] = {}
        """By model and shard: the first term that acknowledged any, and their number."""
        self.refusals: Counter[int] = Counter()
        """Losses that were reported, by model: workers from before have steps to repeat."""
        self._told: dict[tuple[int, int], int] = {}
        """By model and shard: the latest term of which a refused push has told the program."""
        self.joined: dict[int, dict[int, int]] = {}
        """By model and shard the term at the latest join, which has accepted earlier losses."""

    def of(self, model: int, shard: int) -> tuple[int, int]:
        """The term that has to hold them, and their number; (0, 0) if there are none."""
        return self._pushes.get((model, shard), (0, 0))

    def acknowledged(self, model: int, shard: int, term: int) -> None:
        """Adds a push that the leader of a term has acknowledged."""
        first, count = self.of(model, shard)
        self._pushes[model, shard] = (min(first or term, term), count + 1)

    def saved(self, model: int, shard: int, pushes: tuple[int, int]) -> None:
        """Removes what a checkpoint has saved, unless more was acknowledged meanwhile."""
        if self.of(model, shard) == pushes:
            self._pushes.pop((model, shard), None)

    def lost(self, model: int, shard: int, term: int) -> None:
        """Removes pushes that were lost with the leaders before a term."""
        if self.of(model, shard)[0] < term:
            self._pushes.pop((model, shard), None)

    def reported(self, model: int, shard: int, term: int) -> None:
        """The same if a push has told the program, in place of a checkpoint."""
        self.refusals[model] += 0 < self.of(model, shard)[0] < term
        self._told[model, shard] = max(term, self._told.get((model, shard), 0))
        self.lost(model, shard, term)

    def told_since(self, model: int, terms: Mapping[int, int]) -> bool:
        """Whether a push has reported the end of a leader of these terms, by shard."""
        return any(self._told.get((model, shard), 0) > term for shard, term in terms.items())
