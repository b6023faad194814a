"""The arrays that a step is given: gradients, and targets for the updated values."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from tensorhold._arrays import NATIVE, Array
from tensorhold._model import Model
from tensorhold.codecs import Codec
from tensorhold.errors import error
from tensorhold.gradients import StepPlan


def codec_of_all(model: Model, targets: Mapping[str, Array]) -> Codec:
    """The codec of updated values, which an answer has in common."""
    dtypes = {array.dtype for array in targets.values()} or {np.dtype("<f4")}
    for name, array in targets.items():
        parameter = model[name]
        if len(dtypes) > 1 or array.dtype not in NATIVE or array.size != parameter.elements:
            raise error(
                "DTYPE_INVALID",
                f"updated values of {name}: value={array.dtype}{list(array.shape)} "
                f"allowed={', '.join(map(str, NATIVE))} (uint16: the bits of bf16), the same for "
                f"all, {list(parameter.shape)}",
            )
    return NATIVE[dtypes.pop()]


def receivers_of(plan: StepPlan, targets: Mapping[str, Array]) -> dict[str, Array]:
    """The arrays that updated values are received into: the targets, or contiguous copies."""
    stepped = {parameter.id for bucket in plan.buckets for parameter in bucket}
    receivers = {name: one for name, one in targets.items() if plan.model[name].id in stepped}
    for name, array in [*receivers.items()]:
        if array.flags.writeable:
            receivers[name] = array if array.flags.c_contiguous else array.copy()
        else:
            raise error(
                "SHAPE_INVALID",
                f"updated values of {name}: value=a read-only array allowed=a writable one",
            )
    return receivers


def by_own_names(model: Model, gradients: Mapping[str, Any]) -> Mapping[str, Any]:
    """The same with those that are given under aliases under the names of their tensors."""
    own: dict[str, Any] = {}
    for alias, name in model.aliases.items():
        gradient = gradients.get(alias)
        if gradient is not None:
            if name in own or gradients.get(name) is not None:
                raise error(
                    "REQUEST_INVALID",
                    f"{alias} and {name} are one tensor, which has two gradients in the step: "
                    f"give one, under any of its names",
                )
            own[name] = gradient
    return {**gradients, **own} if own else gradients
