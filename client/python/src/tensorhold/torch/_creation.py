"""What a model of a module is created with: optimizers of its parameters, as PyTorch has them."""

from __future__ import annotations

import warnings
from collections.abc import Container, Iterable, Iterator, Mapping, MutableMapping
from typing import Any

import torch

from tensorhold._existing import (
    quorum_traits,
    require_traits,
    timing,
    warn_of_hyper,
    warn_of_optimizer,
    warn_of_options,
    warn_of_tables,
)
from tensorhold.client import Client
from tensorhold.errors import error
from tensorhold.model import Model, Optimizer, Quorum
from tensorhold.tables import TableSpec

KINDS = {
    torch.optim.SGD: "sgd", torch.optim.Adam: "adam", torch.optim.AdamW: "adamw",
    torch.optim.Adagrad: "adagrad", torch.optim.RMSprop: "rmsprop",
    torch.optim.Adadelta: "adadelta",
}  # fmt: skip
_NAMES = {"initial_accumulator_value": "initial_accumulator"}
"""The servers' names of options where they differ."""
LOCAL = ("params", "param_names", "foreach", "fused", "capturable", "differentiable")
"""Options that say nothing of the result of a step."""


def parameters_of(
    module: torch.nn.Module, remove_duplicate: bool = True
) -> Iterator[tuple[str, torch.nn.Parameter]]:
    """A module's parameters by the names of its state dict, which are those of its model.

    The wrappers of activation checkpointing show in `named_parameters()` alone.
    """
    try:
        pairs = module.named_parameters(remove_duplicate=remove_duplicate)
    except TypeError:  # an override for PyTorch 1
        pairs = torch.nn.Module.named_parameters(module, remove_duplicate=remove_duplicate)
    for name, one in pairs:
        yield name.replace("_checkpoint_wrapped_module.", ""), one


def params_of(group: Mapping[str, Any]) -> Any:
    """The "params" of a group. A generator there becomes a list, as torch.optim makes it one.

    Otherwise whoever is given the group next would find it empty.
    """
    if isinstance(group["params"], Iterator) and isinstance(group, MutableMapping):
        group["params"] = list(group["params"])
    return group["params"]


def _hyper(options: Mapping[str, Any], kind: str) -> dict[str, float]:
    """The options of a parameter group as hyper-parameters of the servers."""
    hyper: dict[str, float] = {}
    for name, value in options.items():
        decoupled = (name, kind) == ("decoupled_weight_decay", "adamw")
        if decoupled and not value and options.get("weight_decay"):
            warnings.warn(
                "a group has decoupled_weight_decay=False, and the model steps with adamw, whose "
                "decay is decoupled in all groups",
                stacklevel=1,
            )
        if name in (*LOCAL, "name") or value is None or decoupled:
            continue
        if name == "betas":
            hyper["beta1"], hyper["beta2"] = map(float, value)
        elif name in ("maximize", "decoupled_weight_decay"):
            if value:
                raise error("OPTIMIZER_INVALID", f"{name}: value={value} allowed=False")
        else:
            hyper[_NAMES.get(name, name)] = _number(name, value)
    drop_idle_nesterov(hyper)
    return hyper


def _number(option: str, value: Any) -> float:
    try:
        return float(value)
    except (TypeError, ValueError):
        raise error(
            "OPTIMIZER_INVALID",
            f"{option} of a group: value={value!r} allowed=a number; keys of the program's own "
            f"come only with an optimizer of torch.optim",
        ) from None


def drop_idle_nesterov(hyper: dict[str, float]) -> None:
    """Turns `nesterov` off without a momentum: torch.optim ignores it, and servers refuse it."""
    if hyper.get("nesterov") and hyper.get("momentum") == 0:
        hyper["nesterov"] = 0.0


def _warn_of_differences(optimizer: torch.optim.Optimizer) -> None:
    """Warns of what would make a RemoteOptimizer's steps differ from this optimizer's."""
    if any(one.get("l1") for one in optimizer.param_groups):
        warnings.warn(
            'a parameter group has the key "l1", which torch.optim ignores and a RemoteOptimizer '
            "applies as an L1 penalty: rename the key if it is the program's own",
            stacklevel=4,
        )
    initial = "initial_accumulator_value"
    if initial in optimizer.defaults and any(
        one.get(initial) != optimizer.defaults[initial] for one in optimizer.param_groups
    ):
        warnings.warn(
            f"a parameter group has its own {initial}, which torch.optim ignores and the store "
            f"begins with whenever a tensor has no state: remove it from the group",
            stacklevel=4,
        )
    if optimizer._optimizer_step_pre_hooks or optimizer._optimizer_step_post_hooks:
        warnings.warn(
            "the optimizer's step hooks are not stored: register them with the RemoteOptimizer",
            stacklevel=4,
        )


def optimizers(
    module: torch.nn.Module,
    optimizer: Optimizer | str | torch.optim.Optimizer | None,
    groups: Iterable[Mapping[str, Any]],
) -> tuple[Optimizer | None, dict[str, Optimizer]]:
    """The optimizer of a model, and those of parameters that have other options."""
    if isinstance(optimizer, torch.optim.Optimizer):
        kind = KINDS.get(type(optimizer))
        if kind is None:
            allowed = ", ".join(one.__name__ for one in KINDS)
            raise error(
                "OPTIMIZER_INVALID",
                f"optimizer: value={type(optimizer).__name__} of PyTorch allowed={allowed}; "
                f"tensorhold.Optimizer has more",
            )
        every = optimizer.param_groups
        decaying = [one for one in every if one.get("weight_decay")] or every
        decoupled = (one.get("decoupled_weight_decay") for one in decaying)
        if kind == "adam" and all(decoupled):
            kind = "adamw"
        _warn_of_differences(optimizer)
        # What others write to its groups, such as schedules, is theirs.
        own_options = {"params", *optimizer.defaults}
        kept = [
            {key: value for key, value in group.items() if key in own_options}
            for group in optimizer.param_groups
        ]
        # Parameters that it gets later begin with its defaults, not with those of its first group.
        listed = {id(one) for group in kept for one in group["params"]}
        others = [
            one
            for one in torch.nn.Module.parameters(module)
            if one.requires_grad and id(one) not in listed
        ]
        later = [{**optimizer.defaults, "params": others}] if others else []
        groups = [*kept, *later, *groups]
        whole = Optimizer(kind, _hyper(kept[0], kind))
    elif optimizer is None:
        whole = None
    elif isinstance(optimizer, type):
        raise error(
            "OPTIMIZER_INVALID",
            f"optimizer: value=the class {optimizer.__name__} allowed=an object of it, or a name",
        )
    else:
        whole = Optimizer(optimizer) if isinstance(optimizer, str) else optimizer
    tensors = dict(parameters_of(module, remove_duplicate=False))
    names = {id(one): name for name, one in tensors.items()}
    names |= {id(one): name for name, one in parameters_of(module)}  # the first of tied ones
    own: dict[str, Optimizer] = {}
    asked: list[list[str]] = []
    for group in groups:
        asked.append([])
        if whole is None:
            raise error("OPTIMIZER_INVALID", "groups need an optimizer, of which they differ")
        hyper = _hyper(group, whole.kind)
        if hyper.get("momentum") == 0 and whole.hyper.get("nesterov"):
            hyper["nesterov"] = 0.0
        params = params_of(group)
        for given in [params] if isinstance(params, (str, torch.Tensor)) else params:
            one: Any = given[1] if isinstance(given, tuple) else given
            one = tensors.get(one, one) if isinstance(one, str) else one
            name = one if isinstance(one, str) else names.get(id(one), "")
            if name not in names.values():
                what = name or f"a tensor {list(one.shape)}"
                raise error("PARAMETER_UNKNOWN", f"groups: {what} is no parameter of the module")
            asked[-1].append(name)
            earlier = own[name].hyper if name in own else {}
            own[name] = Optimizer(whole.kind, {**earlier, **hyper})
    common = whole.hyper if whole is not None else {}
    if not isinstance(optimizer, torch.optim.Optimizer):
        _warn_of_other_order(
            module, asked, {key: {**common, **one.hyper} for key, one in own.items()}
        )
    return whole, {
        name: one
        for name, one in own.items()
        if any(common.get(key) != value for key, value in one.hyper.items())
    }


def _warn_of_other_order(
    module: torch.nn.Module, groups: list[list[str]], options: Mapping[str, Mapping[str, float]]
) -> None:
    """Warns of groups that could be a whole optimizer's, and that a module does not get back."""
    trained = dict.fromkeys(name for name, one in parameters_of(module) if one.requires_grad)
    if not groups or not trained.keys() <= options.keys():
        return
    rebuilt: dict[object, list[str]] = {}
    for name in trained:
        rebuilt.setdefault(frozenset(options[name].items()), []).append(name)
    if [*rebuilt.values()] != [[name for name in one if name in trained] for one in groups]:
        warnings.warn(
            "groups= only sets options: RemoteOptimizer(module, worker) will have other groups, in "
            "the module's order. For schedules and states, which count by position, give it these "
            "groups too, or create the model with an optimizer of torch.optim",
            stacklevel=4,
        )


def warn_of_former_groups(model: Model, module: torch.nn.Module, own: Container[str]) -> None:
    """Warns of options that a model has for some tensors alone, and that are asked for no more."""
    told = set()
    for key, tensor in parameters_of(module):
        if tensor.requires_grad and key in model and key not in own:
            has = model[key].hyper
            common = {option: one for option, one in model.hyper.items() if option in has}
            if model[key].optimizer == model.spec.optimizer.kind and str(has) not in told:
                told.add(str(has))
                warn_of_hyper(model.name, key, common, has)


def existing(
    client: Client,
    name: str,
    state: Mapping[str, torch.Tensor],
    tables: Mapping[str, TableSpec],
    optimizer: Optimizer | None,
    own: Mapping[str, Optimizer],
    options: Mapping[str, Any],
) -> Model:
    """The model that is there already, once it is whole.

    Args:
        own: optimizers of parameters that have other options.

    Raises:
        ExistsError: MODEL_EXISTS, it is another one.
    """
    model = client.wait_for_model(name)
    has: dict[str, Any] = {key: model[key].shape for key in [*model, *model.aliases]}
    wanted: dict[str, Any] = {key: tuple(one.shape) for key, one in state.items()}
    has |= {key: f"rows of {one.dim}" for key, one in model.tables.items() if key in tables}
    wanted |= {key: f"rows of {one.dim}" for key, one in tables.items()}
    for key, value in (
        ("consistency", model.consistency),
        ("workers", model.spec.workers),
        ("optimizer", model.spec.optimizer.kind),
    ):
        asked = (optimizer.kind if optimizer else "") if key == "optimizer" else options.get(key)
        has[f"its {key}"], wanted[f"its {key}"] = value, value if asked is None else asked
    rounds = model.spec.quorum
    if (quorum := options.get("quorum")) is not None:
        rounds = (quorum if isinstance(quorum, Quorum) else Quorum(quorum)).to_proto()
        wanted |= {"its consistency": "quorum", **quorum_traits(rounds)}
        has |= quorum_traits(model.spec.quorum)
    require_traits(name, wanted, has)
    warn_of_tables([one.to_proto(key) for key, one in tables.items()], model.spec)
    for key in (key for key, one in tables.items() if one.texts):
        warn_of_hyper(name, key, {"texts": True}, {"texts": model.table(key).texts is not None})
    warn_of_hyper(name, "", timing(rounds), timing(model.spec.quorum))
    if optimizer:
        warn_of_optimizer(optimizer.to_proto(), model.spec)
    warn_of_options(options, model.spec)
    kept = {"": optimizer, **own} if optimizer else {}
    for key, asked in kept.items():
        hyper = dict(model.spec.optimizer.hyper) if key == "" else model[key].hyper
        warn_of_hyper(name, key, asked.hyper, hyper)
    return model
