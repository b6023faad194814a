"""Arrays that whole tensors, slices and updated values are pulled into."""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np

from tensorhold._arrays import Array, check_out, new_array, pull_targets, whole_targets, wire_codec
from tensorhold._cluster import Cluster
from tensorhold._layout import bounds_of
from tensorhold._loop import together
from tensorhold._model import Model, Parameter
from tensorhold._pull import BlockPull
from tensorhold._specs import codec_of
from tensorhold.errors import error


async def pull_tensors(
    cluster: Cluster,
    model: Model,
    names: Iterable[str] | None,
    codec: str | None,
    out: Mapping[str, Array],
    version: int,
) -> dict[str, Array]:
    """Pulls tensors.

    Args:
        names: of the tensors; None: all.
        codec: that they are sent in; None: the stored one.
        out: arrays to pull into, by name.
        version: id of the version to be read; 0: the model as it is now.
    """
    asked = None if codec is None else codec_of(codec)
    if isinstance(names, str) and (names in model or any(one not in model for one in names)):
        names = [names]  # otherwise its letters are names, as those of any iterable
    names = _with_tied(model, model if names is None else names, out)
    into, targets, copies = whole_targets(model, names, asked, out)
    _warn_of_unfilled(model, into, out)
    await together(
        *(
            BlockPull(cluster, model, blocks, int(sent), version=version).run()
            for (sent, _), blocks in targets.items()
        )
    )
    for array, pulled in copies:
        np.copyto(array, pulled)
    return into


async def pull_slice(
    cluster: Cluster, parameter: Parameter, index: Any, codec: str | None, out: Array | None
) -> Array:
    """Pulls a slice of a tensor.

    Args:
        codec: that it is sent in; None: the stored one, or f32 if its elements share a scale.
        out: the array to pull into.
    """
    bounds, kept = bounds_of(index, parameter.shape, parameter.name)
    shape = [stop - start for start, stop in bounds]
    if out is not None:  # before it is reshaped, which copies one that is not contiguous
        check_out(parameter, out, out.shape if out.size == math.prod(shape) else kept)
    array = new_array(parameter, shape) if out is None else out.reshape(shape)
    sent = wire_codec(parameter, None if codec is None else codec_of(codec), sliced=True)
    targets = pull_targets(parameter, bounds, sent, array)
    await BlockPull(cluster, parameter.model, targets, int(sent)).run()
    return array.reshape(kept) if out is None else out


def updated_arrays(
    model: Model, names: Iterable[str], out: Mapping[str, Array]
) -> dict[str, Array]:
    """Arrays for what a push makes of tensors: those in `out`, and new ones for the others."""
    into = {}
    for name in _with_tied(model, names, out):
        array = out.get(name)
        into[name] = new_array(model[name], model[name].shape) if array is None else array
        if into[name].dtype != np.float32 or not into[name].flags.c_contiguous:
            raise error("DTYPE_INVALID", f"out of {name} must be contiguous float32")
        if into[name].size < model[name].elements or not into[name].flags.writeable:
            access = "writable" if into[name].flags.writeable else "read-only"
            raise error(
                "SHAPE_INVALID",
                f"out of {name}: value={access} {list(into[name].shape)} "
                f"allowed=writable {list(model[name].shape)}",
            )
        if into[name].ndim > 1 and into[name].shape != model[name].shape:
            warnings.warn(
                f"out of {name} is filled as a flat array: value={list(into[name].shape)} "
                f"expected={list(model[name].shape)}",
                stacklevel=1,
            )
    _warn_of_unfilled(model, into, out)
    return into


def _with_tied(model: Model, names: Iterable[str], out: Mapping[str, Array]) -> list[str]:
    """These names, and the others that `out` has for the same tensors."""
    asked = dict.fromkeys(names)
    if model.aliases:
        ids = {model[name].id for name in asked}
        asked |= {name: None for name in out if name in model and model[name].id in ids}
    return list(asked)


def _warn_of_unfilled(model: Model, into: Mapping[str, Array], out: Mapping[str, Array]) -> None:
    """Warns if a tensor gets a new array while `out` has one under an unknown name."""
    for name in out if into.keys() - out.keys() else ():
        if name not in into and name not in model:
            warnings.warn(
                f'{name} of out is not filled: no tensor of model "{model.name}" is pulled under '
                f"that name",
                stacklevel=1,
            )
            return
