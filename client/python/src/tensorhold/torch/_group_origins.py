"""What an optimizer's parameter groups began with, which rows of tables follow."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import torch

from tensorhold.torch._groups import TABLES, Rates, base_of_group
from tensorhold.torch._identity import Group


@dataclass(eq=False)
class _Origin:
    group: Group
    members: set[torch.Tensor]
    rate: float
    added_later: bool


class GroupOrigins:
    """Recognizes groups that come, go and change.

    A group is known by its dict, whatever its members are. One with a new dict, as after
    `load_state_dict`, is the absent group with which it has most members in common.
    """

    def __init__(self) -> None:
        self._known: list[_Origin] = []
        self._common: _Origin | None = None
        self.complete = False
        """Whether the optimizer has all the groups that it is made with."""

    def follow(self, groups: Sequence[Group]) -> list[_Origin]:
        """Notes the present groups, and returns the origin of each."""
        by_dict = {id(one.group): one for one in self._known}
        found = [by_dict.pop(id(group), None) for group in groups]
        absent, origins = list(by_dict.values()), []
        for group, known in zip(groups, found, strict=True):
            members = set(group["params"])
            origin = known or self._take(absent, group, members)
            origin.group, origin.members = group, members
            origins.append(origin)
        return origins

    def _take(self, absent: list[_Origin], group: Group, members: set[torch.Tensor]) -> _Origin:
        related = [
            one
            for one in absent
            if one.members & members
            or (one.members == members and one.group.get(TABLES) == group.get(TABLES))
        ]
        if related:
            origin = max(related, key=lambda one: len(one.members & members))
            absent.remove(origin)
        else:
            origin = _Origin(group, members, base_of_group(group), self.complete)
            self._known.append(origin)
        return origin

    def common(self, groups: Sequence[Group]) -> int | None:
        """Place of the group that began with the model's own options."""
        return next((i for i, one in enumerate(self.follow(groups)) if one is self._common), None)

    def make_common(self, groups: Sequence[Group], place: int) -> None:
        self._common = self.follow(groups)[place]

    def rates(self, groups: Sequence[Group]) -> Rates:
        """The first base rates; those of added groups only if none of the others is left."""
        dense = [one for one in self.follow(groups) if one.members]
        counted = [one for one in dense if not one.added_later] or dense
        return {one.group["params"][0]: one.rate for one in counted}
