"""Models as the catalog describes them: their tensors and tables, and no values."""

from __future__ import annotations

import functools
import hashlib
import logging
import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tensorhold._layout import shards_of
from tensorhold._specs import COMPUTABLE, NUMPY, admission_of, eviction_of
from tensorhold._texts import DIM, ENDING
from tensorhold.codecs import Codec
from tensorhold.errors import _similar, error
from tensorhold.v1 import data_pb2, types_pb2

TIED = "tied"
"""Metadata: by further name of a tied tensor, the name that it is stored under, as JSON."""

_NEWEST = 2**63 - 1
"""A step that no block is past: a gradient that was computed at it is never stale."""


class Parameter:
    """A dense tensor of a model."""

    def __init__(self, model: Model, spec: types_pb2.ParameterSpec) -> None:
        self.model = model
        self.name = spec.name
        self.id = spec.id
        self.dtype = types_pb2.DType.Name(spec.dtype)
        self.shape = tuple(spec.dims)
        self.codec = Codec(spec.codec)
        self.block_elements = spec.block_elements
        self.placed_as = spec.placed_as or spec.id
        """The id by which its blocks are spread over the shards: of a fork, its ancestor's."""
        self.elements = math.prod(self.shape)
        self.blocks = -(-self.elements // self.block_elements)
        self.optimizer = spec.optimizer.kind or model.spec.optimizer.kind
        if self.optimizer == "none":
            self.optimizer = ""
        own = spec.optimizer if spec.optimizer.HasField("clip_value") else model.spec.optimizer
        self.clip_value = own.clip_value
        self.float8_state = own.state_codec == types_pb2.STATE_FLOAT8
        self._rounds_stochastically = own.rounding == types_pb2.ROUNDING_STOCHASTIC
        self.hyper = _hyper(model, spec)

    @property
    def computable(self) -> bool:
        """Whether it can be computed with: f32, f16 and bf16."""
        return self.dtype in COMPUTABLE

    @property
    def _trainable(self) -> bool:
        """Whether the store can step it; `optimizer` is the model's for tensors of any dtype."""
        return self.computable and bool(self.optimizer)

    @property
    def numpy_dtype(self) -> np.dtype[Any]:
        """What raw elements are in NumPy: bf16 as uint16, 8-bit floats as uint8."""
        text = NUMPY.get(self.dtype)
        if text is None:
            raise error("DTYPE_INVALID", f"{self.name}: NumPy has nothing for {self.dtype}")
        return np.dtype(text)

    @property
    def nbytes(self) -> int:
        """Bytes of all elements as stored, one replica, without optimizer state."""
        return self.codec.bytes(self.elements, self.width)

    @property
    def width(self) -> int:
        """Bytes of an element of its dtype."""
        return self.numpy_dtype.itemsize

    def elements_in(self, block: int) -> int:
        """Elements of one block: the last may have fewer."""
        return min(self.block_elements, self.elements - block * self.block_elements)

    def __repr__(self) -> str:
        return (
            f"<{self.name} {self.dtype.lower()}{list(self.shape)} as {self.codec.label}, "
            f"{human(self.nbytes)} in {self.blocks} block{'' if self.blocks == 1 else 's'}>"
        )


_MOST_TEXTS = 1 << 20


class Table:
    """A table of a model; its rows are pulled by `pull_rows` and pushed by `push_rows`."""

    def __init__(self, model: Model, spec: types_pb2.ParameterSpec) -> None:
        self.model = model
        self.name = spec.name
        self.id = spec.id
        self.dtype = types_pb2.DType.Name(spec.dtype)
        self.codec = Codec(spec.codec)
        self.dim = spec.table.dim
        self.shards = spec.table.shards
        self.placed_as = spec.placed_as or spec.id
        """The id by which its rows are spread over the shards: of a fork, its ancestor's."""
        self.initializer = spec.table.initializer.kind or "zeros"
        kind = spec.optimizer.kind or model.spec.optimizer.kind
        self.optimizer = "" if kind == "none" else kind
        self.hyper = _hyper(model, spec)
        own = spec.optimizer if spec.optimizer.HasField("clip_value") else model.spec.optimizer
        self.clip_value = own.clip_value
        self.admission: Mapping[str, float] = admission_of(spec)
        """Its options of `TableSpec` that begin with `admit_`; empty: every id gets a row."""
        self.eviction: Mapping[str, float] = eviction_of(spec)
        """Its options of `TableSpec` by which rows are evicted; empty: none is."""
        admission = spec.table.admission
        self._admits = 0 < admission.probability < 1 or admission.count > 1
        """Whether gradients may leave ids without a row."""
        self._stored_texts: set[str] = set()
        """Texts of keys that this process has stored, so that it does so once."""

    def __getstate__(self) -> dict[str, Any]:
        return self.__dict__ | {"_stored_texts": set()}  # ids of users don't belong in a file

    @property
    def texts(self) -> Table | None:
        """The table with the texts of its keys; None: it keeps none."""
        found = self.model.tables.get(self.name + ENDING)
        return found if found is not None and found.dim == DIM else None

    def _new_texts(self, keys: object) -> list[str]:
        """The distinct texts among keys that are still to be stored."""
        if self.texts is None or (isinstance(keys, np.ndarray) and keys.dtype.kind in "iu"):
            return []
        if len(self._stored_texts) > _MOST_TEXTS:
            self._stored_texts.clear()
        each = np.asarray(keys, object).flat
        return sorted({one for one in each if isinstance(one, str)} - self._stored_texts)

    def _texts_stored(self, texts: Iterable[str]) -> None:
        """Remembers texts, unless the store can lose them: they are then sent with each push."""
        if not self.eviction and not self.model.checkpointed:
            self._stored_texts.update(texts)

    @staticmethod
    def key(text: str) -> int:
        """The key of a text: the first 8 bytes of its SHA-256, big-endian, as in the Java SDK.

        Among a billion texts some two share a key with a probability of 3 %.
        """
        try:
            return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big", signed=True)
        except UnicodeEncodeError:
            raise error(
                "KEYS_INVALID", f"key: value={text!a} allowed=text without lone surrogates"
            ) from None

    @classmethod
    def keys(cls, texts: Iterable[str]) -> NDArray[np.int64]:
        """The keys of texts."""
        return np.array([cls.key(text) for text in texts], np.int64)

    def checked_keys(self, keys: object) -> NDArray[np.int64]:
        """Keys as int64, in the shape they came in; those of texts are made by `key`.

        Unsigned ones past 2**63 - 1, as hashes are, become the negative ones of the same 64 bits.
        """
        try:
            # As an array of texts, each would take the memory of the longest.
            array = np.asarray(keys, object if _begins_with_text(keys) else None)
        except ValueError as ragged:
            raise error("KEYS_INVALID", f"keys of {self.name}: {ragged}") from None
        if array.dtype == object or (array.dtype.kind == "f" and not isinstance(keys, np.ndarray)):
            each = np.asarray(keys, object)  # NumPy makes floats of signed and unsigned ones
            if all(map(_is_key, each.flat)):
                bits = [int(one) % (1 << 64) for one in each.flat]
                array = np.array(bits, np.uint64).reshape(each.shape)
        if array.dtype.kind in "OTU" and array.size:
            each = np.asarray(keys, object)  # NumPy would make texts of the numbers among them
            other = next((type(one) for one in each.flat if not isinstance(one, str)), None)
            if other is None:
                return self.keys(each.flat).reshape(each.shape)
            raise error(
                "KEYS_INVALID",
                f"keys of {self.name}: value={other.__name__} allowed=integers of 64 bits, or "
                f"texts alone",
            )
        if array.dtype.kind not in "iu" and array.size:
            raise error(
                "KEYS_INVALID", f"keys of {self.name}: value={array.dtype} allowed=integers, texts"
            )
        if array.dtype == np.uint64:
            array = array.view(np.int64)  # the same 64 bits
        return np.ascontiguousarray(array, np.int64)

    def __repr__(self) -> str:
        policies = {**self.admission, **self.eviction}
        options = "".join(f", {key}={value:.12g}" for key, value in policies.items())
        return (
            f"<table {self.name}: rows of {self.dim} {self.dtype.lower()} as {self.codec.label}, "
            f"{self.initializer}{', ' + self.optimizer if self.optimizer else ''}{options}>"
        )


def _begins_with_text(keys: object) -> bool:
    while isinstance(keys, (list, tuple)) and keys:
        keys = keys[0]
    return isinstance(keys, str)


def _is_key(one: object) -> bool:
    """Whether it is an integer of 64 bits, signed or not."""
    if isinstance(one, int):
        return not isinstance(one, bool) and -(1 << 63) <= one < 1 << 64
    return isinstance(one, np.integer)


def _hyper(model: Model, spec: types_pb2.ParameterSpec) -> Mapping[str, float]:
    """Hyper-parameters of its optimizer: the model's own object, unless it has other ones."""
    return dict(spec.optimizer.hyper) if spec.HasField("optimizer") else model.hyper


class Model(Mapping[str, Parameter]):
    """A model as it was when it was asked for: its dense parameters by name, and its tables.

    Aliases are other names of its parameters: `model["head"]` is the parameter that "head" is. They
    are not iterated over, nor are the files that came with it.
    """

    def __init__(self, message: types_pb2.Model, shard_count: int) -> None:
        self.message = message
        self.spec = message.spec
        self.shard_count = shard_count
        self.hyper: Mapping[str, float] = dict(self.spec.optimizer.hyper)
        """Hyper-parameters of its optimizer, under the names of types.proto."""
        dense = [spec for spec in self.spec.parameters if not spec.HasField("table")]
        all_dense = {spec.name: Parameter(self, spec) for spec in dense}
        attached = {spec.name for spec in dense if spec.attachment}
        self.attachments = {name: all_dense[name] for name in attached}
        """Files that were loaded with it, such as tokenizer.json: u8 of one dimension."""
        self._parameters = {k: v for k, v in all_dense.items() if k not in attached}
        self._views = {
            alias.name: alias.of
            for alias in self.spec.aliases
            if tuple(alias.dims) != self._parameters[alias.of].shape
        }
        self.aliases = {
            alias.name: alias.of for alias in self.spec.aliases if alias.name not in self._views
        }
        """For every other name of a parameter the parameter's own."""
        self.tables = {
            spec.name: Table(self, spec) for spec in self.spec.parameters if spec.HasField("table")
        }
        """Its tables by name."""
        self._by_id = {one.id: one for one in all_dense.values()}
        stale = self.spec.staleness_aware_rate or self.spec.HasField("delay_compensation")
        stale = stale or self.spec.HasField("quorum")
        self._pulled: dict[tuple[int, int], int | None] | None = {} if stale else None
        self._warned_of_age = False

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def id(self) -> int:
        """Its number, unique in the cluster."""
        return self.message.id

    @property
    def catalog_index(self) -> int:
        """Index of the catalog's log at which it last changed."""
        return self.message.catalog_index

    @property
    def loading(self) -> bool:
        """Whether it is still being loaded, and so hidden from others."""
        return self.message.state == types_pb2.LOADING

    @property
    def metadata(self) -> dict[str, str]:
        """Free text that was created with it."""
        return dict(self._metadata)

    @functools.cached_property
    def _metadata(self) -> dict[str, str]:
        """Decoded once: the text of thousands of parameter groups is looked up for each."""
        return dict(self.spec.metadata)

    @property
    def consistency(self) -> str:
        """asp, bsp, ssp or quorum."""
        name = types_pb2.Consistency.Name(self.spec.consistency or types_pb2.ASP)
        return name.lower()

    @property
    def checkpointed(self) -> bool:
        return self.spec.durability == types_pb2.CHECKPOINTED

    @property
    def eviction_paused(self) -> bool:
        """Whether `pause_eviction` keeps the rows of its tables."""
        return self.message.eviction_paused

    @property
    def clip_norm(self) -> float:
        """Largest norm of the gradient of a step; 0: no limit."""
        return self.spec.optimizer.clip_norm

    @property
    def nbytes(self) -> int:
        """Bytes of the stored form of all parameters, one replica, without optimizer state."""
        return sum(one.nbytes for one in self._parameters.values())

    def shards(self) -> list[int]:
        """The shards that hold a block or may hold a row of it."""
        found: set[int] = set(range(self.shard_count)) if self.tables else set()
        for one in self._by_id.values():
            for first in range(0, one.blocks, 4096):  # a tensor can have 2³¹
                if len(found) == self.shard_count:
                    return sorted(found)
                count = min(4096, one.blocks - first)
                found.update(shards_of(one.placed_as, first, count, self.shard_count).tolist())
        return sorted(found)

    @property
    def stepped_tables(self) -> list[Table]:
        """Tables that every step of a worker has a part of: BSP and SSP models' with optimizers."""
        if self.consistency == "asp":
            return []
        return [table for table in self.tables.values() if table.optimizer]

    def table(self, name: str) -> Table:
        """A table of the model.

        Raises:
            UnknownError: PARAMETER_UNKNOWN.
        """
        found = self.tables.get(name)
        if found is None:
            known = ", ".join(list(self.tables)[:8]) or "none"
            raise error(
                "PARAMETER_UNKNOWN",
                f'model "{self.name}" has no table "{name}"; its tables are {known}',
            )
        return found

    def by_id(self, parameter_id: int) -> Parameter:
        return self._by_id[parameter_id]

    @property
    def tracks_pulls(self) -> bool:
        """Whether it corrects gradients for the age of the values that they were computed at."""
        return self._pulled is not None

    def pulled(self, block: data_pb2.BlockHeader) -> None:
        """Records the step of pulled values, if the model corrects gradients for staleness."""
        if self._pulled is not None:
            self._pulled[block.parameter_id, block.block] = block.step

    def _renew_pulls(self, parameter: Parameter, through: Model | None = None) -> None:
        """Has a tensor count as pulled when it was through another handle; without one, as new."""
        if self._pulled is not None:
            for block in range(parameter.blocks):
                step = _NEWEST if through is None else through.computed_at(parameter.id, block)
                self._pulled[parameter.id, block] = step

    def computed_at(self, parameter_id: int, block: int) -> int | None:
        """The step of the values that a gradient is computed at now; None if it is not sent."""
        if self._pulled is None:
            return None
        never = None if self.spec.HasField("quorum") else 0  # in a round, it is then on time
        return self._pulled.get((parameter_id, block), never)

    def _warn_if_never_pulled(self, parameter: Parameter, block: int) -> None:
        """For gradients after the first step, which are seldom meant to be of initial weights."""
        if not self._warned_of_age and (parameter.id, block) not in (self._pulled or ()):
            self._warned_of_age = True
            logging.getLogger("tensorhold").warning(
                '%s of model "%s" was not pulled through worker.model: until it is, its gradients '
                "count as those of the initial weights, staler with each step",
                parameter.name,
                self.name,
            )

    def __getitem__(self, name: str) -> Parameter:
        found = self._parameters.get(self.aliases.get(name, name))
        if found is None and name in self._views:
            raise error(
                "ALIAS_INVALID",
                f'"{name}" is a part of "{self._views[name]}", or all of it under another shape: '
                f'pull a slice of "{self._views[name]}"',
            )
        if found is None:
            raise error(
                "PARAMETER_UNKNOWN",
                f'model "{self.name}" has no parameter "{name}"'
                + (": that is a table, see Model.table" if name in self.tables else "")
                + _similar(name, [*self._parameters, *self.aliases]),
            )
        return found

    def __contains__(self, name: object) -> bool:
        return name in self._parameters or name in self.aliases

    def __iter__(self) -> Iterator[str]:
        return iter(self._parameters)

    def __len__(self) -> int:
        return len(self._parameters)

    def __bool__(self) -> bool:
        return True  # also with tables alone, which its length does not count

    __hash__ = object.__hash__

    def __eq__(self, other: object) -> bool:
        return self is other

    def __repr__(self) -> str:
        lines = [
            f"Model {self.name}: {len(self)} parameters, "
            f"{sum(p.elements for p in self.values()):,} elements, {human(self.nbytes)} stored on "
            f"{len(self.shards())} of {self.shard_count} shards"
            + (f", {self.spec.optimizer.kind}" if self.spec.optimizer.kind else "")
            + f", {self.consistency}"
            + (" (loading)" if self.loading else "")
            + (" (eviction paused)" if self.eviction_paused else "")
        ]
        rows = [
            (p.name, f"{p.dtype.lower()}{list(p.shape)}", p.codec.label, human(p.nbytes))
            for p in list(self.values())[:40]
        ]
        widths = [max((len(row[i]) for row in rows), default=0) for i in range(4)]
        lines += [
            f"  {a:<{widths[0]}}  {b:<{widths[1]}}  {c:<{widths[2]}}  {d:>{widths[3]}}"
            for a, b, c, d in rows
        ]
        if len(self) > len(rows):
            lines.append(f"  … {len(self) - len(rows)} more")
        lines += [f"  {name} is {of}" for name, of in list(self.aliases.items())[:20]]
        lines += [f"  {table!r}" for table in list(self.tables.values())[:20]]
        return "\n".join(lines)

    def plot_storage(self, ax: Any = None) -> Any:
        """Draws the bytes of its largest parameters, stored and as f32; gives Matplotlib's axes."""
        ax = axes(ax)
        largest = sorted(self.values(), key=lambda one: one.nbytes)[-20:]
        names = [one.name for one in largest]
        ax.barh(names, [4 * one.elements / 2**20 for one in largest], color="0.85", label="as f32")
        ax.barh(names, [one.nbytes / 2**20 for one in largest], label="stored")
        ax.set_xlabel("MiB")
        ax.set_title(f"{self.name}: {self.nbytes / 2**20:.1f} MiB stored")
        ax.legend()
        return ax


def axes(ax: Any) -> Any:
    """Axes of Matplotlib to draw in: those that are given, or new ones."""
    if ax is not None:
        return ax
    try:
        import matplotlib.pyplot as plt
    except ImportError:
        raise ImportError("pictures need Matplotlib: pip install matplotlib") from None
    return plt.subplots(figsize=(8, 4))[1]


def human(size: int) -> str:
    """A human-readable size."""
    value = float(size)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if value < 1024:
            return f"{value:.0f} {unit}" if unit == "B" else f"{value:.1f} {unit}"
        value /= 1024
    return f"{value:.1f} TiB"
