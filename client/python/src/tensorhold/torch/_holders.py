"""What the trainers of this process must do and know when a state dict is pulled or pushed.

Each holds what the store had last of some tensors, and sends what differs from that.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable, Iterable, Mapping, MutableMapping, Sequence
from typing import Protocol, runtime_checkable

import torch
from torch.utils.weak import WeakIdKeyDictionary

from tensorhold._cluster import Cluster
from tensorhold._trainers import REPLACEABLE, send_unsent, warn_of_unsent
from tensorhold.client import Client
from tensorhold.model import Model
from tensorhold.worker import Worker

Filled = Callable[[torch.Tensor], bool]
"""Whether a tensor has just got the store's values."""


class Holder(Protocol):
    def pulled(self, filled: Filled, through: Model) -> None:
        """Takes the values of some tensors for the store's, and not for work of the program."""

    def pushed(self, values: Mapping[str, torch.Tensor]) -> None:
        """Learns of values, by their names in the model, that a push has assigned there."""


@runtime_checkable
class Viewer(Protocol):
    """A holder that knows all tensors of its worker."""

    viewed: set[str]
    """Names of those that were given a version since its last step, and since it sent changes."""

    def held(self) -> Mapping[str, torch.Tensor]:
        """The tensors by their names in the model."""

    def is_sender(self) -> bool:
        """Whether it sends its worker's changes: that is open, and has no later one."""


_LOCKS: dict[int, threading.Lock] = {}
"""By process: one of a parent may be held for ever in its fork."""
_HOLDERS: weakref.WeakKeyDictionary[Holder, tuple[int, str, int]] = weakref.WeakKeyDictionary()
"""With the model of each."""
ORIGINALS: MutableMapping[torch.Tensor, object] = WeakIdKeyDictionary()
"""What each copy in a module's state dict stands for: a tensor, or a layer's id and a key."""


def _key(cluster: Cluster, model: Model) -> tuple[int, str, int]:
    return os.getpid(), cluster.map.latest.cluster_id, model.id


def _lock() -> threading.Lock:
    return _LOCKS.setdefault(os.getpid(), threading.Lock())


def add_holder(worker: Worker, holder: Holder) -> None:
    """Has a holder told of pulls of the worker's model, as long as it lives."""
    with _lock():
        _HOLDERS[holder] = _key(worker.core.cluster, worker.model)


def holders_of_process() -> list[Holder]:
    """Those of all models, without the ones that a fork has inherited."""
    with _lock():
        return [holder for holder, of in _HOLDERS.items() if of[0] == os.getpid()]


def holders_of_model(cluster: Cluster, model: Model) -> list[Holder]:
    key = _key(cluster, model)
    with _lock():
        return [holder for holder, of in _HOLDERS.items() if of == key]


def _viewers(cluster: Cluster, model: Model) -> list[Viewer]:
    holders = holders_of_model(cluster, model)
    return [one for one in holders if isinstance(one, Viewer) and one.is_sender()]


def under_own_names(
    cluster: Cluster, model: Model, filled: Sequence[tuple[str, torch.Tensor]]
) -> list[torch.Tensor]:
    """Tensors that parameters have filled, without those that trainers hold for other ones."""
    names: dict[object, set[str]] = {}
    for viewer in _viewers(cluster, model) if filled else ():
        for name, one in viewer.held().items():
            if name in model:
                names.setdefault(_identity(one), set()).add(model[name].name)
    return [one for name, one in filled if name in names.get(_identity(one), {name})]


def tell_pulled(cluster: Cluster, model: Model, tensors: Iterable[torch.Tensor]) -> None:
    """Tells of tensors that have got a model's present values.

    They are known by their memory, since a module's `state_dict()` has other objects for it.
    """
    filled = list(tensors)
    for holder in holders_of_model(cluster, model) if filled else ():
        holder.pulled(_among(filled), model)


def _identity(tensor: torch.Tensor) -> object:
    """Equal for all objects that stand for one entry of a module."""
    original = ORIGINALS.get(tensor, tensor)
    return place_of(original) if isinstance(original, torch.Tensor) else original


def _among(tensors: Sequence[torch.Tensor]) -> Filled:
    known = {key for one in tensors for key in (place_of(one), _identity(one))}
    return lambda one: place_of(one) in known or _identity(one) in known


def tell_pushed(cluster: Cluster, model: Model, values: Mapping[str, torch.Tensor]) -> None:
    for holder in holders_of_model(cluster, model):
        holder.pushed(values)


def before_pull(
    client: Client, model: Model, tensors: Sequence[torch.Tensor], *, version: bool
) -> None:
    """Sends what trainers have changed, before a model or its version is pulled into tensors.

    A version that they were given before is not sent: the program has only looked at it.
    """
    cluster, filled = client.core.cluster, _among(tensors)
    held = {
        holder: {name: one for name, one in holder.held().items() if filled(one)}
        for holder in _viewers(cluster, model)
    }
    viewed = [
        one for holder, some in held.items() for name, one in some.items() if name in holder.viewed
    ]
    if not version:
        tell_pulled(cluster, model, viewed)
        send_before_restoring(client, model)
        return
    if any(held.values()) and not viewed:
        send_before_restoring(client, model)
    for holder, some in held.items():
        holder.viewed.update(some)  # now: the pull may be interrupted


def writes(tensor: torch.Tensor) -> int:
    """How often a tensor was changed in place, as far as autograd knows."""
    return 0 if tensor.is_inference() else tensor._version


def place_of(tensor: torch.Tensor) -> object:
    """Where a tensor's elements are; equal for two objects with the same elements."""
    return tensor.device, tensor.data_ptr(), tensor.dtype, tensor.shape, tensor.stride()


def send_before_restoring(client: Client, model: Model) -> None:
    """Sends what trainers have changed, which would undo the restoring if it followed."""
    warn_of_unsent(client._loop.run(send_unsent(client.core.cluster, model.id, REPLACEABLE)), 3)
