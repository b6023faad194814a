"""Rows of tables in state dicts: of each table the tensors NAME.keys and NAME.values."""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch

from tensorhold._push_check import _not_finite, check_magnitudes
from tensorhold._rows import Keys, Values
from tensorhold._texts import decoded
from tensorhold.client import Client
from tensorhold.errors import error
from tensorhold.model import Model
from tensorhold.tables import Table
from tensorhold.torch._lookup import _Rows
from tensorhold.torch.embedding import _related
from tensorhold.versions import Version

_PORTION = 1 << 24
"""Values that are pushed at once."""


def pull(client: Client, model: Model, version: str | None) -> dict[str, torch.Tensor]:
    """All rows that were ever written, int64 of n and float32 of n and the table's dim."""
    rows: dict[str, torch.Tensor] = {}
    for name, table in model.tables.items():
        parts = list(client.scan_rows(table, version))
        keys = [np.empty(0, np.int64), *(some for some, _ in parts)]
        values = [np.empty((0, table.dim), np.float32), *(some for _, some in parts)]
        rows[f"{name}.keys"] = torch.from_numpy(np.concatenate(keys))
        rows[f"{name}.values"] = torch.from_numpy(np.concatenate(values))
    return rows


def rows_of(model: Model, state: Mapping[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    """The entries of a state dict that are rows of the model's tables.

    Raises:
        InvalidError: SHAPE_INVALID, DTYPE_INVALID, NONFINITE.
    """
    rows: dict[str, torch.Tensor] = {}
    for name, table in model.tables.items():
        pair = (f"{name}.keys", f"{name}.values")
        if any(one in model or one not in state for one in pair):
            continue
        keys, values = (state[one] for one in pair)
        if keys.dtype != torch.int64 or keys.dim() != 1 or values.shape != (len(keys), table.dim):
            raise error(
                "SHAPE_INVALID",
                f"rows of {name}: keys {keys.dtype} {list(keys.shape)}, values "
                f"{list(values.shape)}; allowed=int64 [n], [n, {table.dim}]",
            )
        if values.element_size() < 4 and any(one.texts is table for one in model.tables.values()):
            raise error(
                "DTYPE_INVALID",
                f"{pair[1]} are the texts of keys, which rounding garbles: value={values.dtype} "
                f"allowed=torch.float32; leave them out when a state dict is converted",
            )
        portions = values.detach().split(max(1, _PORTION // table.dim))  # type: ignore[no-untyped-call]
        for portion in (one.float().cpu() for one in portions):
            if not model.spec.allow_nonfinite and not portion.isfinite().all():
                raise _not_finite(f"an element of {pair[1]}")
            check_magnitudes(table, portion.numpy())
        rows |= {pair[0]: keys, pair[1]: values}
    return rows


def push(client: Client, model: Model, rows: Mapping[str, torch.Tensor]) -> None:
    """Assigns rows as `rows_of` gives them; others of the table stay."""
    for name, table in model.tables.items():
        if f"{name}.keys" in rows:
            keys, values = rows[f"{name}.keys"], rows[f"{name}.values"]
            if table.optimizer == "ftrl":
                warnings.warn(
                    f"ftrl computes rows of {name} from its state, so their next gradients undo "
                    f"these values: to go on training from an earlier state, use roll_back",
                    stacklevel=3,
                )
            portion = max(1, _PORTION // table.dim)
            for at in range(0, len(keys), portion):
                some = values[at : at + portion].detach().cpu().float().contiguous().numpy()
                ids = keys[at : at + portion].cpu().numpy()
                if any(one.texts is table for one in model.tables.values()):
                    ids, some = _intact_texts(table, ids, some)
                client.push_rows(table, ids, some)


def _intact_texts(table: Table, keys: Keys, rows: Values) -> tuple[Keys, Values]:
    """Leaves out texts that are not those of their keys; a cut one can't be checked."""
    texts = (one or "" for one in decoded(rows))
    pairs = zip(keys.tolist(), texts, strict=True)
    intact = np.array([table.key(text) == key or text.endswith("…") for key, text in pairs])
    if not intact.all():
        warnings.warn(
            f"{(~intact).sum()} texts in {table.name}.values are garbled, and are not stored: save "
            f"them without a codec",
            stacklevel=1,
        )
    return keys[intact], rows[intact]


def embeddings_in(model: Model, into: torch.nn.Module | Mapping[str, Any]) -> list[_Rows]:
    """A module's embeddings over the tables of a model."""
    inner = torch.nn.Module.modules(into) if isinstance(into, torch.nn.Module) else ()
    return [one for one in inner if isinstance(one, _Rows) and one.table.model.id == model.id]


def looked_up(model: Model, into: torch.nn.Module | Mapping[str, Any]) -> set[str]:
    """The names of their tables."""
    return {one.table.name for one in embeddings_in(model, into)}


def warn_of_related(model: Model, into: torch.nn.Module | Mapping[str, Any] | None) -> None:
    """Warns if a module takes a model's weights, and has its rows from another one."""
    inner = torch.nn.Module.modules(into) if isinstance(into, torch.nn.Module) else ()
    right = looked_up(model, {} if into is None else into)
    for table in (one.table for one in inner if isinstance(one, _Rows)):
        own = model.tables.get(table.name, table)
        if own.id != table.id and (_related(own, table) or own.name not in right):
            warnings.warn(
                f'the module takes the weights of "{model.name}", and an embedding in it looks up '
                f"{table.name} of another model, as after a fork or rollback: make it anew of "
                f"client.model(…).table(…)",
                stacklevel=3,
            )


def warn_of_unpinned(
    model: Model, into: torch.nn.Module | Mapping[str, Any] | None, version: Version
) -> None:
    """Warns if a module takes the weights of a version, and looks up other rows."""
    embeddings = [] if into is None else embeddings_in(model, into)
    if other := {one.table.name for one in embeddings if one._pinned != version.id}:
        warnings.warn(
            f'the module takes the weights of version "{version.name}", and its embeddings look '
            f"up other rows of {', '.join(sorted(other))}: call their pin(version) first",
            stacklevel=3,
        )


def warn_left_out(model: Model, into: torch.nn.Module | Mapping[str, Any] | None) -> None:
    """Warns if a state dict lacks rows that its module or model has."""
    missing = set(model.tables) if into is None else looked_up(model, into)
    if missing:
        named = ", ".join(sorted(missing))
        warnings.warn(
            f'rows of tables of model "{model.name}" are not in the state dict ({named}): '
            f"rows=True adds them, rows=False leaves them out without this warning"
            + ("" if into is None else "; embeddings look up a version's rows only after pin"),
            stacklevel=3,
        )
