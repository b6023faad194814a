"""Folders through which inference engines follow a model by what has changed."""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any, Literal, Protocol
from weakref import WeakValueDictionary

import numpy as np

from tensorhold._arrays import Array
from tensorhold._engine_files import (
    NO_SAFETENSORS,
    EngineFiles,
    SparseDiskFiles,
    Stored,
    WeightVersionFiles,
    differing,
    is_weights,
    read_safetensors,
    replace,
    write_safetensors,
)
from tensorhold._specs import NUMPY
from tensorhold.errors import TensorholdError, error

Engine = Literal["vllm", "sglang"]
logger = logging.getLogger("tensorhold")
WEIGHTS_FILE = ".weights.safetensors"
BOOT = Path("/proc/sys/kernel/random/boot_id")


class Sealed(Protocol):
    """A `Version`."""

    @property
    def id(self) -> int: ...

    @property
    def sealed(self) -> datetime: ...

    @property
    def name(self) -> str: ...


class Source(Protocol):
    """A model's `Versions`, which open folders and so can't be imported here."""

    @property
    def core(self) -> Any: ...

    def get(self, name: str) -> Sealed: ...

    def list(self) -> Sequence[Sealed]: ...

    def tags(self) -> Mapping[str, Sealed]: ...

    def copy(self, version: Any, out: Any = None) -> Any: ...

    def model_of(self, version: Any) -> Any: ...

    def _of(self, model: Any) -> Source: ...


class EngineFolder:
    """A folder with numbered updates, each of what has changed since the one before.

    `Versions.engine_folder` opens it. An engine that was away, or starts again with its checkpoint,
    finds all that it has missed. One process writes to a folder; `tensorhold watch --deltas` can
    continue it. It has the model in memory, and another copy in the folder.

    Example:
        folder = versions.engine_folder("/srv/llama", "/models/llama", "vllm")
        for version in versions.watch(latest=True):
            number = folder.update(version)
            requests.post(f"{engine}/update_weights", json={"update_info": {"version": number}})
    """

    def __init__(
        self, versions: Source, folder: str | Path, checkpoint: str | Path, engine: Engine
    ) -> None:
        self._versions, self._folder = versions, Path(folder).absolute()
        self._checkpoint = Path(checkpoint).absolute()
        if engine not in ("vllm", "sglang"):
            raise error("ENGINE_UNKNOWN", f"engine: value={engine} allowed=vllm, sglang")
        if engine == "vllm" and self._folder.resolve() == self._checkpoint.resolve():
            raise error(
                "FOLDER_IN_USE",
                f"{folder} is the checkpoint, of which updates would seem a part: name another",
            )
        if self._folder.is_file():
            raise error("FOLDER_IN_USE", f"{folder} is a file: name a folder for the updates")
        state, start = self._state(), self._start()
        self._versions = self._edition(start)
        model = self._versions.core.model
        self._folder.mkdir(parents=True, exist_ok=True)
        self._lock = _lock(self._folder.resolve())
        self._files: EngineFiles = (
            SparseDiskFiles(self._folder, self._checkpoint)
            if engine == "vllm"
            else WeightVersionFiles(self._folder, self._checkpoint)
        )
        own = {"engine": engine.upper(), "model": model.id, "name": model.name}
        initial: dict[str, Any] = {**own, "checkpoint": state, "updates": [], "boot": ""}
        self._ledger = _read_ledger(self._folder / "versions.json") or initial
        known = [self._ledger.get(key) == value for key, value in own.items()]
        continued = known[0] and any(known[1:])  # another model may have taken the name
        if self._ledger["updates"] and not continued:
            raise error(
                "FOLDER_IN_USE",
                f"{folder} has updates for {self._ledger['engine']} of the model "
                f"{self._ledger.get('name')}; value={engine}, {model.name}: name another folder",
            )
        self._ledger |= own
        weights = self._folder / WEIGHTS_FILE
        try:
            found = _specs(read_safetensors(weights)) == _specs(start)
        except (FileNotFoundError, *NO_SAFETENSORS):  # `tensorhold watch` writes the header last
            found = False
        if not found:
            if self._ledger["boot"]:  # which would be believed of these weights, too
                self._save(self._ledger["updates"], "")
            write_safetensors(weights, start, {"format": "pt"})
        self._weights = read_safetensors(weights, "r+")
        there = [one for one in self._ledger["updates"] if self._files.exists(one["number"])]
        self._last: dict[str, Any] | None = there[-1] if there else None
        if (highest := self._files.highest()) > self.number:
            raise error(
                "FOLDER_IN_USE",
                f"{folder} has an update {highest} that versions.json does not list, and engines "
                "would take new ones for old ones: name another folder, and start the engine again",
            )
        if not there and len(self._ledger["updates"]) > 1:  # a first one may have been cut short
            raise error(
                "FOLDER_IN_USE",
                f"the updates in {folder} were deleted, and engines would take new ones for old "
                "ones: name another folder, and start the engine again",
            )
        if not there:  # engines may run with the first checkpoint that the folder was opened with
            self._save([], "")
        boot = self._ledger["boot"] if there[-1:] == self._ledger["updates"][-1:] else ""
        self._turn = self._lock.turn = object()
        begins = self._last is None and state == self._ledger["checkpoint"]
        self._exact = bool(boot) and boot == _boot() if found else begins
        self._copy: Any = None
        """A `ModelCopy`, once there was an update."""

    def _start(self) -> dict[str, Stored]:
        """The tensors that the engine starts with."""
        try:
            return self._read_start()
        except TensorholdError:  # some are a ValueError, too
            raise
        except (OSError, *NO_SAFETENSORS) as why:
            raise error(
                "CHECKPOINT_INVALID",
                f"{self._checkpoint} can't be read ({why!r}): name a folder of whole .safetensors "
                "files",
            ) from why

    def _read_start(self) -> dict[str, Stored]:
        tensors: dict[str, Stored] = {}
        whole, index = (self._checkpoint / f"model.safetensors{end}" for end in ("", ".index.json"))
        if whole.exists():  # as transformers chooses
            files = [whole]
        elif index.exists():
            parts = set(json.loads(index.read_bytes())["weight_map"].values())
            files = [self._checkpoint / part for part in sorted(parts)]
        else:
            files = sorted(self._checkpoint.glob("[!.]*.safetensors"))
        for file in files:
            tensors |= read_safetensors(file)
        if not tensors:
            raise error(
                "CHECKPOINT_INVALID",
                f"{self._checkpoint} has no .safetensors file: name a folder that has",
            )
        return tensors

    def _state(self) -> str:
        """The sums of its files' sizes and times: any may be replaced, also by an older one."""
        try:
            files = [file.stat() for file in self._checkpoint.iterdir() if is_weights(file)]
        except (FileNotFoundError, NotADirectoryError):  # as while another one takes its place
            files = []
        changed = sum(file.st_mtime_ns // 1_000_000 for file in files)
        return f"{sum(file.st_size for file in files)} bytes, changed at {changed}"

    def _check(self, model: Any, tensors: Mapping[str, Stored]) -> None:
        """Raises an error if the engine starts with other tensors than a model has."""
        start = _specs(tensors)
        known = {name: model[name] for name in start if name in model}  # tied ones, too
        ids = {one.id for one in known.values()}
        missing = [name for name, one in model.items() if one.id not in ids]
        for name in [*start, *missing]:
            one = known.get(name, model.get(name))
            own = (one.dtype, one.shape) if one else None
            if start.get(name) != own:
                raise error(
                    "CHECKPOINT_INVALID",
                    f"{name} is {start.get(name, 'missing')} in {self._checkpoint}, and "
                    f"{own or 'missing'} in {model.name}: the engine must start with its "
                    "checkpoint",
                )

    def _edition(self, tensors: Mapping[str, Stored]) -> Source:
        """The versions through an upload with these tensors: the opened one, or a tagged one."""
        try:
            self._check(self._versions.core.model, tensors)
        except TensorholdError:
            for tagged in self._versions.tags().values():
                with suppress(TensorholdError):
                    model = self._versions.model_of(tagged)
                    self._check(model, tensors)
                    return self._versions._of(model)
            raise
        return self._versions

    @property
    def number(self) -> int:
        """The number of the last update; 0: the engine's checkpoint is what holds."""
        return self._last["number"] if self._last else 0

    @property
    def version(self) -> str | None:
        """The version that the last update leads to.

        None if there is no update, that version was deleted, or the checkpoint or the folder was
        replaced since: then an engine needs another update.
        """
        if self._last is None or self._state() != self._ledger["checkpoint"]:
            return None
        then = self._then() if self._lock.holds(self._folder) else None
        return then.name if then else None

    def update(self, version: Sealed | str) -> int:
        """Writes an update that leads from the last one to a version, later or earlier.

        Returns:
            its number, for the engine: it is there whole. Tell engines the latest: with an older
            one, they may have the weights of another version.
        """
        if self._lock.turn is not self._turn:
            raise error("FOLDER_IN_USE", f"{self._folder} was opened again since: use that object")
        if not self._lock.holds(self._folder):
            raise error(
                "FOLDER_IN_USE",
                f"{self._folder} or its .lock was deleted or replaced: open it again, and start "
                "the engine again if the updates are gone",
            )
        to = self._versions.get(version) if isinstance(version, str) else version
        model = self._versions.model_of(to)
        start = self._state()
        if start != self._ledger["checkpoint"] or not self._exact:
            self._take_tensors_of_checkpoint(model)
        if model is not self._versions.core.model:  # an upload; earlier ones may be deleted
            self._check(model, self._weights)
            self._versions, self._copy = self._versions._of(model), None
            self._ledger["model"] = model.id
        unknown = self._why_whole(start)
        known = not unknown
        candidates = set(self._weights)
        # A call that is interrupted may leave it ahead of the weights, or still being written to.
        copy, self._copy = self._copy, None
        if copy is None:
            copy = self._versions.copy(to, self._arrays(model))
        else:
            changed = copy.update(to)
            if known and self._exact:
                candidates = {name for name in candidates if model[name].name in changed}
        self._exact = False
        number = self.number + 1
        updates = [one for one in self._ledger["updates"] if one["number"] < number][-999:]
        updates.append({"number": number, "version": to.name, **_identity(to)})
        self._save(updates, "")
        new = {name: self._flat(copy[model[name].name], name) for name in candidates}
        changes = {
            name: differing(self._weights[name].values, values)
            if known
            else np.arange(values.size, dtype=np.int64)
            for name, values in new.items()
        }
        for name, values in new.items():
            self._weights[name].values[changes[name]] = values[changes[name]]
        try:
            self._files.write(number, changes, self._weights)
        finally:
            if self._files.exists(number):  # no other update may get its number
                self._last = updates[-1]
        self._copy, self._exact = copy, True
        if unknown:
            logger.warning("%s: update %d has the whole model: %s", self._folder, number, unknown)
        try:  # before the ledger names a new checkpoint, so that a killed process repeats it
            self._files.tidy(number, self._weights, not known)
        except (OSError, MemoryError) as why:  # the update is there
            logger.warning("%s: updates that nobody needs take space: %r", self._folder, why)
        self._ledger["checkpoint"] = start
        self._save(updates, _boot())
        return number

    def _why_whole(self, start: str) -> str:
        """Why changes against the weights won't do, even once they are restored; "" if they do."""
        if start != self._ledger["checkpoint"]:
            return "the checkpoint was replaced"
        restored = self._exact or self._restore()
        if self._last is None:
            return self._files.unchangeable(self._weights)
        return "" if restored else f"what engines have is unknown: {self._last['version']} is gone"

    def _take_tensors_of_checkpoint(self, model: Any) -> None:
        """Another one may have more or fewer names of a tied tensor, or be of another model."""
        tensors = self._start()
        self._check(model, tensors)
        if _specs(tensors) != _specs(self._weights):
            self._exact, self._copy, self._weights = False, None, {}
            self._save(self._ledger["updates"], "")
            write_safetensors(self._folder / WEIGHTS_FILE, tensors, {"format": "pt"})
            self._weights = read_safetensors(self._folder / WEIGHTS_FILE, "r+")

    def _arrays(self, model: Any) -> dict[str, Array]:
        """One array for each parameter: a tied one has several names in the checkpoint."""
        return {
            model[name].name: np.empty(one.shape, NUMPY[one.dtype])
            for name, one in self._weights.items()
        }

    def _flat(self, array: Array, name: str) -> Array:
        return array.reshape(-1).view(self._weights[name].values.dtype)

    def _restore(self) -> bool:
        """Gives the weights the values of the last update; False if nobody has them any more."""
        if self._last is None:
            for name, one in self._start().items():
                self._weights[name].values[:] = one.values
            return True
        then = self._then()
        if then:
            model = self._versions.model_of(then)
            copy = self._versions.copy(then, self._arrays(model))
            for name, one in self._weights.items():
                one.values[:] = self._flat(copy[model[name].name], name)
        return bool(then)

    def _then(self) -> Sealed | None:
        """The version that the last update leads to; None if it is gone."""
        last = self._last or {}
        listed = (one for one in self._versions.list() if _identity(one).items() <= last.items())
        return next(listed, None)

    def _save(self, updates: list[dict[str, Any]], boot: str) -> None:
        self._ledger |= {"updates": updates, "boot": boot}
        replace(self._folder / "versions.json", [json.dumps(self._ledger).encode()])


def _read_ledger(file: Path) -> dict[str, Any] | None:
    """What a folder says of its updates; None if it is new."""
    try:
        found = json.loads(file.read_bytes())
    except FileNotFoundError:
        return None
    except ValueError:
        found = None
    if isinstance(found, dict) and found.keys() >= {"engine", "checkpoint", "updates", "boot"}:
        return found
    raise error("FOLDER_IN_USE", f"{file} is no list of updates: name another folder")


def _identity(version: Sealed) -> dict[str, int]:
    """What tells a version from those of another store, too, whose ids begin anew."""
    return {"id": version.id, "sealed": round(version.sealed.timestamp() * 1000)}


def _specs(tensors: Mapping[str, Stored]) -> dict[str, tuple[str, tuple[int, ...]]]:
    return {name: (one.dtype, one.shape) for name, one in tensors.items()}


class _Lock:
    """Keeps other processes from writing to a folder, for as long as somebody here does.

    The system releases such a lock when its process closes the file anywhere, so there is one.
    """

    def __init__(self, folder: Path) -> None:
        import fcntl  # not on Windows, where the rest of the client is of use

        self.turn = object()
        """Of the `EngineFolder` that was opened last: the others' state is out of date."""
        self._file = (folder / ".lock").open("w")
        try:
            fcntl.lockf(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            self._file.close()
            raise error(
                "FOLDER_IN_USE",
                f"another process writes to {folder}: end it, or name another folder",
            ) from None

    def holds(self, folder: Path) -> bool:
        """Not if the folder was deleted and made again."""
        path = folder / ".lock"
        return path.exists() and os.path.samestat(path.stat(), os.fstat(self._file.fileno()))


_LOCKS: WeakValueDictionary[Path, _Lock] = WeakValueDictionary()


def _lock(folder: Path) -> _Lock:
    lock = _LOCKS.get(folder)
    if lock is not None and not lock.holds(folder):
        lock.turn, lock = object(), None
    _LOCKS[folder] = lock = lock or _Lock(folder)
    return lock


def _boot() -> str:
    """Since when the system has lost no writes."""
    return BOOT.read_text().strip() if BOOT.exists() else ""
