"""Gradients of an embedding's rows, from a backward pass until the store has them."""

from __future__ import annotations

import asyncio
import concurrent.futures
import logging
import sys
import threading
import warnings
import weakref
from typing import TYPE_CHECKING, ClassVar

import numpy as np
import torch

from tensorhold._cluster import Cluster
from tensorhold._compiler import not_compiled
from tensorhold._rows import Keys, Values, pending_key
from tensorhold._threads import wait_for
from tensorhold.client import Client
from tensorhold.errors import ClosedError
from tensorhold.tables import Table

if TYPE_CHECKING:
    from tensorhold.torch._lookup import _Rows

logger = logging.getLogger("tensorhold")


def failure_of(push: concurrent.futures.Future[None]) -> BaseException | None:
    """Why a push has failed, if it has.

    `exception()` would count that as reported, and takes a lock that the loop must not wait for.
    """
    return push._exception


class Pending:
    """Pushes of a client's embeddings over a table that are under way.

    Whoever reads through the same client waits for them: an embedding, a seal, a checkpoint, a
    state dict, any call on the table. A failure is for the embedding that pushed to raise. It is
    logged, too: after its last batch, a program may not call the embedding again.
    """

    def __init__(self, table: Table) -> None:
        self._name = f"{table.model.name}/{table.name}"
        self._pushes: set[concurrent.futures.Future[None]] = set()
        self.passes = 0
        """Backward passes that have had gradients for the table."""

    @classmethod
    def of(cls, client: Client, table: Table) -> Pending:
        known = client.core.cluster.local_state
        _, found = known.setdefault(pending_key(table), (table.model.id, cls(table)))
        assert isinstance(found, cls)
        return found

    @classmethod
    def share(cls, client: Client, table: Table, other: Cluster) -> bool:
        """Has another client's readers wait, too; returns whether the client's own was replaced."""
        own, key = cls.of(client, table), pending_key(table)
        common = other.local_state.setdefault(key, (table.model.id, own))
        if common[1] is own:
            return False
        own.wait()
        client.core.cluster.local_state[key] = common
        return True

    def add(self, push: concurrent.futures.Future[None]) -> None:
        self._pushes.add(push)
        push.add_done_callback(self._end)

    def _end(self, push: concurrent.futures.Future[None]) -> None:
        self._pushes.discard(push)
        if (why := failure_of(push)) and not isinstance(why, ClosedError):
            logger.warning("a push of an embedding over %s has failed: %s", self._name, why)

    def wait(self) -> None:
        wait_for(self._pushes.copy())

    async def __call__(self) -> None:
        ended = asyncio.Semaphore(0)
        for push in self._pushes.copy():
            push.add_done_callback(lambda _: ended.release())  # pushes end in this loop's thread
            await ended.acquire()


class Backward:
    """The gradients of rows that a backward pass has computed so far.

    They leave together when it ends, so that a row makes one step however often it was looked up.
    Only the pass itself refers to this object: if it fails, its gradients are gone.

    Compiled autograd runs no callback at the end of a pass, so there each lookup's leave at once.
    """

    _lock = threading.Lock()
    _running: ClassVar[dict[int, weakref.ref[Backward]]] = {}
    """No WeakValueDictionary: Ctrl-C would be lost in its callback at the end of a pass."""

    def __init__(self) -> None:
        self.ended = False
        self._tables: dict[tuple[object, int], list[tuple[_Rows, Keys, Values]]] = {}
        self._texts: list[tuple[_Rows, list[str]]] = []
        """Of ids that these gradients may admit."""
        self._sent: set[tuple[object, int]] = set()

    @classmethod
    def current(cls) -> Backward | None:
        """That of the pass that calls this; None outside of one."""
        number = torch._C._current_graph_task_id()
        if number < 0:
            return None
        with cls._lock:
            found = cls._running[number]() if number in cls._running else None
            if found is None:
                found = cls()
                cls._running = {key: one for key, one in cls._running.items() if one() is not None}
                cls._running[number] = weakref.ref(found)
                engine = torch.autograd.Variable._execution_engine
                engine.queue_callback(found._end)
        return found

    def add(self, embedding: _Rows, keys: Keys, gradients: Values, texts: list[str]) -> None:
        of = (embedding._worker or embedding.client, embedding.table.id)
        self._tables.setdefault(of, []).append((embedding, keys, gradients))
        self._texts.append((embedding, texts))
        if _in_compiled_autograd():
            if of in self._sent and embedding._worker is None:
                warnings.warn(
                    f"with compiled autograd, each lookup in {embedding.table.name} is a step of "
                    f'its rows: look up all ids in one call, or use consistency="ssp" and a '
                    f"staleness",
                    stacklevel=1,
                )
            self._sent.add(of)
            self._send()

    @not_compiled
    def _end(self) -> None:
        self.ended = True
        self._send()

    def _send(self) -> None:
        for parts in self._tables.values():
            embeddings, keys, gradients = zip(*parts, strict=True)
            embeddings[0]._send(np.concatenate(keys), np.concatenate(gradients), set(embeddings))
        for embedding, texts in self._texts:
            embedding._noted.update(dict.fromkeys(texts, embedding._steps()))
        self._tables, self._texts = {}, []


def _in_compiled_autograd() -> bool:
    """Whether compiled autograd runs the present backward pass."""
    module = sys.modules.get("torch._dynamo.compiled_autograd")
    return bool(getattr(module, "in_compiled_autograd_region", False))
