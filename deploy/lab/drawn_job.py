"""Training jobs drawn by a seed, and the weights that they must have. No code of the product is used.

The optimizer is sgd with a rate of 1. Every block and row has one element for each step and rank,
which only that gradient changes. So the weights show what each step was made of.
"""

import random
from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

STEPS, RANKS = 64, 4
UNIT = STEPS * RANKS
"""Elements of a row. A tensor repeats them, and its blocks are multiples of them."""
GRADIENT = 12.0
"""Any number of ranks divides it, and f16 and bf16 hold it."""
KEYS = 24
TABLE, SOMETIMES = "table", "sometimes"
"""The table, and the tensor of which ranks lack some gradients."""

Floats = NDArray[np.float32]
Flags = NDArray[np.bool_]
"""By step - 1 and rank; for weights, by unit before these."""


@dataclass(frozen=True)
class Job:
    """What a model is, and what its ranks send."""

    name: str
    consistency: str
    policy: str
    staleness: int
    steps: tuple[int, ...]
    """By rank."""
    tensors: Mapping[str, tuple[int, int]]
    """Units of each, and of its blocks."""
    has_table: bool
    clips: bool
    """By a norm that no gradient reaches: BSP steps then take two phases."""

    @classmethod
    def draw(cls, name: str, rng: random.Random) -> "Job":
        consistency = rng.choice(["bsp", "bsp", "bsp", "ssp", "asp"])
        policies = {"bsp": ["wait", "wait", "fail", "proceed"], "ssp": ["wait"], "asp": [""]}
        ranks, uneven = rng.randint(2, RANKS), rng.random() < 0.3
        tensors = {"small": (1, 1), "spread": (rng.randint(8, 40), 1), SOMETIMES: (6, 1)}
        if rng.random() < 0.25:
            tensors["large"] = (6 << 10, 1 << 10)
        return cls(
            name,
            consistency,
            rng.choice(policies[consistency]),
            rng.randint(1, 3) if consistency == "ssp" else 0,
            tuple(rng.randint(STEPS // 2, STEPS) if uneven else STEPS for _ in range(ranks)),
            tensors,
            has_table=rng.random() < 0.5,
            clips=rng.random() < 0.4,
        )

    def __str__(self) -> str:
        traits = {"large": "large" in self.tensors, "table": self.has_table, "clip": self.clips}
        kind = [self.consistency, self.policy, *(name for name, has in traits.items() if has)]
        return f"{self.name} ({'-'.join(filter(None, kind))}, steps {list(self.steps)})"

    @property
    def is_even(self) -> bool:
        return len(set(self.steps)) == 1

    @property
    def loses_steps(self) -> bool:
        """Whether a step may be made without a rank that has not finished."""
        return self.policy == "proceed"

    def gradients(self, step: int, rank: int) -> dict[str, Floats | None]:
        return {
            name: np.tile(_unit(step, rank), units) if _sends(name, 0, step, rank) else None
            for name, (units, _) in self.tensors.items()
        }

    def rows(self, step: int, rank: int) -> tuple[list[int], Floats]:
        keys = [key for key in range(KEYS) if _sends(TABLE, key, step, rank)]
        return keys, np.tile(_unit(step, rank), (len(keys), 1))

    def until(self, step: int) -> Flags:
        """The gradients of all ranks up to a step."""
        ends = np.array([*self.steps, *[0] * (RANKS - len(self.steps))])
        return np.arange(1, STEPS + 1)[:, None] <= np.minimum(ends, step)

    def wrong(self, weights: Mapping[str, Floats], least: Flags, most: Flags) -> str:
        """Why weights are not made of some gradients, and at most of others; empty if they are."""
        for name, values in weights.items():
            units = values.reshape(-1, STEPS, RANKS)
            keys = range(len(units)) if name == TABLE else [0]
            sent = np.array([_sent(name, key) for key in keys])
            has = units != 0
            checks = {
                "is missing": least & sent & ~has,
                "was never sent": has & ~(most & sent),
                "has a wrong value": has & ~self._allowed(units, is_dense=bool(sent.all())),
            }
            for what, found in checks.items():
                for unit, step, rank in np.argwhere(found)[:1]:
                    return (
                        f"step {step + 1} of rank {rank} {what} in {name}[{unit}], which has "
                        f"{units[unit, step].tolist()} of that step; {found.sum()} such elements"
                    )
        return ""

    def _allowed(self, units: Floats, is_dense: bool) -> Flags:
        """Which elements are one gradient, divided by the ranks of its step."""
        if self.consistency != "bsp":
            return units == GRADIENT
        if not self.loses_steps:
            return units * self.until(STEPS).sum(axis=1, keepdims=True) == GRADIENT
        seen = (units != 0).sum(axis=2, keepdims=True)
        if is_dense:
            return units * seen == GRADIENT
        divisors = [GRADIENT / ranks for ranks in range(1, len(self.steps) + 1)]
        alike = units == units.max(axis=2, keepdims=True)
        return np.isin(units, divisors) & alike & (units * seen <= GRADIENT)


def _unit(step: int, rank: int) -> Floats:
    unit = np.zeros((STEPS, RANKS), np.float32)
    unit[step - 1, rank] = -GRADIENT
    return unit.ravel()


def _sends(name: str, key: int, step: int, rank: int) -> bool:
    return name not in (TABLE, SOMETIMES) or (key + step * (rank + 1) + step // 7) % 3 != 0


def _sent(name: str, key: int) -> list[list[bool]]:
    return [[_sends(name, key, step + 1, rank) for rank in range(RANKS)] for step in range(STEPS)]
