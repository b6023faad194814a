"""What a step of a RemoteOptimizer moves: gradients to the store, and updated weights back."""

from __future__ import annotations

import warnings
import weakref
from collections.abc import Mapping
from typing import Any

import torch

from tensorhold._arrays import Array
from tensorhold._hyper import Hyper
from tensorhold._steps import StepCore
from tensorhold.errors import error
from tensorhold.gradients import StepPlan
from tensorhold.model import Model, Parameter
from tensorhold.torch._conversion import to_numpy, torch_dtype
from tensorhold.torch._edits import Edits
from tensorhold.torch._memory import require_own_memory
from tensorhold.torch._missed_steps import has_missed
from tensorhold.torch._model_options import ModelOptions
from tensorhold.worker import Worker

_LIVE: weakref.WeakKeyDictionary[Exchange, None] = weakref.WeakKeyDictionary()
"""Those of this process, the latest last."""


def _of_open_workers() -> list[Exchange]:
    live = [ref() for ref in _LIVE.keyrefs()]  # a copy: other threads may add some
    return [one for one in live if one is not None and not one.worker.core.closed]


def require_shapes(model: Model, tensors: Mapping[str, torch.Tensor]) -> None:
    """Raises InvalidError for a trained tensor that was resized."""
    for name, one in tensors.items():
        if tuple(one.shape) != (shape := model[name].shape):
            raise error(
                "SHAPE_INVALID",
                f"{name}: value={list(one.shape)} of the tensor, {list(shape)} of the model: "
                f"resize a layer before its model is created",
            )


def warn_of_fewer_digits(worker: Worker, tensors: Mapping[str, torch.Tensor]) -> None:
    """Tells once of a tensor that is trained with more digits than its model was created with."""
    edits = Edits.of(worker)
    for name, one in () if edits.told_of_digits else tensors.items():
        stored = worker.model[name]
        if (
            stored.codec.name == stored.dtype != "F32"
            and one.is_floating_point()
            and one.dtype != (dtype := torch_dtype(stored))
            and torch.finfo(one.dtype).eps < torch.finfo(dtype).eps
            and not stored._rounds_stochastically
        ):
            edits.told_of_digits = True
            warnings.warn(
                f'{name} is {one.dtype}, and model "{worker.model.name}" rounds each step to '
                f"{dtype}, so smaller updates are lost: create it of a float32 module, or with "
                f'codec="f32"',
                stacklevel=1,
            )
            return


class Exchange:
    """Tensors of this process, and the steps of a worker that change them.

    Args:
        bucket_bytes: of gradients that are sent together.
        dtype: in which updated weights travel.
    """

    def __init__(self, worker: Worker, bucket_bytes: int, dtype: torch.dtype) -> None:
        self.worker = worker
        self.edits = Edits.of(worker)
        self.tensors: dict[str, torch.Tensor] = {}
        """Those that are trained, by their names in the model."""
        self.buckets: list[list[str]] = []
        """Names of the tensors of the present step, in the order in which they are sent."""
        self.keeps_gradients = False
        """Whether gradients stay in `.grad` when their step is made."""
        self.closed = False
        """Whether its optimizer was closed, and has made no step since."""
        self._bucket_bytes, self._dtype = bucket_bytes, dtype
        self._updated: dict[str, torch.Tensor] = {}
        self._spare: dict[str, torch.Tensor] = {}
        """Rank 0's steps write to these and `_updated` in turn: `edits` has the other."""
        self._names: list[str] = []
        self._begun: weakref.ref[StepCore] | None = None
        self._kept: set[str] = set()
        """Names of the tensors that the program has set since the step got no answer."""
        self._plan: StepPlan | None = None
        self._planned: Any = None
        self._model_options = ModelOptions(worker)
        _LIVE[self] = None

    def in_diloco(self) -> bool:
        """Whether a DiLoCo has taken its turn with any of its tensors."""
        return any(name in self.edits.outer for name in self.tensors)

    def is_alone(self) -> bool:
        """Whether a backward pass can only be meant for its step, which may then begin early.

        A worker has one step at a time, so another optimizer's would break it off. One that is
        closed, or whose worker is, may live on in a schedule or a notebook's results.
        """
        if has_missed(self.worker) or (self.edits.diloco and self.edits.diloco.tensors()):
            return False
        later = False
        for other in _of_open_workers():
            if other is self:
                later = True
            elif other.worker.core is self.worker.core:
                if later or not other.closed or not other.tensors.keys() <= self.tensors.keys():
                    return False
            elif later and any(other.tensors.get(key) is one for key, one in self.tensors.items()):
                return False
        return not self.worker.core.closed

    def begin(self, hyper: Hyper) -> StepCore:
        """Begins a step of all tensors but the frozen ones."""
        self.worker.core.failed = True  # also if it does not come to begin
        self.closed = False
        require_shapes(self.worker.model, self.tensors)
        names = self._thawed()
        require_own_memory({name: self.tensors[name] for name in names})
        warn_of_fewer_digits(self.worker, {name: self.tensors[name] for name in names})
        self.edits.begin_step(self.tensors)
        self._model_options.check(names, hyper)
        planned = names, self.worker.core.encoder.codec
        if self._plan is None or self._planned != planned:
            buckets = self._cut([self.worker.model[name] for name in names])
            self.buckets = [[one.name for one in bucket] for bucket in buckets]
            self._plan, self._planned = self.worker.plan(buckets), planned
        self._names, self._kept = names, set()
        targets = {name: to_numpy(name, self._target(name)) for name in names}
        step = self.worker.begin(self._plan, targets, hyper)
        self._begun = weakref.ref(step)
        return step

    def _thawed(self) -> list[str]:
        tensors = self.tensors.items()
        return [name for name, one in tensors if one.requires_grad or one.grad is not None]

    def _target(self, name: str) -> torch.Tensor:
        """Memory for the values that a step makes of a tensor."""
        former = self._updated.get(name)
        if former is None or self.edits.compares_with(name, former):
            free = self._spare.pop(name, None)
            if free is None:
                free = torch.empty(self.tensors[name].shape, dtype=self._dtype, device="cpu")
            self._updated[name] = free
            if former is not None:
                self._spare[name] = former
        return self._updated[name]

    def _cut(self, parameters: list[Parameter]) -> list[list[Parameter]]:
        """Buckets, from the model's last parameter to its first: about the order of backward."""
        buckets: list[list[Parameter]] = [[]]
        size = 0
        for parameter in sorted(parameters, key=lambda one: one.id, reverse=True):
            if buckets[-1] and size + 4 * parameter.elements > self._bucket_bytes:
                buckets.append([])
                size = 0
            buckets[-1].append(parameter)
            size += 4 * parameter.elements
        return buckets

    def gradients(self, bucket: int) -> dict[str, Array | None]:
        """The gradients of a bucket, in their own memory where that is f32 of this host."""
        return {name: self._gradient(name) for name in self.buckets[bucket]}

    def _gradient(self, name: str) -> Array | None:
        gradient = self.tensors[name].grad
        if gradient is None:
            return None
        if gradient.layout != torch.strided:
            raise error(
                "DTYPE_INVALID",
                f"the gradient of {name} is sparse: its parameter is dense; use sparse=False, or "
                f"a table",
            )
        return to_numpy(name, gradient.detach().to(device="cpu", dtype=torch.float32))

    def retry(self) -> Exchange | None:
        """Makes the worker's step that got no answer; returns whose it is, which may be another."""
        step = self.worker.unfinished
        owner = next(
            (one for one in _of_open_workers() if one._begun and one._begun() is step), None
        )
        self.worker.retry()
        if owner is not None:
            owner._kept = self.edits.changed_in_step()
        return owner

    def has_values_after(self, step: int) -> bool:
        """Whether it has got all values of a step that is later than this one."""
        latest = None if self._begun is None else self._begun()
        return latest is not None and latest.answered and step < latest.number

    def take_over(self) -> None:
        """Gives the tensors the values that the latest step has made."""
        updated = {name: self._updated[name] for name in self._names if name in self.tensors}
        self.edits.end_step(self.tensors, updated, self._kept)

    def take_stored(self) -> None:
        """Gives the tensors the values of the store, after a step that was made without them."""
        self.edits.begin_step(self.tensors)
        names = self._thawed()
        stored = self.worker._loop.run(self.edits._stored(names)) if names else {}
        values = {name: torch.from_numpy(one).to(self._dtype) for name, one in stored.items()}
        self.edits.end_step(self.tensors, values, ())
