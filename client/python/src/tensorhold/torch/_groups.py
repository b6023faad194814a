"""The options of PyTorch's parameter groups, and the hyper-parameters of the servers."""

from __future__ import annotations

import functools
import json
import math
import warnings
from collections.abc import Container, Mapping, Sequence
from typing import Any

import numpy as np
import torch

from tensorhold._existing import warn_of_hyper
from tensorhold._rates import (
    LAYOUT,
    RATES,
    base_rate,
    base_rate_of_rows,
    has_inherited,
    parsed,
    stored_layout,
)
from tensorhold._successor import ADDED
from tensorhold.errors import error
from tensorhold.model import Model, Parameter
from tensorhold.tables import Table, TableSpec
from tensorhold.torch._creation import KINDS, LOCAL, drop_idle_nesterov, parameters_of
from tensorhold.torch._identity import Group, module_of
from tensorhold.torch._lookup import _Rows
from tensorhold.torch._row_gradients import logger

Rates = Mapping[torch.Tensor, float]
"""Learning rates of groups by their present first tensors."""

TABLES = "table_names"
"""Key of a group whose options are for the rows of some tables."""
UNEQUAL = "table_defaults"
"""Key of such a group whose tables have unequal options: those that it began with and was not
given. A table keeps its own value of each until the group has another, and its rate's ratio."""

_NAMES = {"initial_accumulator": "initial_accumulator_value"}
"""PyTorch's names where they differ from the servers'."""
FLAGS = ("amsgrad", "centered", "nesterov")
_DECOUPLED = "decoupled_weight_decay"
_OTHER_RULES = {"maximize": (), _DECOUPLED: ("adamw",)}
"""Options that change what a step does, and the optimizers of the servers that do it so."""
_ROUNDING = 1e-12
"""A rate that is less than this below 0 counts as 0: LinearLR can end at -1e-18."""


@functools.cache
def _defaults(kind: str) -> Group:
    """The options of torch.optim's optimizer of a kind; none if it has no such optimizer."""
    known = next((one for one, name in KINDS.items() if name == kind), None)
    return {} if known is None else known([torch.zeros(1)]).defaults


def torch_options(kind: str, hyper: Mapping[str, float]) -> Group:
    """Hyper-parameters of the servers as the options of a group of torch.optim.

    There are the same ones, so that checkpoints of either have what the other looks for.
    """
    options = {**_defaults(kind)}
    if "lr" in hyper:
        options["lr"] = hyper["lr"]  # first, as PyTorch prints them
    if "beta1" in hyper:
        options["betas"] = (hyper["beta1"], hyper["beta2"])
    for name, value in sorted(hyper.items()):
        if name not in ("lr", "beta1", "beta2") and (value or name != "l1"):
            options[_NAMES.get(name, name)] = bool(value) if name in FLAGS else value
    return options


def _own_options(kind: str, hyper: Mapping[str, float], model: Model) -> Group:
    """As `torch_options`, with an l1 of 0 where a group would otherwise get the model's."""
    l1 = {"l1": hyper["l1"]} if "l1" in hyper and model.hyper.get("l1") else {}
    return torch_options(kind, hyper) | l1


def changed(group: Group, hyper: Mapping[str, float]) -> dict[str, float]:
    """Those of `hyper` that a group has other values for, with these."""
    now = {name: group.get(_NAMES.get(name, name)) for name in hyper}
    if "betas" in group:
        now |= {key: group["betas"][i] for i, key in enumerate(("beta1", "beta2")) if key in hyper}
    values = {name: float(value) for name, value in now.items() if value is not None}
    if "lr" in values:
        values["lr"] = _rate(values["lr"])
    drop_idle_nesterov(values)
    return {name: value for name, value in values.items() if value != hyper[name]}


def _rate(value: float) -> float:
    return 0.0 if -_ROUNDING < value < 0 else value


def base_of_group(group: Group) -> float:
    """The rate that its schedule begins with. ReduceLROnPlateau notes none: the present one."""
    return float(group["initial_lr"] if "initial_lr" in group else group.get("lr", 0.0))


def schedule_of(model: Model, groups: Sequence[Group], common: int | None, first: Rates) -> float:
    """By how much the program has changed the rate that groups began with, as schedules do."""
    if common is not None and common < len(groups):
        return _factor(groups[common], base_rate(model))
    # OneCycleLR and CyclicLR replace the base rates. That of a single group is no schedule.
    changes = (
        base_of_group(one) / first[tensor]
        for one in groups
        for tensor in one["params"][:1]
        if first.get(tensor)
    )
    least = min(changes, key=lambda change: abs(change - 1), default=1.0)
    dense = [one for one in groups if TABLES not in one] or groups
    return least * next(
        (_factor(one, base_of_group(one)) for one in dense if base_of_group(one)), 1.0
    )


def warn_of_new_schedule(
    model: Model, groups: Sequence[Group], common: int | None, first: Rates
) -> None:
    """Warns if the rate of rows leaps because they follow the last group from now on."""
    named = {name for one in groups for name in one.get(TABLES, ())}
    tables = [name for name, one in model.tables.items() if "lr" in one.hyper and name not in named]
    before = schedule_of(model, groups[:-1], common, first)
    if tables and not math.isclose(before, schedule_of(model, groups, len(groups) - 1, first)):
        warnings.warn(
            f"rows of {', '.join(tables)} leave their schedule and follow the added group, which "
            f"is the first with the model's options: give them a group of their own",
            stacklevel=3,
        )


def warn_of_second_warm_up(model: Model, groups: Sequence[Group]) -> None:
    """Warns if a schedule has begun with the factor that the model's rate has already."""
    stored, base = model.hyper.get("lr", 0.0), base_rate(model)
    rates = (float(one["lr"]) for one in groups if one.get("initial_lr") == base)
    if 0 < stored < base and any(math.isclose(rate, stored * stored / base) for rate in rates):
        warnings.warn(
            f'"{model.name}" was created at lr={stored:g} of {base:g}, and a schedule such as '
            f"LinearLR applies that factor again: create the model before any scheduler is made",
            stacklevel=1,
        )


def _factor(group: Group, begin: float) -> float:
    return float(group["lr"]) / begin if begin and "lr" in group else 1.0


def require_same_decay(model: Model, saved: Sequence[Group]) -> None:
    """Refuses the groups of a state of AdamW for a model that can't decay as they do.

    torch.optim.Adam becomes AdamW by such a load. A model keeps its kind of optimizer.
    """
    kind = model.spec.optimizer.kind
    for place, group in enumerate(saved):
        if kind != "adamw" and group.get(_DECOUPLED) and group.get("weight_decay"):
            raise error(
                "OPTIMIZER_INVALID",
                f"{_DECOUPLED} of the state's group {place}: value=True allowed=False. It is a "
                f'state of AdamW, and model "{model.name}" steps with {kind}: create the model '
                f"with adamw, or set that option to False in the state for an L2 penalty instead. "
                f"Nothing was loaded",
            )


def step_hyper(
    model: Model,
    groups: Sequence[Group],
    names: Mapping[torch.Tensor, str],
    common: int | None,
    first: Rates,
    of_rows: Mapping[str, Group],
) -> dict[str, dict[str, float]]:
    """What the groups of a step have otherwise than the model, as `Worker.begin` takes it.

    A table that a group names has that group's options. What follows is about the others.

    Args:
        names: of the trained tensors in the model.
        common: place of the group that began with the model's own options: tables that share the
            model's optimizer follow it, and those with one of their own its schedule. None: there
            is none, and all tables follow the schedule of the first group, and the change of
            their base rates that all groups have in common.
        first: the base rates that the optimizer began with.
        of_rows: the groups that name tables, by table; also those of other optimizers.
    """
    all_parameters: list[Parameter | Table] = [*model.values(), *model.tables.values()]
    found: dict[str, dict[str, float]] = {
        one.name: {} for one in all_parameters if one.optimizer and one.hyper is not model.hyper
    }
    for group in groups:
        for option, kinds in _OTHER_RULES.items():
            idle = option == _DECOUPLED and not group.get("weight_decay")
            if group.get(option) and not idle and model.spec.optimizer.kind not in kinds:
                raise error("OPTIMIZER_INVALID", f"{option}: value={group[option]} allowed=False")
        coupled = group.get("weight_decay") and not group.get(_DECOUPLED, True)
        if coupled and model.spec.optimizer.kind == "adamw":
            warnings.warn(
                f'a group has decoupled_weight_decay=False, and model "{model.name}" steps with '
                f"adamw, whose decay is decoupled: create the model with adam",
                stacklevel=1,
            )
        shared = changed(group, model.hyper)
        for tensor in group["params"]:
            if (name := names.get(tensor)) is not None:
                own = model[name].hyper
                found[name] = shared if own is model.hyper else changed(group, own)
    followed = () if common is None else groups[common : common + 1]
    rest = next((changed(one, model.hyper) for one in followed), {})
    schedule = schedule_of(model, groups, common, first)
    if not followed and "lr" in model.hyper:
        rest = changed({"lr": base_rate(model) * schedule}, model.hyper)
    for table in model.tables.values():
        if table.name in found and "lr" in table.hyper:
            found[table.name] = changed({"lr": base_rate_of_rows(table) * schedule}, table.hyper)
    for name, group in of_rows.items():
        if model.table(name).optimizer:
            found[name] = _changed_for_rows(group, model.table(name))
    return {name: values for name, values in found.items() if values != rest} | {"": rest}


def note_shared(group: Group) -> None:
    """Makes the options that a group of unequal tables has changed those of all, for good.

    The rate is one of them if a schedule has brought its own, as OneCycleLR and CyclicLR do. A
    CyclicLR that cycles no momentum leaves no trace in the group, and counts as a change by hand.
    """
    if begun := group.get(UNEQUAL):
        shared = changed(group, begun).keys() - {"lr"}
        if "max_lr" in group or "max_momentum" in group:
            shared.add("lr")
        group[UNEQUAL] = {key: one for key, one in begun.items() if key not in shared}


def _changed_for_rows(group: Group, table: Table) -> dict[str, float]:
    """As `changed`, of a table that the group names."""
    begun, hyper = group.get(UNEQUAL, {}), _group_hyper(table, len(group[TABLES]))
    other = {key: one for key, one in changed(group, hyper).items() if key not in begun}
    if begun.get("lr") and "lr" in hyper:
        other["lr"] = base_of_rows(table) * (_rate(float(group["lr"])) / begun["lr"])
    if "max_momentum" in group:  # it is cycled under the name that the model's optimizer has
        cycled = group["betas"][0] if "beta1" in table.model.hyper else group.get("momentum")
        if cycled is not None:
            other |= {key: float(cycled) for key in ("beta1", "momentum") if hyper.get(key)}
    drop_idle_nesterov(whole := {**hyper, **other})
    return {key: one for key, one in whole.items() if one != hyper[key]}


def base_of_rows(table: Table) -> float:
    """The rate that a schedule of a table begins with; 0 if it has none."""
    if "lr" not in table.hyper:
        return 0.0
    return base_rate(table.model) if table.hyper is table.model.hyper else base_rate_of_rows(table)


def _group_hyper(table: Table, tables: int) -> Mapping[str, float]:
    """The options that a table takes from a group of so many: `row` follows each table's dim."""
    return {key: one for key, one in table.hyper.items() if key != "row" or tables == 1}


def unused_options(
    model: Model,
    group: Group,
    step: Mapping[str, Mapping[str, float]],
    named: Container[str],
    given_rate: bool,
) -> list[str]:
    """Options of an empty group that may be meant for rows, and that a step gives to none.

    A list or filter of an embedding's `parameters()` doesn't tell whose they are.

    Args:
        step: the result of `step_hyper`.
        named: tables that have a group.
        given_rate: whether the program has given it a rate, be it the model's.
    """
    if group["params"] or TABLES in group:
        return []

    def differing(hyper: Mapping[str, float]) -> set[str]:
        other = changed(group, hyper)
        return {key for key, value in other.items() if not math.isclose(value, hyper[key])}

    own = differing({**model.hyper, **step[""]})
    if given_rate or "lr" not in model.hyper:
        own.add("lr")
    lacking = (
        sorted(own & differing({**table.hyper, **step.get(name, step[""])}))
        for name, table in model.tables.items()
        if table.optimizer and name not in named
    )
    return min(lacking, key=len, default=[])


def split(group: Group, members: Sequence[tuple[str, torch.Tensor]], model: Model) -> list[Group]:
    """A group with the options that the model has for its members, or several, if it has several.

    Several are in the order of the optimizer that the model was created with, if it was: a state
    of that one is loaded by the places of tensors in it. Those that the model doesn't train have a
    place there, too.

    Args:
        members: names in the model, "" of those that have none, and tensors.
    """
    if not members:
        return [{**group, "params": []}]  # states and schedules count the groups
    kind, created = model.spec.optimizer.kind, stored_layout(model) or ()
    places = _places(model.metadata.get(LAYOUT, "null"))
    added = parsed(model.metadata.get(ADDED, "[]"))

    def begun(name: str) -> Group:
        """A schedule that had begun has changed the rate, a warm-up to 0: a new one needs this."""
        if "lr" in group or not created:
            return {}
        inherits = name in added and (
            model[name].hyper is model.hyper or has_inherited(model, name)
        )
        if inherits and "initial_lr" in created[0]:
            return {"initial_lr": base_rate(model, model[name])}
        if name in places and "initial_lr" in created[place := places[name][0]]:
            return {"initial_lr": base_rate(model, model[name], place)}
        return {}

    def idle(name: str) -> Group:
        """Servers have no `nesterov` without a momentum; torch.optim keeps it for a later one."""
        had = name in places and created[places[name][0]].get("nesterov")
        return {"nesterov": True} if had and not model[name].hyper.get("momentum") else {}

    own = {
        name: _own_options(kind, model[name].hyper, model) | begun(name) | idle(name)
        for name, _ in members
        if name in model and model[name]._trainable
    }
    first = next(iter(own.values()), {})
    of_stored: dict[int, Group] = {}  # the options of each stored group's first trained member
    for name in sorted(filter(places.__contains__, own), key=places.__getitem__):
        of_stored.setdefault(places[name][0], own[name])
    beside = {name: of_stored.get(places[name][0], first) for name, _ in members if name in places}

    def grouped(members: Sequence[tuple[str, torch.Tensor]]) -> list[Group]:
        groups: dict[str, Group] = {}
        for name, tensor in members:
            whole = {**own.get(name, beside.get(name, first)), **group}
            made = groups.setdefault(repr({**whole, "params": 0}), {**whole, "params": []})
            made["params"].append(tensor)
        return list(groups.values())

    made = grouped(members)
    if len(made) == 1:
        return made
    return grouped(sorted(members, key=lambda one: places.get(one[0], (len(created), 0))))


@functools.lru_cache(maxsize=16)
def _places(layout: str) -> Mapping[str, tuple[int, int]]:
    """For each name in a stored layout, the place of its group and its place in that."""
    return {
        name: (place, within)
        for place, group in enumerate(parsed(layout) or ())
        for within, name in enumerate(group["params"])
    }


DEFAULTS = "tensorhold.defaults"
"""Metadata beside `LAYOUT`: the optimizer's defaults that its first group, and so the model, has
otherwise."""


def layout(
    optimizer: torch.optim.Optimizer, module: torch.nn.Module, tables: Mapping[str, TableSpec]
) -> dict[str, str]:
    """Metadata that says which of a module's parameters an optimizer has, and in which groups.

    With them go the options that are not the optimizer's own, such as those of schedules. One group
    of all parameters needs none.
    """
    names = {id(one): name for name, one in parameters_of(module)}

    def kept(group: Group) -> Group:
        own = optimizer.defaults if group["params"] else ()
        values = {key: _plain(one) for key, one in group.items() if key not in (*own, "params")}
        if not any(one.requires_grad for one in group["params"]):
            values |= _plain_options(group)  # no parameter of the model has them
        elif group.get("nesterov") and not group.get("momentum"):
            values["nesterov"] = True
        return {key: one for key, one in values.items() if one is not None}

    groups = [
        kept(group) | {"params": [names[id(one)] for one in group["params"]]}
        for group in optimizer.param_groups
    ]
    whole = [{"params": [*names.values()]}]
    metadata = {} if groups == whole else {LAYOUT: json.dumps(groups)}
    if any("initial_lr" in one for one in groups):
        rates = [float(one["lr"]) for one in optimizer.param_groups]
        shared = [name for name, one in tables.items() if one.optimizer is None]
        metadata[RATES] = json.dumps({"groups": rates, "tables": shared})
    defaults, first = _plain_options(optimizer.defaults), _plain_options(optimizer.param_groups[0])
    other = {key: one for key, one in defaults.items() if first.get(key, one) != one}
    return metadata | ({DEFAULTS: json.dumps(other)} if other else {})


def _plain_options(group: Group) -> Group:
    """The options that decide the result of a step, as JSON can have them."""
    return {
        key: [*map(_plain, one)] if key == "betas" else _plain(one)
        for key, one in group.items()
        if key not in LOCAL
    }


def defaults_of(model: Model) -> Group:
    """`defaults` of the optimizer that the model was created with, or else the model's options."""
    other = json.loads(model.metadata.get(DEFAULTS, "{}"))
    return torch_options(model.spec.optimizer.kind, model.hyper) | _from_plain(other)


def _from_plain(options: Group) -> Group:
    return {key: tuple(one) if key == "betas" else one for key, one in options.items()}


def warn_of_layout(model: Model, asked: Mapping[str, str]) -> None:
    """Warns if a model that exists has other groups than those of a `layout`."""
    both = parsed(asked.get(LAYOUT, "null")), stored_layout(model)
    wanted, has = ([one["params"] for one in groups or ()] for groups in both)
    if wanted != has:
        warnings.warn(
            f'model "{model.name}" exists, and was created with an optimizer of other parameters '
            f"or groups. RemoteOptimizer(module, worker) trains those: give it the groups instead",
            stacklevel=3,
        )
        return
    for place, (new, old) in enumerate(zip(both[0] or (), both[1] or (), strict=True)):
        warn_of_hyper(model.name, f"group {place}", {k: new[k] for k in new if k in old}, old)


def _plain(option: object) -> object:
    """An option of a group as JSON can have it; None if it can't."""
    if isinstance(option, torch.Tensor) and option.numel() == 1:
        return option.item()
    if isinstance(option, np.generic):
        option = option.item()
    return option if isinstance(option, (str, int, float)) else None


def trained_of(module: torch.nn.Module, model: Model) -> list[torch.nn.Parameter]:
    """The parameters of a module that is given whole; all, if the model's groups choose."""
    listed, every = [*module.parameters()], [*torch.nn.Module.parameters(module)]
    grouped = {name for group in stored_layout(model) or () for name in group["params"]}
    if grouped and grouped <= dict(parameters_of(module)).keys():
        return every
    if left_out := sum(one.requires_grad for one in set(every) - set(listed)):
        warnings.warn(
            f"the module's own parameters() leaves out {left_out} tensors, which are not trained: "
            f"give the optimizer named_parameters() for all, or parameters() to say so",
            stacklevel=3,
        )
    return listed


def laid_out(model: Model, module: torch.nn.Module, names: Mapping[str, str]) -> list[Group] | None:
    """A module's parameters in the groups that the model was created with; None: in any."""
    stored = stored_layout(model)
    if stored is None:
        return None
    known = {names.get(name, name): one for name, one in parameters_of(module)}
    if new := [name for name, one in known.items() if one.requires_grad and name not in model]:
        warnings.warn(
            f"{', '.join(new[:5])} ({len(new)} in all) are not trained, since model "
            f'"{model.name}" has no such names: add, prune or wrap layers before it is created',
            stacklevel=3,
        )
    later = [name for name in json.loads(model.metadata.get(ADDED, "[]")) if model[name].optimizer]
    stored = [_with_present_rates(model, place, one) for place, one in enumerate(stored)]
    stored = [*stored, {"params": later}] if later else stored
    members = [[known[name] for name in group["params"] if name in known] for group in stored]
    return [
        {**_from_plain(group), "params": some}
        for group, some in zip(stored, members, strict=True)
        if some or not group["params"]
    ]


def _with_present_rates(model: Model, place: int, group: Group) -> Group:
    """A stored group, without its base rate if tensors have another now: `split` gives theirs."""
    tensors = (model[name] for name in group["params"] if name in model and model[name]._trainable)
    if all(base_rate(model, one, place) == group.get("initial_lr") for one in tensors):
        return group
    return {key: one for key, one in group.items() if key != "initial_lr"}


def _begun(table: Table, group: Group) -> Group:
    """The base rate of a table that was created while a schedule was under way, as in `split`."""
    base = base_of_rows(table)
    return {"initial_lr": group.get("initial_lr", base)} if base != table.hyper["lr"] else {}


def _warn_of_lacking(table: Table, group: Group) -> None:
    """Warns of the options of torch.optim in a group that the optimizer of its table ignores."""
    known = {key for kind in KINDS.values() for key in _defaults(kind) if key not in LOCAL}
    has = torch_options("", table.hyper) | dict.fromkeys(_OTHER_RULES)
    lacking = [key for key in group if key in known - has.keys() and (key == "lr" or group[key])]
    decoupled = table.optimizer == "adamw"
    if table.optimizer.startswith("adam") and group.get(_DECOUPLED, decoupled) != decoupled:
        lacking.append(_DECOUPLED)
    if lacking and table.optimizer:
        warnings.warn(
            f"rows of {table.name} step without their group's {', '.join(lacking)}: their "
            f"optimizer is {table.optimizer}, which takes {', '.join(sorted(table.hyper))}",
            stacklevel=4,
        )


def _log_ratios(tables: Sequence[Table]) -> None:
    rates = {one.name: base_of_rows(one) for one in tables if "lr" in one.hyper}
    if len({*rates.values()}) > 1:
        logger.warning(
            "one parameter group has tables with the rates %s: it shows the highest, and the "
            "others follow in proportion, also below a floor; give each a group to set them apart",
            rates,
        )


def with_tables(group: Any, model: Model) -> Any:
    """A group of the `parameters()` of embeddings, of which they have none, as that of their rows.

    It names their tables, and has the options of these where it gives none; where they differ,
    the highest, so that setting one to 0 is a change. Other groups are unchanged.
    """
    module = module_of(group.get("params")) if isinstance(group, dict) else None
    if (
        not isinstance(module, torch.nn.Module)
        or next(torch.nn.Module.parameters(module), None) is not None
    ):
        return group
    tables = [one.table for one in torch.nn.Module.modules(module) if isinstance(one, _Rows)]
    for table in tables:
        if table.model.id != model.id and (other := changed(group, table.hyper)):
            warnings.warn(
                f"a group of the parameters() of an embedding over {table.name} is empty, and its "
                f"{other} is not for the rows: its tables must be of the worker's model",
                stacklevel=3,
            )
    own = [model.tables[one.name] for one in tables if one.model.id == model.id]
    if not own:
        return group
    # The generator stays unstarted, so the next optimizer finds its module, too.
    rows: Group = {"params": [], TABLES: [one.name for one in own]}
    own.sort(key=lambda one: ("lr" in one.hyper, base_of_rows(one)))
    options = [_group_hyper(one, len(own)) for one in own]
    shown = dict(sorted(pair for one in options for pair in one.items()))
    shown |= {"lr": options[-1]["lr"]} if "lr" in shown else {}  # of the highest base rate
    if len(own) < len(tables) or any(one != shown for one in options):
        given = changed(group, dict.fromkeys(shown, math.nan))
        rows[UNEQUAL] = {key: value for key, value in shown.items() if key not in given}
        if "lr" in rows[UNEQUAL]:
            rows[UNEQUAL]["lr"] = base_of_rows(own[-1])
            _log_ratios(own)
    if "lr" in shown and "lr" not in group:
        rows |= _begun(own[-1], group)
    for table in own:
        _warn_of_lacking(table, group)
    return _own_options("", shown, model) | group | rows
