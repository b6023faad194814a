"""The order between calls of the program and what its trainers have yet to send.

A worker sends its module's buffers and edits some time after they were made. A call that saves or
changes the model comes after them, through whichever client of the process it is made.
"""

from __future__ import annotations

import asyncio
import warnings
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from tensorhold._cluster import Cluster
from tensorhold._loop import LoopThread, in_thread
from tensorhold._model import Model, Table
from tensorhold._rows import pending_key
from tensorhold._threads import IN_STATE_DICT
from tensorhold.errors import TensorholdError

if TYPE_CHECKING:
    from tensorhold.session import WorkerCore

REPLACEABLE = "NONFINITE", "SESSION_EXPIRED"
"""Changes that are refused so stop no restoring: a diverged module is a reason for it."""


def trainers(cluster: Cluster, model_id: int) -> list[WorkerCore]:
    """The process's open blocking workers of a model."""
    of = cluster.map.latest.cluster_id, model_id
    workers = cast("list[WorkerCore]", list(LoopThread.to_close.copy()))
    return [one for one in workers if (one.cluster.map.latest.cluster_id, one.model.id) == of]


def has_ended(worker: WorkerCore) -> bool:
    """Whether it is closed, or another worker of this process has taken its rank."""
    return (worker.closed or worker._is_replaced) or any(
        one.joined.rank == worker.joined.rank
        and one.joined.catalog_index > worker.joined.catalog_index
        for one in trainers(worker.cluster, worker.model.id)
    )


async def send_unsent(
    cluster: Cluster, model_id: int, tolerated: Container[str] = ()
) -> list[TensorholdError]:
    """Sends what this process has changed of a model.

    Returns:
        The failures that are not raised: those of other clients, and with tolerated reasons.
    """
    failures = []
    for owner in dict.fromkeys([cluster, *(one.cluster for one in trainers(cluster, model_id))]):
        for of_model, send in list(owner.local_state.values()):
            try:
                if of_model == model_id:
                    await _in_own_loop(send)
            except TensorholdError as failure:
                if owner is cluster and failure.reason not in tolerated:
                    raise
                failures.append(failure)
    return failures


async def after_backward(cluster: Cluster, table: Table) -> None:
    """Waits for the pushes to a table of a client's embeddings, and of those of trainers."""
    for owner in {cluster, *(one.cluster for one in trainers(cluster, table.model.id))}:
        _, wait = owner.local_state.get(pending_key(table), (0, None))
        if wait is not None:
            await _in_own_loop(wait)


async def _in_own_loop(send: Callable[[], Awaitable[None]]) -> None:
    async def sent() -> None:
        await send()

    thread = LoopThread.shared()
    await (sent() if thread.is_current() else asyncio.wrap_future(thread.start(sent())))


def warn_of_unsent(failures: Iterable[TensorholdError], stacklevel: int = 1) -> None:
    for failure in failures:
        text = f"the model lacks the latest changes of its module: {failure}"
        warnings.warn(text, stacklevel=stacklevel + 1)


async def before_saving(cluster: Cluster, model_id: int) -> None:
    """Sends all changes, or raises why those of this client can't be sent."""
    warn_of_unsent(await send_unsent(cluster, model_id))


def holding(cluster: Cluster, model: Model, names: Iterable[str]) -> list[tuple[Any, set[str]]]:
    """The `Edits` of the trainers whose modules have any of these tensors, each with those."""
    if IN_STATE_DICT.get():  # a hook of the module pushes, which a look would call again
        return []
    found = (
        (one.edits, {model[name].name for name in names if one.edits.holds(model[name].name)})
        for one in trainers(cluster, model.id)
        if one.edits is not None
    )
    return [(edits, held) for edits, held in found if held]


async def before_push(cluster: Cluster, model: Model, names: Iterable[str]) -> None:
    """Sends the changes of these tensors, which would undo the push."""
    for edits, held in holding(cluster, model, names):
        try:
            await _in_own_loop(partial(edits.buffers.send_some, held))
        except TensorholdError as failure:
            if edits._core.cluster is cluster and failure.reason not in REPLACEABLE:
                raise
            warn_of_unsent([failure])


async def after_push(
    cluster: Cluster,
    model: Model,
    values: Mapping[str, Any],
    operation: str,
    sliced: Container[str] = (),
) -> None:
    """Tells the trainers of tensors whose values in the store are newer than their modules'."""
    # A gradient is a step, as those of other workers are.
    found = holding(cluster, model, values) if operation != "gradient" else []
    assigned = values.items() if found and operation == "assign" else ()
    whole = {model[name].name: one for name, one in assigned if name not in sliced}
    if held := {name: whole[name] for _, names in found for name in names if name in whole}:
        await in_thread(partial(found[0][0].tell_assigned, held))
    for edits, names in found:
        try:
            if changed := names - whole.keys():
                await _in_own_loop(partial(edits.tell_changed, changed))
        except TensorholdError as failure:  # raised, it would have the push repeated
            warnings.warn(
                f"a push is made, and a DiLoCo knows nothing of it: {failure}", stacklevel=1
            )
