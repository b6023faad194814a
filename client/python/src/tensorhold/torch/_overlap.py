"""Gradients that are sent while the backward pass still computes others."""

from __future__ import annotations

import warnings
import weakref
from collections.abc import Callable, MutableMapping
from typing import Any

import torch

from tensorhold._compiler import not_compiled
from tensorhold._hyper import Hyper
from tensorhold._steps import StepCore
from tensorhold.errors import TensorholdError, error
from tensorhold.gradients import GradientCodec
from tensorhold.torch._edits import logger
from tensorhold.torch._exchange import Exchange
from tensorhold.torch._marks import sample

_HOOKS: MutableMapping[int, Any] = weakref.WeakValueDictionary()
"""The hook that sends a tensor's gradients, by its id: a weak reference breaks `swap_tensors`."""

_LEFT = "that left during backward: to use or change gradients before step(), use overlap=False"
_AFTER_CTRL_C = (
    "If Ctrl-C came between backward and step(), call optimizer.step() once to end that step, "
    "then run the loop again"
)


class SentGradient(torch.Tensor):
    """Stands in `.grad` for a gradient that has left, and whose memory is free: its use raises."""

    @staticmethod
    def __new__(cls, like: torch.Tensor) -> SentGradient:
        make: Any = torch.Tensor._make_wrapper_subclass
        return make(cls, like.shape, dtype=like.dtype, device=like.device)

    @classmethod
    def __torch_dispatch__(cls, func: Any, *_: Any, **__: Any) -> Any:  # type: ignore[override]
        raise error("REQUEST_INVALID", f"{func.__name__} of a gradient {_LEFT}. {_AFTER_CTRL_C}")

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "data":  # which is not dispatched
            raise error("REQUEST_INVALID", f"assignment to the data of a gradient {_LEFT}")
        super().__setattr__(name, value)

    def __repr__(self, **_: Any) -> str:  # type: ignore[override]
        return "<a gradient that left during backward>"


class Overlap:
    """Sends the buckets of a step as soon as backward has computed them.

    The hooks of the tensors hold this object, and the optimizer is not held: its end is theirs.

    Args:
        hyper: gives the hyper-parameters of a step.
        keep: whether gradients stay in `.grad`.
    """

    def __init__(
        self, exchange: Exchange, hyper: weakref.WeakMethod[Callable[[], Hyper]], keep: bool
    ) -> None:
        self._exchange, self._hyper, self._keep = exchange, hyper, keep
        self._handles: list[Any] = []
        self._copies: dict[str, torch.Tensor] = {}
        self._pass = -1
        """Autograd's number of the latest backward pass in which the optimizer was alone."""
        self._begin_anew()

    def _begin_anew(self) -> None:
        self._exchange.edits.early.discard(id(self))
        self._step: StepCore | None = None
        self._begun_with: Hyper = {}
        self._missing: list[set[str]] = []
        """Names of tensors without a gradient yet, by bucket."""
        self._weights: dict[str, Any] = {}
        """A sample of each tensor, when the step began."""
        self._states_stored = 0
        """That of the worker's `Edits`, when the step began."""
        self._sent = 0
        self._ended = False
        """Whether the latest backward pass was not interrupted."""
        self._left: dict[str, tuple[torch.Tensor, torch.Tensor, int]] = {}
        """A tensor, what stands in its `.grad` since that was sent, and the version of this."""
        self._kept: dict[str, Any] = {}
        """A sample of each gradient that was sent and stays in `.grad`."""
        self._refused: TensorholdError | None = None

    def watch(self, name: str) -> None:
        """Sends a tensor's gradients from now on, in place of an earlier optimizer."""
        tensor = self._exchange.tensors[name]
        earlier = _HOOKS.get(id(tensor))
        if earlier is not None:
            earlier.remove()
        if not tensor.requires_grad:
            return  # it is frozen; once it is thawed, step() sends its gradients
        _HOOKS[id(tensor)] = handle = tensor.register_post_accumulate_grad_hook(  # type: ignore[no-untyped-call]
            lambda _: self._computed(name)
        )
        self._handles.append(handle)

    def close(self) -> None:
        """Takes its hooks off the tensors."""
        if self._sent and not self._exchange.worker.core.closed:
            logger.warning(
                'model "%s" may have a step that its module lacks: an optimizer with overlap=True '
                "ends between backward and step()",
                self._exchange.worker.model.name,
            )
        self._free()
        for handle in self._handles:
            handle.remove()
        self._handles.clear()

    @not_compiled
    def _computed(self, name: str) -> None:
        exchange, hyper = self._exchange, self._hyper()
        if hyper is None or exchange.worker.unfinished is not None:
            return
        if (current := torch._C._current_graph_task_id()) != self._pass:
            if not exchange.is_alone():
                self._free()  # the step of a pass that was interrupted
                return  # step() sends the gradients
            self._pass, self._ended = current, False
            torch.autograd.Variable._execution_engine.queue_callback(self._end_pass)
        if self._step is None:
            self._begun_with = hyper()
            self._step = exchange.begin(self._begun_with)
            self._weights = {key: sample(one) for key, one in exchange.tensors.items()}
            self._states_stored = exchange.edits.states_stored
            self._missing = [
                {one for one in bucket if exchange.tensors[one].requires_grad}
                for bucket in exchange.buckets
            ]
        if name not in exchange.tensors:  # its group was taken away
            return
        of = next((some for some in self._missing if name in some), None)
        if of is None and not exchange.tensors[name].requires_grad:  # frozen after forward
            return
        if of is None:
            raise error(
                "REQUEST_INVALID",
                f"a second backward pass adds to a gradient {_LEFT}. After a pass that has "
                f"failed, call the optimizer's zero_grad(), not the module's. {_AFTER_CTRL_C}",
            )
        of.remove(name)
        # In the order of the buckets, which is the same on all ranks.
        try:
            while self._refused is None and self._sent < len(self._missing):
                if self._missing[self._sent]:
                    break
                self._send()
        except TensorholdError as refused:
            self._refused = refused  # for step(): backward goes on

    @not_compiled
    def _end_pass(self) -> None:
        # A reentrant checkpoint is a pass of its own, inside a node of the one that may still fail.
        self._ended = torch._C._current_autograd_node() is None

    def _send(self) -> None:
        assert self._step is not None
        exchange, bucket = self._exchange, self._sent
        gradients = exchange.gradients(bucket)
        if exchange.worker.core.encoder.codec == GradientCodec("f32"):
            # They are sent from their memory, which is the user's: others are encoded at once.
            for name, gradient in gradients.items():
                if gradient is not None:
                    sent = torch.from_numpy(gradient)
                    if name not in self._copies:
                        self._copies[name] = torch.empty_like(sent)
                    gradients[name] = self._copies[name].copy_(sent).numpy()
        exchange.edits.early.add(id(self))
        exchange.worker._loop.run(self._step.send_all({bucket: gradients}))
        self._sent += 1
        del gradients
        for name in exchange.buckets[bucket]:
            tensor = exchange.tensors[name]
            if tensor.grad is not None:
                if self._keep:
                    self._kept[name] = sample(tensor.grad)
                else:
                    tensor.grad = SentGradient(tensor.grad)
                self._left[name] = tensor, tensor.grad, tensor.grad._version

    def finish(self) -> bool:
        """Sends the rest and waits until the step is made; False if backward has begun none."""
        step, exchange = self._step, self._exchange
        if step is None:
            return False
        try:
            if self._refused is not None:
                self._withdraw()
                raise self._refused
            self._check()
            self._warn_of_gradients()
            self._warn_of_edits()
            rest = range(self._sent, len(exchange.buckets))
            exchange.worker.complete(step, {one: exchange.gradients(one) for one in rest})
        finally:
            self._free()
        return True

    def _check(self) -> None:
        hyper = self._hyper()
        if hyper is not None and hyper() != self._begun_with:
            raise error(
                "REQUEST_INVALID",
                f"param_groups: value={hyper()} allowed={self._begun_with}, with which the step "
                f"began during backward: change them after step(), or use overlap=False",
            )
        begun = {name for bucket in self._exchange.buckets for name in bucket}
        if removed := sorted(begun - self._exchange.tensors.keys()):
            raise error(
                "REQUEST_INVALID",
                f"param_groups have lost {', '.join(removed[:5])} since the step began during "
                f"backward: change them after step(), or use overlap=False",
            )
        for name, tensor in self._exchange.tensors.items():
            if name not in begun and tensor.grad is not None:
                warnings.warn(
                    f"{name} has got a gradient after the step began during backward, which is "
                    f"made without it: use overlap=False",
                    stacklevel=1,
                )
        for name, (tensor, left, version) in self._left.items():
            now = tensor.grad
            if now is not left or now._version != version:
                raise error(
                    "REQUEST_INVALID",
                    f"{name}: somebody has changed a gradient {_LEFT}. The store may have made "
                    f"this step without the change; training can go on with the next batch",
                )

    def _warn_of_gradients(self) -> None:
        """Tells of changes that leave a gradient's version as it is."""
        for name, before in self._kept.items():
            if sample(self._left[name][1]) != before:
                warnings.warn(
                    f"the gradient of {name} was changed after it was sent, as by a GradScaler or "
                    f"through .data, and the step is made without that change: use overlap=False",
                    stacklevel=1,
                )
                return

    def _warn_of_edits(self) -> None:
        if self._exchange.edits.states_stored != self._states_stored:
            warnings.warn(
                "the optimizer's state was changed between backward and step(), and the step may "
                "be made without that change: it began during backward. Change the state after "
                "step(), or use overlap=False",
                stacklevel=1,
            )
        tensors = self._exchange.tensors
        for name, before in self._weights.items():
            if name in tensors and sample(tensors[name]) != before:
                warnings.warn(
                    f"{name} was changed between backward and step(), and the step undoes that: "
                    f"it began during backward. Change weights after step(), or use overlap=False",
                    stacklevel=1,
                )
                return

    def give_up(self) -> None:
        """Gives up the step of a backward pass that was interrupted.

        Raises:
            InvalidError: the pass was complete, and the store may have made the step.
        """
        complete = self._ended or self._sent == len(self._missing)
        if self._sent and complete and self._refused is None:
            raise error(
                "REQUEST_INVALID",
                f"zero_grad() after backward: gradients have left already, and the store may have "
                f"made their step. {_AFTER_CTRL_C}. To leave out a batch, use overlap=False",
            )
        self._withdraw()
        self._free()

    def _withdraw(self) -> None:
        """Takes back the buckets that have left, before other ranks complete them."""
        worker = self._exchange.worker
        if self._sent and self._step is worker.core._begun:
            worker._loop.run(worker.core._withdraw())

    def _free(self) -> None:
        """Clears `.grad` where gradients are gone, for the next backward pass."""
        for tensor, left, _ in self._left.values():
            if isinstance(left, SentGradient) and tensor.grad is left:
                tensor.grad = None
        self._begin_anew()
