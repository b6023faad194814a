"""Embeddings whose rows are in a table of the store: a step moves the rows of its batch, no more.

The table is the optimizer's too: a row that has a gradient makes a step of it on the servers. Of an
ASP model it does so at the end of backward, of BSP and SSP models with the worker's next step.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import torch

from tensorhold._compiler import not_compiled
from tensorhold.client import Client
from tensorhold.errors import error
from tensorhold.tables import Table
from tensorhold.torch._lookup import Ids as Ids
from tensorhold.torch._lookup import Keys as Keys
from tensorhold.torch._lookup import Values as Values
from tensorhold.torch._lookup import _Rows
from tensorhold.torch._row_gradients import Pending, logger
from tensorhold.worker import Worker


def _related(one: Table, other: Table) -> bool:
    """Whether two tables of a name have a common ancestor, or one has replaced the other."""
    return one.placed_as == other.placed_as or one.model.name == other.model.name


def hand_over(module: torch.nn.Module | None, worker: Worker) -> None:
    """Has a module's embeddings step with the worker that now trains the module.

    Warns of those that train the table of a related model instead, as after a rollback.
    """
    cluster = worker.core.cluster.map.latest.cluster_id
    for one in torch.nn.Module.modules(module) if module is not None else ():
        if not isinstance(one, _Rows) or one.client.core.cluster.map.latest.cluster_id != cluster:
            continue
        own = worker.model.tables.get(one.table.name)
        if own is None or not _related(own, one.table):
            if one.table.optimizer and not one._frozen:
                logger.warning(
                    'rows of %s are in "%s", and follow no group or schedule of an optimizer of '
                    '"%s": give them a RemoteOptimizer with a worker of their own model',
                    one.table.name, one.table.model.name, worker.model.name,
                )  # fmt: skip
            continue
        if own.model.checkpointed and own.model.consistency == "asp" and not one._frozen:
            logger.warning(
                'rows of %s are no part of the steps of "%s", which is asp: if steps are repeated '
                'after OVERLAY_LOST, rows that survived get them twice; take durability="logged", '
                'or consistency="bsp"',
                own.name, own.model.name,
            )  # fmt: skip
        one._other_model = "" if own.id == one.table.id else worker.model.name
        if one._other_model:
            if one.training and not one._frozen:  # else when it is first trained
                one._warn_of_other_model()
        elif own.model.consistency == "asp":  # one that was loaded has a client of its own
            if Pending.share(one.client, own, worker.core.cluster):
                one._fetched = None
        elif one._worker is not None or one._had_worker:
            former = one._worker
            if former is not None and not former.core.closed and former.rank != worker.rank:
                logger.warning("rows of %s now step with rank %d", own.name, worker.rank)
            one._worker = worker


class RemoteEmbedding(_Rows):
    """`torch.nn.Embedding` over a table: any int64 or text is an id, and new ones need no growing.

    `forward` pulls the distinct rows of a batch. At the end of a backward pass the gradients leave,
    and every row that has one makes a step of the table's optimizer, however often it was looked
    up. A second backward pass is a second step. There is no parameter: a local optimizer has
    nothing to do here. In eval mode rows take no gradients.

    Args:
        client: that pulls and pushes.
        table: with an optimizer, from `model.table(name)`.
        padding_idx: an id whose row is zeros, and takes no gradient.
        worker: of a BSP or SSP model. Gradients of any number of backward passes are a part of its
            next step, that of a RemoteOptimizer or `worker.step({})`.
        max_norm: rows with a larger norm are scaled down to it when they are looked up, in training
            also in the store.
        norm_type: the p of that norm.
        scale_grad_by_freq: divide gradients by how often their id is in the batch.
        scaler: of the losses in mixed precision. Gradients are divided by its scale; those of a
            backward pass that overflowed are left out, and its next update lowers the scale.

    Example:
        words = RemoteEmbedding(client, client.model("words").table("rows"))
        for ids, labels in batches:
            loss(net(words(ids)), labels).backward()
        words.flush()
    """

    def __init__(
        self, client: Client, table: Table, padding_idx: int | str | None = None,
        worker: Worker | None = None, *, max_norm: float | None = None, norm_type: float = 2.0,
        scale_grad_by_freq: bool = False, scaler: torch.amp.GradScaler | None = None,
    ) -> None:  # fmt: skip
        super().__init__(
            client, table, padding_idx, worker, max_norm=max_norm, norm_type=norm_type,
            scale_grad_by_freq=scale_grad_by_freq, scaler=scaler,
        )  # fmt: skip

    def forward(self, ids: torch.Tensor | Ids | int | np.integer[Any]) -> torch.Tensor:
        """Rows of ids of any shape: floats of that shape and the table's dim.

        Args:
            ids: a tensor or array of integers, or lists of integers or texts.
        """
        values, places, padding = self._rows(ids)
        return torch.nn.functional.embedding(
            places, values, padding_idx=padding, scale_grad_by_freq=self.scale_grad_by_freq
        )


class RemoteEmbeddingBag(_Rows):
    """`torch.nn.EmbeddingBag` over a table; all else is as with RemoteEmbedding.

    Args:
        mode: sum, mean or max.
        include_last_offset: the last offset is the end of the last bag.
    """

    def __init__(
        self, client: Client, table: Table, mode: str = "mean",
        padding_idx: int | str | None = None, worker: Worker | None = None, *,
        max_norm: float | None = None, norm_type: float = 2.0, scale_grad_by_freq: bool = False,
        include_last_offset: bool = False, scaler: torch.amp.GradScaler | None = None,
    ) -> None:  # fmt: skip
        super().__init__(
            client, table, padding_idx, worker, max_norm=max_norm, norm_type=norm_type,
            scale_grad_by_freq=scale_grad_by_freq, scaler=scaler,
        )  # fmt: skip
        if mode not in ("sum", "mean", "max"):
            raise error("REQUEST_INVALID", f'mode: value="{mode}" allowed=sum, mean, max')
        self.mode, self.include_last_offset = mode, include_last_offset

    def _check_offsets(self, offsets: torch.Tensor, count: int) -> None:
        """PyTorch checks less, and reads freed memory for ids that are in no bag."""
        if count and not len(offsets):
            raise error(
                "REQUEST_INVALID",
                f"offsets: value=none allowed=at least one, or the {count} ids are in no bag",
            )
        first, last = (int(offsets[i]) for i in (0, -1)) if len(offsets) else (0, 0)
        if first != 0 or last > count or (self.include_last_offset and last != count):
            allowed = f"{count}, the number of ids" if self.include_last_offset else f"0..{count}"
            raise error(
                "REQUEST_INVALID",
                f"offsets: first value={first} allowed=0, last value={last} allowed={allowed}",
            )
        for place in (offsets[1:] < offsets[:-1]).nonzero()[:1, 0].tolist():
            raise error(
                "REQUEST_INVALID",
                f"offsets[{place + 1}]: value={int(offsets[place + 1])} allowed=from "
                f"{int(offsets[place])}: they are where bags begin, not their lengths",
            )

    def forward(
        self,
        ids: torch.Tensor | Ids,
        offsets: torch.Tensor | Ids | None = None,
        per_sample_weights: torch.Tensor | None = None,
    ) -> torch.Tensor:
        """One row for each bag: of ids of two dimensions, or of one that offsets cut into bags."""
        if offsets is not None:
            given = torch.as_tensor(offsets)
            if given.is_floating_point():
                for fraction in given[given.frac() != 0][:1].tolist():
                    raise error("DTYPE_INVALID", f"offsets: value={fraction} allowed=integers")
            offsets = torch.as_tensor(offsets, dtype=torch.int64)
            self._check_offsets(offsets, len(ids))
        values, places, padding = self._rows(ids)
        if offsets is not None:
            offsets = offsets.to(places.device)
        return torch.nn.functional.embedding_bag(
            places,
            values,
            offsets,
            scale_grad_by_freq=self.scale_grad_by_freq,
            mode=self.mode,
            per_sample_weights=per_sample_weights,
            include_last_offset=self.include_last_offset,
            padding_idx=padding,
        )


for _one in (RemoteEmbedding, RemoteEmbeddingBag):
    not_compiled(_one.forward)
