"""What the program sets on the ranks of BSP and SSP models that send none of it.

Rank 0 runs the same program, and stores its own edits at some other time. So the store may lack an
edit that this rank has made, or have one that it is about to make.
"""

from __future__ import annotations

import warnings
import weakref
from collections.abc import Iterable, Iterator, Mapping, Set
from contextlib import suppress
from typing import NamedTuple

import torch
from torch.nn import Parameter

from tensorhold._threads import in_io_thread
from tensorhold._waits import training_status
from tensorhold.errors import TensorholdError
from tensorhold.torch._bulk import same
from tensorhold.torch._edits import Edits, has_elements
from tensorhold.torch._holders import Filled
from tensorhold.torch._marks import Mark, Writes, checksum
from tensorhold.torch._refresh import outdated, refresh
from tensorhold.torch._structure import Origin, Structure, fits, origins_of
from tensorhold.worker import Worker

COMPARED_FROZEN = 16
"""Tensors that a rank compares with the store after its first step, while the others wait."""


_Given = tuple[torch.dtype, torch.Tensor | int]
"""A parameter's dtype, and the values that the store gave it, or their checksum."""


class Before(NamedTuple):
    """What a rank had when another optimizer was about to be made."""

    given: Mapping[str, _Given]
    taken: Set[str]
    """Names of the tensors that earlier optimizers have overwritten since the last step."""


class _GivenBuffer:
    """A buffer as the store gave it."""

    def __init__(self, name: str, tensor: torch.Tensor) -> None:
        self._memory = weakref.ref(tensor.untyped_storage())
        self._form = tensor.dtype, tensor.device
        self._mark = Mark(tensor)
        self._is_statistic = name.rpartition(".")[2] in ("running_mean", "running_var")
        """Of a norm layer, whose forward passes change it on each rank in another way."""

    def is_set(self, now: torch.Tensor) -> bool:
        """Whether the program has assigned it or written to `.data`; a conversion does neither."""
        if now.untyped_storage() is not self._memory() and (now.dtype, now.device) == self._form:
            return True
        changed = not self._is_statistic and self._mark.differs(now, exactly=True)
        return changed and not self._mark.is_only_converted(now)


class KeptEdits:
    """Tells the tensors that a later optimizer must not refresh.

    Args:
        kept: names of those that the latest optimizer has left as they were.
        overwritten: names of those that it has given other values.
    """

    def __init__(
        self,
        worker: Worker,
        structure: Structure,
        kept: Set[str],
        overwritten: Iterable[str],
        before: Before,
    ) -> None:
        self._core, self._loop, self._edits = worker.core, worker._loop, Edits.of(worker)
        self._structure = structure
        self._kept = set(kept)
        """Until a pull, a step of the tensor, or any BSP step."""
        self._taken = sorted({*overwritten, *before.taken})
        self._unconfirmed = set(self._taken)
        self._former = {
            name: (dtype, one if isinstance(one, int) else checksum(one.to(dtype)))
            for name, (dtype, one) in before.given.items()
            if name in self._unconfirmed
        }
        """Until the first step, what those had before."""
        self._origins: dict[str, Origin] = {}
        self._writes: dict[str, Writes] = {}
        self._given: dict[str, _Given] = {}
        self._buffers: dict[str, _GivenBuffer] = {}
        self._note(structure.held())

    def before_refresh(self) -> Before:
        """What its successor begins with."""
        return Before({**self._given, **self._former}, self._unconfirmed)

    def _note(self, pulled: Mapping[str, torch.Tensor]) -> None:
        self._note_writes(pulled)
        self._origins |= {k: v for k, v in origins_of(self._edits.modules).items() if k in pulled}
        for name, one in pulled.items():
            if type(one) is Parameter and has_elements(one):
                self._given[name] = one.dtype, checksum(one)
            elif type(one) is torch.Tensor and has_elements(one) and not one.requires_grad:
                self._buffers[name] = _GivenBuffer(name, one)

    def _note_writes(self, tensors: Mapping[str, torch.Tensor]) -> None:
        self._writes |= {name: Writes.of(one) for name, one in tensors.items() if has_elements(one)}

    def pulled(self, filled: Filled) -> None:
        """Keeps a pull from counting as an edit."""
        pulled = {name: one for name, one in self._structure.held().items() if filled(one)}
        self._note(pulled)
        self._kept.difference_update(pulled)

    def received(self, name: str, tensor: torch.Tensor, values: torch.Tensor) -> None:
        """Notes the values of a step, which stay in their memory until the tensor's next one."""
        self._given[name] = tensor.dtype, values

    def _edited(self, tensors: Mapping[str, torch.Tensor]) -> set[str]:
        """Names of those that the program has written to since the store gave their values."""
        return {
            name
            for name, one in tensors.items()
            if name in self._writes
            and has_elements(one)
            and (self._writes[name].has_more(one) or self._differs(name, one))
        }

    def _differs(self, name: str, tensor: torch.Tensor) -> bool:
        """Finds writes through `.data`, which autograd does not count."""
        dtype, given = self._given.get(name, (None, 0))
        if dtype != tensor.dtype or self._writes[name].identity != id(tensor):
            return False
        if isinstance(given, int):
            return checksum(tensor) != given
        return given.shape == tensor.shape and not same(tensor.detach().cpu(), given.to(dtype))

    def _untrained(self, held: Mapping[str, torch.Tensor]) -> dict[str, torch.Tensor]:
        return {
            name: one
            for name, one in held.items()
            if has_elements(one) and not (one.requires_grad or self._structure.is_trained(name))
        }

    def addresses(self) -> dict[str, int]:
        """Of the tensors that a later optimizer leaves as the program has set them."""
        held = {name: one for name, one in self._structure.held().items() if has_elements(one)}
        written = self._edited(held)
        if inner := self._edits.diloco and self._edits.diloco.tensors():  # whose steps write
            written -= inner.keys()
        origins = origins_of(self._edits.modules)
        replaced = {
            name
            for name, one in self._untrained(held).items()
            if origins.get(name, Origin()).replaces(self._origins.get(name, Origin()))
            or (name in self._buffers and self._buffers[name].is_set(one))
        }
        names = written | replaced | (self._kept & held.keys())
        return {name: held[name].data_ptr() for name in names}

    def before_step(self, tensors: Mapping[str, torch.Tensor]) -> None:
        """Begins a step of an optimizer's tensors."""
        if self._taken and self._core.model.consistency == "bsp":
            self._undo_repeated()
            self._take_back()
        for name, one in tensors.items():
            if one.requires_grad or one.grad is not None:  # a step that fails writes there, too
                self._given.pop(name, None)

    def _undo_repeated(self) -> None:
        """Undoes edits that were made twice, at the first step of a BSP model.

        Rank 0 stores its edits before it waits for the others. One that comes late takes these
        values over, and then runs the same lines.
        """
        taken, self._taken = self._taken, []
        core, tensors = self._core, self._edits.tensors
        edited = self._edited({name: tensors[name] for name in taken if name in tensors})
        if not edited:
            return
        shards = self._loop.run(training_status(core.cluster, core.model.id)).shards
        # Through `data`: a step that overlaps begins in the backward pass.
        if any(0 in wait.waiting for shard in shards for wait in shard.waits) and (
            twice := refresh(core, self._loop, {name: tensors[name].data for name in edited})
        ):
            warnings.warn(
                f"this rank has changed {', '.join(twice[:5])} after it had taken over rank 0's "
                f"changes: it has rank 0's values again, but this step's gradients are of others; "
                f"have all ranks make their optimizers before rank 0 steps, as with a barrier",
                stacklevel=3,
            )

    def stepped(self) -> None:
        """Ends a step of any of the worker's optimizers."""
        if self._core.model.consistency == "bsp":  # rank 0 has come as far
            self._kept.clear()
        self._kept = {name for name in self._kept if not self._structure.is_trained(name)}
        if self._unconfirmed and not in_io_thread():
            with suppress(TensorholdError):  # the step is made all the same
                self._take_back()
                self._warn_of_stale()
            self._unconfirmed, self._former = set(), {}
        self._note_writes(self._edits.tensors)

    def _unwritten(self, names: Iterable[str]) -> dict[str, torch.Tensor]:
        """The parameters among these to which autograd has counted no write since their pull."""
        held = self._structure.held()
        return {
            name: one
            for name in sorted(self._writes.keys() & names)
            if isinstance(one := held.get(name), Parameter)
            and fits(self._core.model, name, one)
            and not self._writes[name].has_more(one)
        }

    def _stored_since(
        self, tensors: Mapping[str, torch.Tensor]
    ) -> Iterator[tuple[str, torch.Tensor]]:
        """The model's values of the unedited tensors that have others."""
        for name in outdated(self._core, self._loop, tensors) if tensors else ():
            if name in tensors and not self._differs(name, tensors[name]):
                stored = tensors[name].detach().to("cpu", copy=True)
                refresh(self._core, self._loop, {name: stored})
                if not same(stored, tensors[name].cpu()):
                    yield name, stored

    def _take_back(self) -> None:
        """Puts back what an optimizer has replaced, if rank 0 has done so since.

        It may have stored an average for a seal. Any other change could be one that this rank is
        about to make itself.
        """
        if not self._former or self._core.model.consistency != "bsp":
            return
        # To a DiLoCo, any change is the work of its inner steps.
        taken = self._unwritten(one for one in self._former if one not in self._edits.outer)
        back = {}
        for name, stored in self._stored_since(taken):
            if (stored.dtype, checksum(stored)) == self._former[name]:
                taken[name].data.copy_(stored)
                back[name] = taken[name]
                del self._former[name]
        if back:
            self._note(back)
            warnings.warn(
                f"this rank's optimizer took values of {', '.join([*back][:5])} that rank 0 had "
                f"stored for a while: it has the trained ones again, but its first gradients are "
                f"of others; have rank 0 make its optimizer first, as with a barrier",
                stacklevel=1,
            )

    def _warn_of_stale(self) -> None:
        """Tells after the first step of tensors that it left out, and that rank 0 has stored."""
        left = self._unwritten(self._unconfirmed)
        if self._core.model.consistency != "bsp":  # other ranks may be training the rest
            left = {name: one for name, one in left.items() if not one.requires_grad}
        some = dict([*left.items()][:: 1 + len(left) // COMPARED_FROZEN])
        for name, _ in self._stored_since(some):
            kind = "untrained" if some[name].requires_grad else "frozen"
            warnings.warn(
                f"this rank has other values of the {kind} {name} than rank 0 has stored: call "
                f"pull_state_dict, and have rank 0 close its worker or make its optimizer first",
                stacklevel=1,
            )
            return
