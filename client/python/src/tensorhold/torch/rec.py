"""TorchRec's `EmbeddingBagCollection` over tables of the store. It needs the package torchrec.

configs = [EmbeddingBagConfig(name="users", num_embeddings=1000, embedding_dim=16)]
model = client.create_model("clicks", table_specs(configs), optimizer="adagrad")
bags = RemoteEmbeddingBagCollection(client, model, configs)
"""

from __future__ import annotations

import contextlib
import functools
from collections import Counter
from collections.abc import Sequence
from typing import Any

import torch
from torchrec.modules.embedding_configs import EmbeddingBagConfig
from torchrec.modules.embedding_modules import EmbeddingBagCollectionInterface
from torchrec.sparse.jagged_tensor import KeyedJaggedTensor, KeyedTensor

from tensorhold._compiler import not_compiled
from tensorhold._threads import closes
from tensorhold.client import Client
from tensorhold.errors import error
from tensorhold.model import Model
from tensorhold.tables import TableSpec
from tensorhold.torch.embedding import RemoteEmbeddingBag
from tensorhold.versions import Version
from tensorhold.worker import Worker

_DTYPES = {"FP32": "f32", "FP16": "f16", "BF16": "bf16"}


def table_specs(tables: Sequence[EmbeddingBagConfig], **options: Any) -> dict[str, TableSpec]:
    """The tables that a model needs for TorchRec's configurations, by name.

    `num_embeddings` only sets the range of the initial values, as in TorchRec: any int64 is an id.

    Args:
        options: of `TableSpec`, for all of them: `admit_count=3`, or an initializer of your own.

    Raises:
        InvalidError: a `data_type` other than FP32, FP16 and BF16, or an `init_fn` of its own.
    """
    specs = {}
    for table in tables:
        dtype = _DTYPES.get(table.data_type.value)
        if dtype is None:
            raise error(
                "DTYPE_INVALID",
                f"data_type of {table.name}: value={table.data_type} allowed={', '.join(_DTYPES)}",
            )
        initial = {} if "initializer" in options else _uniform(table)
        specs[table.name] = TableSpec(table.embedding_dim, **{"dtype": dtype, **initial, **options})
    return specs


def _uniform(table: EmbeddingBagConfig) -> dict[str, Any]:
    """The options of `TableSpec` that initialize rows as a configuration says."""
    given = table.init_fn
    if not isinstance(given, functools.partial) or given.func is not torch.nn.init.uniform_:
        raise error(
            "REQUEST_INVALID",
            f"init_fn of {table.name} can't run on the servers, which create the rows: give "
            f'table_specs one of theirs, such as initializer="normal", hyper={{"std": 0.01}}',
        )
    low, high = given.keywords.get("a", 0.0), given.keywords.get("b", 1.0)
    return {"initializer": "uniform", "hyper": {"low": low, "high": high}}


class _Bags(torch.nn.ModuleList):
    """A list of bags that also has them by the names of their tables, as TorchRec's dict does."""

    def __getitem__(self, key: int | slice | str) -> Any:
        return dict(self.items())[key] if isinstance(key, str) else super().__getitem__(key)

    def __contains__(self, one: object) -> bool:
        return one in (*self.keys(), *self.values())

    def keys(self) -> list[str]:
        return [one.table.name for one in self.values()]

    def values(self) -> list[Any]:
        return list(self)

    def items(self) -> list[tuple[str, Any]]:
        return list(zip(self.keys(), self.values(), strict=True))


class RemoteEmbeddingBagCollection(EmbeddingBagCollectionInterface):
    """Takes the place of TorchRec's `EmbeddingBagCollection`, as in its DLRM.

    The rows of all tables are pulled at once, those of a table once for all its features. They are
    trained as those of a `RemoteEmbeddingBag` are.

    Args:
        model: has a table of each configuration's name, as `table_specs` makes them.
        is_weighted: whether features have a weight for each id.
        worker: of a BSP or SSP model.
        scaler: of the losses in mixed precision.
    """

    def __init__(
        self, client: Client, model: Model, tables: Sequence[EmbeddingBagConfig],
        is_weighted: bool = False, worker: Worker | None = None, *,
        scaler: torch.amp.GradScaler | None = None,
    ) -> None:  # fmt: skip
        super().__init__()
        self._tables, self._weighted = list(tables), is_weighted
        self._bags: list[RemoteEmbeddingBag] = []
        for config in self._tables:
            table = model.table(config.name)
            if any(one.table is table for one in self._bags):
                raise error("REQUEST_INVALID", f"tables: {config.name} is there twice")
            if table.dim != config.embedding_dim:
                raise error(
                    "SHAPE_INVALID",
                    f"embedding_dim of {config.name}: value={config.embedding_dim} "
                    f"allowed={table.dim}, as in model {model.name}",
                )
            config.feature_names = config.feature_names or [config.name]  # DLRM reads them there
            mode = config.pooling.value.lower()
            self._bags.append(RemoteEmbeddingBag(client, table, mode, worker=worker, scaler=scaler))
        self.embedding_bags = _Bags(self._bags)
        features = [(name, one) for one in self._tables for name in one.feature_names]
        uses = Counter(name for name, _ in features)
        self._keys = [f"{name}@{one.name}" if uses[name] > 1 else name for name, one in features]
        self._widths = [one.embedding_dim for _, one in features]

    def embedding_bag_configs(self) -> list[EmbeddingBagConfig]:
        return self._tables

    def is_weighted(self) -> bool:
        return self._weighted

    def ids(self, features: KeyedJaggedTensor) -> dict[RemoteEmbeddingBag, torch.Tensor]:
        """The ids that a batch has for each table, as `prefetched` takes them."""
        by_name = features.to_dict()
        return {
            bags: torch.cat([by_name[name].values() for name in table.feature_names])
            for table, bags in zip(self._tables, self._bags, strict=True)
        }

    def forward(self, features: KeyedJaggedTensor) -> KeyedTensor:
        """The pooled rows of each feature, side by side."""
        ids = self.ids(features)
        try:
            for bags, some in ids.items():
                bags._pull_soon(some)
            return self._pooled(features, ids)
        finally:  # after a failure, a later batch would get these rows, or their pull's error
            for bags in ids:
                bags._fetched = None

    def _pooled(
        self, features: KeyedJaggedTensor, ids: dict[RemoteEmbeddingBag, torch.Tensor]
    ) -> KeyedTensor:
        by_name, repeated = features.to_dict(), features.inverse_indices_or_none()
        pooled = []
        for table, (bags, some) in zip(self._tables, ids.items(), strict=True):
            own = [by_name[name] for name in table.feature_names]
            lengths = torch.cat([one.lengths() for one in own])
            weights = torch.cat([one.weights() for one in own]) if self._weighted else None
            weights = None if weights is None else weights.to(bags._like.dtype)
            rows = bags(some, lengths.cumsum(0) - lengths, weights).float()
            parts = rows.split([len(one.lengths()) for one in own])
            for name, part in zip(table.feature_names, parts, strict=True):
                if repeated is not None:  # equal bags of a batch were given once
                    part = part.index_select(0, repeated[1][repeated[0].index(name)])
                pooled.append(part)
        return KeyedTensor(self._keys, self._widths, torch.cat(pooled, dim=1))

    def requires_grad_(self, requires_grad: bool = True) -> RemoteEmbeddingBagCollection:
        """Whether the rows of its tables are trained."""
        for bags in self._bags:
            bags.requires_grad_(requires_grad)
        return super().requires_grad_(requires_grad)

    def pin(self, version: Version | str | None) -> RemoteEmbeddingBagCollection:
        """Looks up the rows of one version in all its tables, as `RemoteEmbeddingBag.pin` does."""
        if isinstance(version, str) and self._bags:
            version = self._bags[0]._version_named(version)
        for bags in self._bags:
            bags.pin(version)
        return self

    def zero_grad(self, set_to_none: bool = True) -> None:
        """Drops the gradients of its tables that wait for the worker's next step."""
        for bags in self._bags:
            bags.zero_grad(set_to_none)

    @closes
    def close(self) -> None:
        """Waits as `flush` does, for all tables even if one has failed."""
        with contextlib.ExitStack() as each:
            for bags in self._bags:
                each.callback(bags.close)

    def flush(self) -> None:
        """Waits until the store has every gradient so far."""
        for bags in self._bags:
            bags.flush()


not_compiled(RemoteEmbeddingBagCollection.forward)
