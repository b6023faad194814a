"""torch.distributed.checkpoint on the store: `dcp.save` and `dcp.load`, with resharding.

A checkpoint is a model: one parameter for each tensor, whole, whatever ranks its shards came from.
So a load with another sharding pulls slices, and any client can read it. What is no tensor (step
counters, hyper-parameters) must be plain values, and lies as JSON text in the model
`NAME.objects`, which is written first: nothing is pickled. The model becomes visible when all ranks
have written. How one checkpoint replaces another is in `_staging`.

    dcp.save(state, storage_writer=StoreWriter(client, "run-7/step-1000"))
    dcp.load(state, storage_reader=StoreReader(client, "run-7/step-1000"))
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import io
import json
import logging
import os
import re
import threading
import uuid
import warnings
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch.distributed.checkpoint.default_planner import DefaultSavePlanner
from torch.distributed.checkpoint.metadata import (
    BytesStorageMetadata,
    ChunkStorageMetadata,
    Metadata,
    TensorProperties,
    TensorStorageMetadata,
)
from torch.distributed.checkpoint.planner import (
    LoadItemType,
    LoadPlan,
    LoadPlanner,
    ReadItem,
    SavePlan,
    SavePlanner,
    WriteItem,
    WriteItemType,
)
from torch.distributed.checkpoint.storage import StorageReader, StorageWriter, WriteResult
from torch.futures import Future
from torch.torch_version import TorchVersion

from tensorhold._push_check import check_range
from tensorhold._specs import parameter_specs, with_codecs
from tensorhold.client import Client
from tensorhold.errors import ExistsError, TensorholdError, error
from tensorhold.model import Model, Tensor
from tensorhold.torch._conversion import DTYPES, to_numpy, torch_dtype
from tensorhold.torch._holders import send_before_restoring
from tensorhold.torch._staging import OBJECTS as OBJECTS
from tensorhold.torch._staging import SAVE, commit, find, settle, staged_models, staging_name

logger = logging.getLogger("tensorhold")

_DICTS: dict[str, type[Any]] = {"Counter": Counter, "OrderedDict": OrderedDict}
"""Kinds of dicts that come back as such; others come back plain."""
_PLACEHOLDER = "no tensors"
"""Name of the empty tensor of a checkpoint without others: a model needs one."""
_TEXT = "json"
_RANK = "tensorhold.checkpoint_rank"
"""Metadata of a checkpoint that was saved with `use_collectives=False`: whose part it is."""
_NAME_BYTES = 512
"""The servers' limit for the name of a model."""


def delete_checkpoint(client: Client, name: str) -> None:
    """Deletes a checkpoint that StoreWriter wrote, and what unfinished saves of it have left."""
    for model in [name] if _has_other_objects(client, name) else [name, name + OBJECTS]:
        try:
            client.delete_model(model, loading=True)
        except LookupError:
            continue
    settle(client, name, staged_models(client, name))


def _has_other_objects(client: Client, name: str) -> bool:
    """Whether a model that no save has made has the name for a checkpoint's plain values."""
    try:
        return list(client.model(name + OBJECTS, loading=True)) != [_TEXT]
    except LookupError:
        return False


def _no_weights(tensors: Mapping[str, Tensor], names: Sequence[str]) -> set[str]:
    """Names of counters and of optimizers' state: a second moment that became 0 unbounds a step.

    Args:
        names: of all entries. An optimizer's `state` has `param_groups` beside it.
    """
    groups = (re.match(r"(.*\.|)param_groups(\.|$)", name) for name in names)
    states = tuple({found[1] + "state." for found in groups if found})
    return {
        name
        for name, one in tensors.items()
        if name.startswith(states) or "exp_avg_sq" in name or set(one.shape) <= {1}
    }


@dataclasses.dataclass(frozen=True)
class _Save:
    """A save that has begun, as its coordinator knows it.

    Args:
        name: of the checkpoint.
        replaced: the checkpoint that keeps the name while `model` is written under another.
        only_rank: whether no other rank writes to the model.
    """

    name: str
    model: Model
    replaced: Model | None
    only_rank: bool


class StoreWriter(StorageWriter):
    """Writes a checkpoint into a model of the store.

    Args:
        client: of this rank. A save has its own connection, so `async_save` outlives its close.
        name: of the model; it must not exist.
        overwrite: a model of that name is replaced once the new one is complete, and stays if the
            save fails. Until then the store holds both.
        codec: as for `create_from_module`. The state of optimizers, and single numbers, stay exact
            unless a pattern matches nothing else.
        allow_nonfinite: tensors may have NaN and infinities, such as masks and a best loss so far.
    """

    def __init__(
        self,
        client: Client,
        name: str | os.PathLike[str],
        *,
        overwrite: bool = False,
        codec: str | Sequence[str] = "",
        allow_nonfinite: bool = False,
    ) -> None:
        self._given = client
        self._own: Client | None = None
        self._name = os.fspath(name)
        self._overwrite = overwrite
        self._codec = codec
        self._allow_nonfinite = allow_nonfinite
        self._metadata: dict[str, str] = {}
        self._save: _Save | None = None
        """Until it ends on this rank: it is not told if another one fails."""

    @property
    def _client(self) -> Client:
        """The connection of the present save."""
        if self._own is None:
            self._own = Client(self._given._loop, self._given.core._in_child())
        return self._own

    def _disconnect(self) -> None:
        own, self._own, self._save = self._own, None, None
        if own is not None:
            own.close()

    @contextlib.contextmanager
    def _saving(self) -> Iterator[None]:
        """A part of a save, which ends it if it fails."""
        try:
            yield
        except BaseException as failure:
            if threading.current_thread() is not threading.main_thread():  # nobody may ask
                logger.error('checkpoint "%s" was not saved: %r', self._name, failure)
            self._disconnect()
            raise

    def reset(self, checkpoint_id: str | os.PathLike[str] | None = None) -> None:
        if checkpoint_id is not None:
            self._name = str(checkpoint_id)

    def set_up_storage_writer(self, is_coordinator: bool, *args: Any, **kwargs: Any) -> None:
        alone = not kwargs.get("use_collectives", True)
        self._metadata = {_RANK: str(kwargs.get("rank", 0))} if alone else {}

    def prepare_local_plan(self, plan: SavePlan) -> SavePlan:
        return plan

    def prepare_global_plan(self, plans: list[SavePlan]) -> list[SavePlan]:
        with self._saving():
            if self._save is not None and self._save.name == self._name:
                self._abandon(self._save.model, RuntimeError("another rank has failed"))
            return self._begin(plans)

    def _abandon(self, model: Model, why: BaseException) -> None:
        self._client._loop.run(self._client.core._catalog.abandon(model, why))

    def _begin(self, plans: list[SavePlan]) -> list[SavePlan]:
        if not all(getattr(plan, "usable", True) for plan in plans):
            raise error(
                "REQUEST_INVALID",
                "enable_plan_caching of the planner: value=True allowed=False, since each "
                "checkpoint is a new model, and a cached plan names none of its tensors",
            )
        tensors: dict[str, Tensor] = {}
        for item in (item for plan in plans for item in plan.items):
            if item.type is not WriteItemType.BYTE_IO:
                tensors[item.index.fqn] = self._tensor(item)
        if _has_other_objects(self._client, self._name):
            raise error(
                "MODEL_EXISTS",
                f'checkpoint "{self._name}" needs the name of model "{self._name}{OBJECTS}" for '
                f"its plain values: save it under another name",
            )
        # A model has a parameter at least; a checkpoint may have objects only.
        exact = _no_weights(tensors, [item.index.fqn for plan in plans for item in plan.items])
        tensors = with_codecs(self._codec, tensors, exact) or {_PLACEHOLDER: Tensor((0,))}
        save = uuid.uuid4().hex

        def create(name: str) -> Model:
            return self._client.create_model(
                name,
                tensors,
                loading=True,
                allow_nonfinite=self._allow_nonfinite,
                metadata=self._metadata | {SAVE: save},
            )

        staged = None
        if self._overwrite:
            parameter_specs(tensors)  # what is refused deletes nothing
            if self._metadata:
                self._warn_of_other_rank()
            staged = self._stage(create, staging_name(self._name, save))
            if staged is None:
                delete_checkpoint(self._client, self._name)
        model, replaced = staged or (self._create_in_place(create), None)
        self._save = _Save(self._name, model, replaced, only_rank=len(plans) == 1)
        return [dataclasses.replace(plan, storage_data=(model.name, model.id)) for plan in plans]

    def _create_in_place(self, create: Callable[[str], Model]) -> Model:
        try:
            return create(self._name)
        except ExistsError as failure:
            found = find(self._client, self._name)
            if found is None or not found.loading or SAVE not in found.metadata:
                raise
            raise error(
                "MODEL_EXISTS",
                f'a save of checkpoint "{self._name}" has not ended. If it has failed on some '
                f"rank, save with its StoreWriter or overwrite=True, or call delete_checkpoint",
            ) from failure

    def _stage(self, create: Callable[[str], Model], name: str) -> tuple[Model, Model] | None:
        """The new model beside the old checkpoint; None if there is none, or it can't stay."""
        settle(self._client, self._name, staged_models(self._client, self._name))
        old = find(self._client, self._name)
        if old is None or old.loading:
            return None
        if (size := len((name + OBJECTS).encode())) > _NAME_BYTES:
            self._warn_of_deleting(f"bytes of its staging name: value={size} limit={_NAME_BYTES}")
            return None
        try:
            self._client.rename_model(old, old.name)  # changes nothing; servers before 0.3 refuse
        except TensorholdError as failure:
            if failure.reason not in ("REQUEST_INVALID", "UNIMPLEMENTED"):
                raise
            self._warn_of_deleting(failure)
            return None
        try:
            return create(name), old
        except PermissionError:
            self._warn_of_deleting(f'that takes a grant to manage "{self._name}*"')
            return None

    def _warn_of_deleting(self, why: object) -> None:
        warnings.warn(
            f'checkpoint "{self._name}" is deleted before the new one is written, and is lost if '
            f"the save fails. The new one can't be written beside it: {why}",
            stacklevel=1,
        )

    def _warn_of_other_rank(self) -> None:
        """Warns of another rank's part. That is no error, since it may be an earlier job's."""
        try:
            rank = self._client.model(self._name, loading=True).metadata.get(_RANK)
        except LookupError:
            return
        if rank not in (None, self._metadata[_RANK]):
            warnings.warn(
                f'rank {self._metadata[_RANK]} deletes what rank {rank} saved as "{self._name}": '
                f"with use_collectives=False, give each rank a name of its own",
                stacklevel=1,
            )

    def _tensor(self, item: WriteItem) -> Tensor:
        data = item.tensor_data
        assert data is not None
        dtype = data.properties.dtype
        if dtype not in DTYPES:
            raise error("DTYPE_INVALID", f"{item.index.fqn}: value={dtype} is not stored")
        return Tensor(tuple(data.size), DTYPES[dtype])

    def write_data(self, plan: SavePlan, planner: SavePlanner) -> Future[list[WriteResult]]:
        done: Future[list[WriteResult]] = Future()
        name, model_id = plan.storage_data
        own = self._save if self._save is not None and self._save.model.id == model_id else None
        with self._saving():
            model = self._begun(name, model_id) if own is None else own.model
            try:
                done.set_result(self._write(model, plan, planner))
            except BaseException as failure:
                if own is not None and own.only_rank:  # others would fail, and hide the cause
                    self._abandon(model, failure)
                raise
        if own is None:  # only the coordinator finishes
            self._disconnect()
        return done

    def _write(self, model: Model, plan: SavePlan, planner: SavePlanner) -> list[WriteResult]:
        if any(item.type is WriteItemType.BYTE_IO for item in plan.items):
            _warn_of_transforming(planner)
        results = []
        values: dict[str, np.ndarray[Any, Any]] = {}
        index: dict[str, Any] = {}
        for item in plan.items:
            fqn = item.index.fqn
            if item.type is WriteItemType.BYTE_IO:
                text = _to_json(fqn, planner.lookup_object(item.index))  # type: ignore[attr-defined]
                results.append(WriteResult(item.index, len(text), (fqn, text)))
                continue
            tensor = planner.resolve_data(item)
            assert isinstance(tensor, torch.Tensor)
            if fqn in values:  # another shard of the same tensor
                self._client.push(model, values, index=index)
                values, index = {}, {}
            values[fqn] = to_numpy(fqn, tensor)
            check_range(model[fqn], values[fqn])
            assert item.tensor_data is not None
            chunk = item.tensor_data.chunk
            if tuple(chunk.sizes) != model[fqn].shape:
                index[fqn] = _index(chunk.offsets, chunk.sizes)
            results.append(WriteResult(item.index, tensor.nbytes, None))
        self._client.push(model, values, index=index)
        return results

    def _begun(self, name: str, model_id: int) -> Model:
        """The model that this save writes, unless a later save has deleted it."""
        model = find(self._client, name)
        if model is None or model.id != model_id:
            raise error("STALE", f'model "{name}" of this save was deleted, as by a later save')
        return model

    def finish(self, metadata: Metadata, results: list[list[WriteResult]]) -> None:
        with self._saving():
            self._publish(metadata, results)
        self._disconnect()

    def _publish(self, metadata: Metadata, results: list[list[WriteResult]]) -> None:
        if self._save is None:
            raise error("STALE", "saves that overlap need a StoreWriter each")
        model, replaced = self._save.model, self._save.replaced
        # The objects of a save that has replaced this one are not to be touched.
        name = self._begun(model.name, model.id).name + OBJECTS
        objects = dict(
            one.storage_data for some in results for one in some if one.storage_data is not None
        )
        paths, save = _paths(metadata.planner_data), model.metadata[SAVE]
        text = json.dumps({"objects": objects, "paths": paths, "save": save})
        encoded = np.frombuffer(text.encode(), np.uint8)
        try:
            self._client.create_model(name, {_TEXT: encoded})
        except TensorholdError as failure:
            if failure.reason != "MODEL_EXISTS":
                raise
            self._client.delete_model(name)
            self._client.create_model(name, {_TEXT: encoded})
        self._client.publish(model)
        if replaced is not None:
            commit(self._client, model, replaced)

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: str | os.PathLike[str]) -> bool:
        return 1 <= len(str(checkpoint_id).encode()) <= 500


class StoreReader(StorageReader):
    """Reads a checkpoint, or any other model of the store, with the sharding that is asked for."""

    def __init__(self, client: Client, name: str | os.PathLike[str]) -> None:
        self._client = client
        self._name = os.fspath(name)
        self._model: Model | None = None
        self._objects: dict[str, str] = {}

    def reset(self, checkpoint_id: str | os.PathLike[str] | None = None) -> None:
        if checkpoint_id is not None:
            self._name = str(checkpoint_id)
        self._model = None

    def read_metadata(self, *args: Any, **kwargs: Any) -> Metadata:
        self.reset()  # the name may have gone to another checkpoint since the last load
        model = self._open()
        tensors: dict[str, Any] = {
            one.name: TensorStorageMetadata(
                properties=TensorProperties(dtype=torch_dtype(one)),
                size=torch.Size(one.shape),
                chunks=[
                    ChunkStorageMetadata(
                        offsets=torch.Size([0] * len(one.shape)), sizes=torch.Size(one.shape)
                    )
                ],
            )
            for one in model.values()
            if (one.name, one.shape) != (_PLACEHOLDER, (0,))
        }
        tensors |= {alias: tensors[model[alias].name] for alias in model.aliases}
        paths = {key: (key,) for key in tensors}
        if parsed := self._objects_of(model):
            self._objects = dict(parsed["objects"])
            paths = {key: tuple(path) for key, path in parsed["paths"].items()}
            tensors.update({key: BytesStorageMetadata() for key in self._objects})
        return Metadata(state_dict_metadata=tensors, planner_data=paths)

    def _objects_of(self, model: Model) -> dict[str, Any] | None:
        """The parsed JSON that was saved with a model; None if its name has none, or another's."""
        name, save = self._name + OBJECTS, model.metadata.get(SAVE)
        # Staged ones may be renamed between the first two lookups.
        places = [name] if save is None else [name, staging_name(self._name, save) + OBJECTS, name]
        parsed: dict[str, Any] | None = None
        for place in places:
            try:
                parsed = json.loads(self._client.pull(place)[_TEXT].tobytes())
            except LookupError:
                continue  # such as of a model that was not written by StoreWriter
            if parsed is not None and parsed.get("save") == save:
                return parsed
        if parsed is not None:
            warnings.warn(
                f'model "{name}" has the plain values of another checkpoint than "{self._name}", '
                f"so they are not loaded: rename or copy a checkpoint together with its {OBJECTS}",
                stacklevel=1,
            )
        return None

    def _open(self) -> Model:
        if self._model is None:
            self._model = self._client.model(self._name)
        return self._model

    def set_up_storage_reader(
        self, metadata: Metadata, is_coordinator: bool, *args: Any, **kwargs: Any
    ) -> None:
        self._open()

    def prepare_local_plan(self, plan: LoadPlan) -> LoadPlan:
        return dataclasses.replace(plan, storage_data=(self._name, self._open().id))

    def prepare_global_plan(self, plans: list[LoadPlan]) -> list[LoadPlan]:
        opened = {plan.storage_data for plan in plans}
        if len(opened) > len({name for name, _ in opened}):  # ranks may load different names
            raise error(
                "STALE",
                f'checkpoint "{self._name}" was replaced while the ranks opened it: load it again',
            )
        return plans

    def read_data(self, plan: LoadPlan, planner: LoadPlanner) -> Future[None]:
        model = self._open()
        send_before_restoring(self._client, model)
        whole: dict[str, ReadItem] = {}
        for item in plan.items:
            fqn = item.storage_index.fqn
            if item.type is LoadItemType.BYTE_IO:
                # The planner loads what torch.save made: it is made here, of parsed JSON.
                data = io.BytesIO()
                torch.save(_revived(json.loads(self._objects[fqn])), data)
                data.seek(0)
                planner.load_bytes(item, data)
            elif tuple(item.lengths) == model[fqn].shape and fqn not in whole:
                whole[fqn] = item
            else:
                at = _index(item.storage_offsets, item.lengths)
                self._take(planner, item, self._client.pull_slice(model[fqn], at))
        pulled = self._client.pull(model, whole)
        for fqn, item in whole.items():
            self._take(planner, item, pulled[fqn])
        done: Future[None] = Future()
        done.set_result(None)
        return done

    def _take(self, planner: LoadPlanner, item: ReadItem, values: Any) -> None:
        parameter = self._open()[item.storage_index.fqn]
        target = planner.resolve_tensor(item).detach()
        source = torch.from_numpy(values)
        if not parameter.computable and source.dtype != torch_dtype(parameter):
            source = source.view(torch_dtype(parameter))
        if target.shape != source.shape:
            raise error(
                "SHAPE_INVALID",
                f"{parameter.name}: value={list(source.shape)} allowed={list(target.shape)}",
            )
        target.copy_(source)
        planner.commit_tensor(item, target)

    @classmethod
    def validate_checkpoint_id(cls, checkpoint_id: str | os.PathLike[str]) -> bool:
        return StoreWriter.validate_checkpoint_id(checkpoint_id)


def _warn_of_transforming(planner: SavePlanner) -> None:
    """Tells of a planner's own code for plain values, whose result would be a pickle."""
    for method in "resolve_data", "transform_object":
        if getattr(type(planner), method, None) is not getattr(DefaultSavePlanner, method):
            logger.warning("%s of the planner gets tensors only, no plain values", method)


def _index(offsets: Any, sizes: Any) -> tuple[slice, ...]:
    return tuple(slice(o, o + n) for o, n in zip(offsets, sizes, strict=True))


def _to_json(fqn: str, value: Any) -> str:
    try:
        return json.dumps(_plain(value))
    except TypeError as unknown:
        raise error(
            "DTYPE_INVALID",
            f"{fqn}: {unknown}; only tensors and numbers, text, bytes, None, lists, tuples and "
            f"dicts of them are stored: nothing is pickled. Put tensors in lists, not in tuples",
        ) from None


def _plain(value: Any) -> Any:
    """As JSON has it; a tuple as {"tuple": […]}, a dict as {"dict": [[key, value], …]}.

    Bytes as {"bytes": base64}.
    """
    if isinstance(value, (np.bool_, np.integer, np.floating)):  # such as a rate of np.cos
        value = value.item()
    elif isinstance(value, (TorchVersion, np.str_)):
        value = str(value)
    elif isinstance(value, torch.Size):
        value = tuple(value)
    if value is None or type(value) in (bool, int, float, str):
        return value
    if type(value) is bytes:
        return {"bytes": base64.b64encode(value).decode()}
    if type(value) is list:
        return [_plain(one) for one in value]
    if type(value) is tuple:
        return {"tuple": [_plain(one) for one in value]}
    if isinstance(value, dict):
        kind = {"type": type(value).__name__} if type(value) in _DICTS.values() else {}
        return {"dict": [[_plain(key), _plain(one)] for key, one in value.items()], **kind}
    raise TypeError(f"value={type(value).__name__}")


def _revived(value: Any) -> Any:
    if isinstance(value, list):
        return [_revived(one) for one in value]
    if isinstance(value, dict):
        if "bytes" in value:
            return base64.b64decode(value["bytes"])
        if "tuple" in value:
            return tuple(_revived(one) for one in value["tuple"])
        plain = {_revived(key): _revived(one) for key, one in value["dict"]}
        return _DICTS.get(value.get("type", ""), dict)(plain)
    return value


def _paths(planner_data: Any) -> dict[str, Any]:
    return {key: list(path) for key, path in (planner_data or {}).items()}
