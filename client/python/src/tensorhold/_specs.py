"""Specifications that a model is created from: tensors, tables and optimizers."""

from __future__ import annotations

import re
import warnings
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tensorhold import _texts
from tensorhold.codecs import Codec
from tensorhold.errors import error
from tensorhold.v1 import types_pb2

NUMPY: dict[str, str] = {
    "BOOL": "?", "U8": "u1", "I8": "i1", "I16": "<i2", "U16": "<u2", "F16": "<f2", "I32": "<i4",
    "U32": "<u4", "F32": "<f4", "C64": "<c8", "F64": "<f8", "I64": "<i8", "U64": "<u8",
    "BF16": "<u2", "F8_E4M3": "u1", "F8_E5M2": "u1", "F8_E8M0": "u1",
    "F8_E4M3FNUZ": "u1", "F8_E5M2FNUZ": "u1", "C128": "<c16",
}  # fmt: skip
_OF_NUMPY = {
    np.dtype(text): name
    for name, text in NUMPY.items()
    if name != "BF16" and not name.startswith("F8_")
}
COMPUTABLE = ("F32", "F16", "BF16")


def dtype_of(array: np.dtype[Any]) -> str:
    """The protocol's dtype for a NumPy dtype."""
    known = _OF_NUMPY.get(array.newbyteorder("<"))
    if known is None:
        raise error(
            "DTYPE_INVALID",
            f"dtype: value={array} allowed={', '.join(str(known) for known in _OF_NUMPY)}",
        )
    return known


def codec_of(label: str | Codec) -> Codec:
    """The codec of a name."""
    if isinstance(label, Codec):
        return label
    try:
        return Codec[label.upper()]
    except KeyError:
        raise error(
            "CODEC_INVALID",
            f'codec: value="{label}" allowed={", ".join(c.label for c in Codec)}',
        ) from None


def with_codecs(
    rules: str | Sequence[str], tensors: Mapping[str, Tensor], exact: Container[str] = ()
) -> dict[str, Tensor]:
    """Tensors with the codecs that rules give them.

    Args:
        rules: `q4_0` is for all tensors that have values to compute with, but where elements share
            a scale not for vectors: norms and biases are few, and an error of theirs is in all that
            a layer returns. `*.embed_tokens.*=q8_0` is for tensors of these names, whatever their
            shape; the first pattern that matches a name counts. Empty: each dtype's own.
        exact: names that only a pattern counts for which matches no others.

    Raises:
        InvalidError: CODEC_INVALID, also for a pattern that matches no such tensor.
    """
    given = ([rules] if rules else []) if isinstance(rules, str) else rules
    known = {name: one for name, one in tensors.items() if one.dtype.upper() in COMPUTABLE}
    chosen: dict[str, Codec] = {}
    rest = [codec_of(rule) for rule in given if "=" not in rule]
    if len(rest) > 1:
        raise error("CODEC_INVALID", f"two codecs for all tensors: value={list(given)}")
    for rule in given:
        pattern, equals, label = rule.rpartition("=")
        if not equals:
            continue
        glob = "".join({"*": ".*", "?": "."}.get(char, re.escape(char)) for char in pattern)
        names = [name for name in known if re.fullmatch(glob, name, re.DOTALL)]
        if not names:
            some = ", ".join(list(known)[:3])
            raise error(
                "CODEC_INVALID",
                f'codec: no tensor of f32, f16 or bf16 matches "{pattern}"; there are {some}',
            )
        codec = codec_of(label)
        for name in [one for one in names if one not in exact] or names:
            chosen.setdefault(name, codec)
    for name, one in known.items():
        vector = sum(dim != 1 for dim in one.shape) <= 1
        if rest and name not in exact and not (vector and rest[0].group > 1):
            chosen.setdefault(name, rest[0])
    return {
        name: replace(one, codec=chosen[name].label) if name in chosen else one
        for name, one in tensors.items()
    }


@dataclass(frozen=True)
class Optimizer:
    """An optimizer of the server and all that belongs to its step, with PyTorch's defaults.

    `Optimizer("adamw", {"lr": 1e-4})`; kinds and hyper-parameters are listed in types.proto. A step
    clips by value, then by norm, then makes the optimizer's step at the schedule's rate.
    That of a tensor or table has the model's schedule unless it names one, such as "constant", or
    is ftrl, which takes none.
    """

    kind: str
    hyper: Mapping[str, float] = field(default_factory=dict)
    schedule: str = ""
    schedule_hyper: Mapping[str, float] = field(default_factory=dict)
    clip_value: float | None = None
    clip_norm: float | None = None
    state_codec: str = ""
    stochastic_rounding: bool | None = None

    def to_proto(self) -> types_pb2.OptimizerSpec:
        for name, value in self.hyper.items():
            if isinstance(value, (tuple, list, str)):
                allowed = "beta1 and beta2, each a number" if name == "betas" else "a number"
                raise error("OPTIMIZER_INVALID", f"{name}: value={value!r} allowed={allowed}")
        spec = types_pb2.OptimizerSpec(
            kind=self.kind,
            hyper=dict(self.hyper),
            schedule=types_pb2.Schedule(kind=self.schedule, hyper=dict(self.schedule_hyper)),
        )
        if self.clip_value is not None:
            spec.clip_value = self.clip_value
        if self.clip_norm is not None:
            spec.clip_norm = self.clip_norm
        if self.state_codec:
            kind = types_pb2.StateCodec
            spec.state_codec = enum_of(kind, "state_codec", self.state_codec, "STATE_")
        if self.stochastic_rounding is not None:
            spec.rounding = (
                types_pb2.ROUNDING_STOCHASTIC
                if self.stochastic_rounding
                else types_pb2.ROUNDING_NEAREST
            )
        return spec


@dataclass(frozen=True)
class Quorum:
    """The rounds of a model that is trained by whoever is there; see docs/training.md.

    Args:
        size: ranks that a round waits for, if so many have live workers.
        grace: seconds for which it then waits for more.
        weighting: of a gradient: throughput (samples² / steps), samples or equal.
        drop_late: leave out gradients that missed their round, instead of lowering their weight.
        merge: mean, or direction: for each block the mean norm times the mean direction.
    """

    size: int
    grace: float = 0
    weighting: str = "throughput"
    drop_late: bool = False
    merge: str = "mean"

    def to_proto(self) -> types_pb2.QuorumSpec:
        if self.size < 1 or not 0 <= self.grace <= 86_400:
            raise error(
                "REQUEST_INVALID",
                f"quorum: size={self.size} allowed=from 1, grace={self.grace} allowed=0..86400",
            )
        return types_pb2.QuorumSpec(
            size=self.size,
            grace_ms=round(1000 * self.grace),
            weighting=enum_of(types_pb2.QuorumSpec.Weighting, "weighting", self.weighting),
            drop_late=self.drop_late,
            merge=enum_of(types_pb2.QuorumSpec.Merge, "merge", self.merge),
        )


@dataclass(frozen=True)
class Tensor:
    """The specification of a dense parameter.

    Args:
        shape: its dimensions; () is a scalar.
        dtype: as the protocol names it: f32, bf16, i64, …
        codec: stored form; empty: the dtype's own.
        optimizer: what differs from the model's.
        block_elements: elements of a block, a multiple of 256; 0: 262,144.
    """

    shape: Sequence[int]
    dtype: str = "f32"
    codec: str = ""
    optimizer: Optimizer | None = None
    block_elements: int = 0

    def to_proto(self, name: str) -> types_pb2.ParameterSpec:
        dtype = self.dtype.upper()
        names = types_pb2.DType.keys()
        if dtype not in names:
            raise error(
                "DTYPE_INVALID",
                f'dtype of {name}: value="{self.dtype}" allowed={", ".join(names[1:]).lower()}',
            )
        spec = types_pb2.ParameterSpec(
            name=name,
            dtype=types_pb2.DType.Value(dtype),
            dims=list(self.shape),
            codec=codec_of(self.codec) if self.codec else 0,  # type: ignore[arg-type]
            block_elements=self.block_elements,
        )
        if (own := self.optimizer) is not None:
            own = Optimizer(own) if isinstance(own, str) else own
            spec.optimizer.CopyFrom(own.to_proto())
            if not own.schedule and not own.schedule_hyper and own.kind != "ftrl":
                spec.optimizer.ClearField("schedule")  # an empty one would replace the model's
        return spec


@dataclass(frozen=True)
class TableSpec:
    """The specification of a table; see docs/tables.md.

    Args:
        dim: values of a row, 1 to 16,384.
        initializer: what a row holds before it is pushed to: zeros, constant, uniform, normal,
            truncated_normal or xavier.
        hyper: of the initializer: low, high, mean, std, value, …
        seed: tables of the same seed have the same rows; 0: no two have.
        dtype: f32, f16 or bf16.
        codec: stored form of a row; empty: the dtype's own.
        optimizer: what differs from the model's.
        shards: how many of the cluster's have rows of it; 0: all. Fewer take small pushes faster.
        texts: keep the texts that keys are hashes of, up to 63 bytes of each, in a table NAME.texts
            beside it: `pull_texts` and the commands `scan` and `pull-rows` give them back.
        admit_probability: with which a gradient creates the row of a key that has none; 0: 1.
        admit_count: gradients of a key that must have come lately before its row is created.
        admit_window: gradients of rows after which a shard halves its counts; 0: 65,536.
            A power of two, from 1,024 to 4,194,304.
            At least `admit_count` times a step's distinct ids on a shard, or none may be admitted.
        evict_after: seconds; rows that were not pushed to for so long are evicted.
        evict_below_norm: rows whose weights have a smaller L2 norm are evicted.
        max_rows: what is over is evicted, the rows with the fewest steps first. Each shard has an
            equal share of it, so some evict a little before the table has that many.
        keep_rows: no shard evicts below its equal share of so many rows.
        tell_evictions: seconds for which followers are told of an eviction; 0: a day.
    """

    dim: int
    initializer: str = "zeros"
    hyper: Mapping[str, float] = field(default_factory=dict)
    seed: int = 0
    dtype: str = "f32"
    codec: str = ""
    optimizer: Optimizer | None = None
    shards: int = 0
    texts: bool = False
    admit_probability: float = 0.0
    admit_count: int = 0
    admit_window: int = 0
    evict_after: int = 0
    evict_below_norm: float = 0.0
    max_rows: int = 0
    keep_rows: int = 0
    tell_evictions: int = 0

    def to_proto(self, name: str) -> types_pb2.ParameterSpec:
        spec = Tensor((), self.dtype, self.codec, self.optimizer).to_proto(name)
        initializer = types_pb2.InitializerSpec(
            kind=self.initializer, hyper=dict(self.hyper), seed=self.seed
        )
        spec.table.CopyFrom(
            types_pb2.TableSpec(dim=self.dim, initializer=initializer, shards=self.shards)
        )
        admission = types_pb2.AdmissionSpec(
            probability=self.admit_probability, count=self.admit_count, window=self.admit_window
        )
        eviction = types_pb2.EvictionSpec(
            ttl_seconds=self._whole("evict_after"), min_norm=self.evict_below_norm,
            max_rows=self._whole("max_rows"), keep_rows=self._whole("keep_rows"),
            tombstone_seconds=self._whole("tell_evictions"),
        )  # fmt: skip
        if admission != types_pb2.AdmissionSpec():
            spec.table.admission.CopyFrom(admission)
        if eviction != types_pb2.EvictionSpec():
            spec.table.eviction.CopyFrom(eviction)
        return spec

    def _whole(self, option: str) -> int:
        """An option that may be written as 1e8, or come from `timedelta.total_seconds`."""
        value = getattr(self, option) or 0
        if value < 0 or value % 1:
            raise error("REQUEST_INVALID", f"{option}: value={value} allowed=a whole number from 0")
        return int(value)


def admission_of(table: types_pb2.ParameterSpec) -> dict[str, float]:
    """The options of admission that are set, as `TableSpec` names them."""
    spec = table.table.admission
    options = {
        "admit_probability": spec.probability, "admit_count": spec.count,
        "admit_window": spec.window,
    }  # fmt: skip
    return {key: one for key, one in options.items() if one}


def eviction_of(table: types_pb2.ParameterSpec) -> dict[str, float]:
    """The options of eviction that are set, as `TableSpec` names them."""
    spec = table.table.eviction
    options = {
        "evict_after": spec.ttl_seconds, "evict_below_norm": spec.min_norm,
        "max_rows": spec.max_rows, "keep_rows": spec.keep_rows,
        "tell_evictions": spec.tombstone_seconds,
    }  # fmt: skip
    return {key: one for key, one in options.items() if one}


def spec_of(value: Tensor | TableSpec | Sequence[int] | NDArray[Any]) -> Tensor | TableSpec:
    """The specification of a parameter, which may be given by its shape or its values."""
    if isinstance(value, (Tensor, TableSpec)):
        return value
    if isinstance(value, np.ndarray):
        return Tensor(value.shape, dtype_of(value.dtype))
    return Tensor(tuple(value))


def _parameter_spec(
    name: str, value: Tensor | TableSpec | Sequence[int] | NDArray[Any]
) -> types_pb2.ParameterSpec:
    try:
        spec = spec_of(value).to_proto(name)
    except (TypeError, NotImplementedError):  # the latter of a memoryview with several dimensions
        if isinstance(value, (Tensor, TableSpec)):
            raise
        kind = "a scalar" if isinstance(value, np.generic) else type(value).__name__
        raise error(
            "REQUEST_INVALID",
            f"parameter {name}: value={kind} allowed=a NumPy array, a shape such "
            "as (2, 3), a Tensor or a TableSpec of tensorhold",
        ) from None
    if not isinstance(value, (Tensor, TableSpec, np.ndarray, tuple, list)):
        warnings.warn(
            f"parameter {name}: a {type(value).__name__} is taken for the shape of zeros: give "
            f"values as a NumPy array, and a shape as a tuple",
            stacklevel=1,
        )
    return spec


def parameter_specs(
    parameters: Mapping[str, Tensor | TableSpec | Sequence[int] | NDArray[Any]],
) -> list[types_pb2.ParameterSpec]:
    """The parameters of a new model; tables of texts come after all others."""
    if not hasattr(parameters, "items"):
        raise error(
            "REQUEST_INVALID",
            f"parameters: value={type(parameters).__name__} allowed=arrays or shapes by name, as "
            '{"w": array}',
        )
    texts = [
        _texts.spec(name)
        for name, value in parameters.items()
        if isinstance(value, TableSpec) and value.texts
    ]
    return [_parameter_spec(name, value) for name, value in parameters.items()] + texts


def enum_of(kind: Any, what: str, name: str, prefix: str = "") -> Any:
    """The protocol's number of a name; 0 if it is empty."""
    if not name:
        return 0
    names = [one.removeprefix(prefix) for one in kind.DESCRIPTOR.values_by_name]
    if name.upper() not in names:
        allowed = ", ".join(one for one in names if not one.endswith("UNSPECIFIED")).lower()
        raise error("REQUEST_INVALID", f'{what}: value="{name}" allowed={allowed}')
    return kind.Value(prefix + name.upper())
