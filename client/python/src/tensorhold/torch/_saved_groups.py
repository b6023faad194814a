"""The groups of a saved state, for an optimizer whose tables may have changed since."""

from __future__ import annotations

import warnings
from collections.abc import Sequence

from tensorhold.torch._groups import TABLES, UNEQUAL
from tensorhold.torch._identity import Group

_OF_KINDS = {"momentum", "betas", "lr_decay", "alpha", "rho"}
"""Options by which the groups of different optimizers are told apart."""


def aligned(saved: Sequence[Group], groups: Sequence[Group]) -> list[Group]:
    """Saved groups in the places of an optimizer's, if they only lack the empty ones."""
    dense = [one for one in groups if one["params"]]
    if len(saved) != len(dense):
        return [*map(_for_rows, saved, groups), *saved[len(groups) :]]
    tables = [name for one in groups for name in one.get(TABLES, ())]
    if tables and [one.get("lr") for one in saved] != [one.get("lr") for one in dense]:
        warnings.warn(
            f"the state changes the rates of tensors, and has no group for the rows of "
            f"{', '.join(tables)}, which keep theirs: set it if they had followed a schedule",
            stacklevel=1,
        )
    filled = iter(saved)
    return [next(filled) if one["params"] else {**one, "params": []} for one in groups]


def _for_rows(saved: Group, group: Group) -> Group:
    """A saved group for the tables that the group in its place has now."""
    if TABLES in group and saved.keys() <= {"params", "param_names"}:
        warnings.warn(
            f"the state has no options for the rows of {', '.join(group[TABLES])}, which keep "
            f"theirs, at lr={group.get('lr')}: PyTorch's set_state_dict passes them on only if "
            f"their group is the last",
            stacklevel=1,
        )
        return {**group, "params": []}
    # One that names no tables has the model's options, which are not those of unequal ones.
    if TABLES not in group or (TABLES not in saved and UNEQUAL in group):
        return dict(saved)
    if TABLES in saved and not _fits(saved, group):
        own = {**group, "params": []}
        if saved.get("initial_lr") and "lr" in own:
            own["lr"] = own.setdefault("initial_lr", own["lr"]) * saved["lr"] / saved["initial_lr"]
        warnings.warn(
            f"the state's group of rows is for other tables or optimizers than those of "
            f"{', '.join(group[TABLES])}, which keep their options, at lr={own.get('lr')}: resume "
            f"a schedule by its number of steps, not by its state",
            stacklevel=1,
        )
        return own
    # A table may have another dim, and so another `row`.
    return {**saved, **{key: group[key] for key in (TABLES, "row") if key in group}}


def _fits(saved: Group, group: Group) -> bool:
    """Whether all tables of a group can take the options of a saved one."""
    if UNEQUAL in group and (UNEQUAL not in saved or not {*group[TABLES]} <= {*saved[TABLES]}):
        return False
    return saved.keys() & _OF_KINDS == group.keys() & _OF_KINDS
