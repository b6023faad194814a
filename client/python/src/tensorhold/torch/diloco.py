"""Low-communication training: many local steps, then one exchange of their difference."""

from __future__ import annotations

import operator
from collections.abc import Iterable
from typing import Any

import torch

from tensorhold import aio
from tensorhold.errors import error
from tensorhold.torch._buffers import Buffers
from tensorhold.torch._identity import module_of, named, whole_module
from tensorhold.worker import Worker


class DiLoCo:
    """Sends a pseudo-gradient every H steps of a local optimizer (Douillard et al., 2023).

    When the worker is closed, the steps since the last one are sent too.

    The model is BSP or has a quorum, its optimizer is the outer one: sgd with lr 0.7, momentum 0.9
    and nesterov 1 in the paper. The pseudo-gradient is the values as last received minus those now;
    it is encoded as the worker's gradients are (q4_0 with error feedback serves well).

    A model with a quorum weights it by the inner steps and samples that are in it, and goes on
    without workers that are slow or gone. Its rounds need to know the age of the values: unless
    they were pulled through `worker.model`, they are pulled again here.

    Args:
        named_parameters: the module, or its `named_parameters()`: it takes over the model's values,
            and rank 0's buffers are kept in the store, as by a RemoteOptimizer.
        optimizer: the inner one, of this worker alone.
        every: H, inner steps between two outer ones.

    Example:
        outer = DiLoCo(net, torch.optim.AdamW(net.parameters()), worker, 50)
        for inputs, labels in batches:
            outer.zero_grad()
            loss(net(inputs), labels).backward()
            outer.step()
    """

    def __init__(
        self,
        named_parameters: torch.nn.Module | Iterable[tuple[str, torch.nn.Parameter]],
        optimizer: torch.optim.Optimizer,
        worker: Worker,
        every: int,
    ) -> None:
        if every < 1:
            raise error("REQUEST_INVALID", f"every: value={every} allowed=from 1")
        given = module_of(named_parameters)
        pairs = given.named_parameters() if isinstance(given, torch.nn.Module) else given
        members = [(name, one) for name, one in pairs if one.requires_grad]
        module, names = whole_module(given, members, worker.model, {})
        self._tensors = dict(named(members, worker.model, module, names, ()))
        self._buffers = (
            Buffers(module, worker, names, self._tensors) if module is not None else None
        )
        self._received = {
            name: one.detach().to("cpu", torch.float32, copy=True).contiguous()
            for name, one in self._tensors.items()
        }
        self._optimizer = optimizer
        self._worker = worker
        self._every = every
        self._sent: dict[str, torch.Tensor] = {}
        self._sent_work = 0, 0
        self._updated: dict[str, torch.Tensor] = {}
        self.inner_steps = 0
        self._unsent_steps = self._unsent_samples = 0
        if worker.model.consistency == "quorum":
            self._pull_unseen()
        worker.core.before_leaving = self._sync_rest

    @torch.no_grad()
    def _pull_unseen(self) -> None:
        """Takes over the values of which the worker's model has recorded no pull."""
        model = self._worker.model
        unseen = {
            name: one.numpy()
            for name, one in self._received.items()
            if any(model.computed_at(model[name].id, i) is None for i in range(model[name].blocks))
        }
        if unseen:
            client = aio.AsyncClient(self._worker.core.cluster, aio.ROOM)
            self._worker._loop.run(client.pull(model, unseen, out=unseen))
        for name in unseen:
            self._tensors[name].copy_(self._received[name])

    def zero_grad(self, set_to_none: bool = True) -> None:
        """As the inner optimizer's."""
        self._optimizer.zero_grad(set_to_none)

    @property
    def param_groups(self) -> list[dict[str, Any]]:
        """The inner optimizer's, as a GradScaler looks for them."""
        return self._optimizer.param_groups

    @property
    def outer_steps(self) -> int:
        """Outer steps of this rank, including those before a restart."""
        return self._worker.last_step

    def step(self, closure: Any = None, *, samples: int = 1) -> Any:
        """An inner step, and after every H-th an outer one, which waits for other ranks.

        Args:
            samples: or tokens of this inner step, if the batches of a quorum's workers differ.

        Raises:
            TensorholdError: why an outer step failed; the inner one is made. `sync` tries again.
        """
        if samples < 1:
            raise error("REQUEST_INVALID", f"samples: value={samples} allowed=from 1")
        counted = operator.index(samples)
        loss = self._optimizer.step(closure)
        self.inner_steps += 1
        self._unsent_steps += 1
        self._unsent_samples += counted
        if self.inner_steps % self._every == 0:
            self.sync()
        return loss

    @torch.no_grad()
    def sync(self) -> None:
        """An outer step now; one that got no answer is sent again, as it was.

        What this worker did since it was sent is added to the values that come back.
        """
        if self._worker.unfinished is None:
            self._worker.step_and_pull(*self._begin())
        else:
            self._worker.retry()
        self._take_over()

    async def _sync_rest(self) -> None:
        """The outer step of what has changed since the last one, when the worker leaves."""
        received = self._received
        if any(
            not one.cpu().equal(received[name].to(one.dtype)) for name, one in self._tensors.items()
        ):
            await self._worker.core.step(*self._begin())
            self._take_over()

    def _begin(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """The pseudo-gradients by name, and memory for the values that are made of them."""
        self._sent_work = self._unsent_steps, self._unsent_samples
        self._worker.set_work(max(1, self._unsent_steps), max(1, self._unsent_samples))
        self._sent = {
            name: one.detach().to("cpu", torch.float32, copy=True)
            for name, one in self._tensors.items()
        }
        self._updated = {name: torch.empty_like(one) for name, one in self._received.items()}
        return (
            {name: (self._received[name] - sent).numpy() for name, sent in self._sent.items()},
            {name: one.numpy() for name, one in self._updated.items()},
        )

    @torch.no_grad()
    def _take_over(self) -> None:
        for name, one in self._tensors.items():
            since = one.detach().to("cpu", torch.float32) - self._sent[name]
            one.copy_(self._updated[name] + since)
            self._received[name] = self._updated[name]
        self._unsent_steps -= self._sent_work[0]
        self._unsent_samples -= self._sent_work[1]
        if self._buffers is not None:
            self._buffers.stepped()
