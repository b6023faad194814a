"""Files by which inference engines take what has changed in a model's weights."""

from __future__ import annotations

import json
import math
import os
import re
import shutil
import stat
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import numpy as np
from numpy.typing import NDArray

from tensorhold._arrays import Array, memory
from tensorhold._specs import NUMPY
from tensorhold.errors import TensorholdError, error

Changes = Mapping[str, NDArray[np.int64]]
"""The numbers of changed elements by tensor, ascending."""

ZSTD_BLOCK = 1 << 17
PART_ELEMENTS = 1 << 22
WEIGHTS = (".safetensors", ".safetensors.index.json", ".pt", ".pth", ".bin", ".gguf", ".onnx")
"""The same as `tensorhold watch` counts, or each takes the other's checkpoint for a new one."""
NO_SAFETENSORS = (ValueError, OverflowError, MemoryError, KeyError)
"""What reading a file raises that has another format, or is cut short."""


class Stored(NamedTuple):
    """A tensor of a safetensors file."""

    dtype: str
    shape: tuple[int, ...]
    values: Array
    """Flat; of unsigned integers where NumPy has no such dtype."""


def read_safetensors(path: Path, mode: str = "r") -> dict[str, Stored]:
    """The tensors of a file, which are read when they are looked at."""
    return _open_safetensors(path, mode)[0]


def _open_safetensors(path: Path, mode: str = "r") -> tuple[dict[str, Stored], dict[str, str]]:
    """The tensors, and the file's metadata."""
    with path.open("rb") as file:
        size = int.from_bytes(file.read(8), "little")
        header = json.loads(file.read(size))
    metadata = header.pop("__metadata__", None) or {}
    data = np.memmap(path, np.uint8, mode)  # type: ignore[call-overload]
    tensors = {}
    for name, entry in header.items():
        if entry["dtype"] not in NUMPY:
            raise error("DTYPE_INVALID", f"{path}: {name} is {entry['dtype']}: use watch --out")
        begin, end = (8 + size + at for at in entry["data_offsets"])
        values = data[begin:end].view(_integers(NUMPY[entry["dtype"]]))
        if values.size != (elements := math.prod(entry["shape"])):
            raise ValueError(f"{path.name}: {name} has {values.size} of {elements} elements")
        tensors[name] = Stored(entry["dtype"], tuple(entry["shape"]), values)
    return tensors, metadata


def _integers(dtype: str) -> np.dtype[Any]:
    """Bits are compared, so that a NaN equals itself."""
    return np.dtype(f"<u{np.dtype(dtype).itemsize}")


def write_safetensors(
    path: Path, tensors: Mapping[str, Stored], metadata: Mapping[str, str]
) -> None:
    """Writes a file that appears whole."""
    header: dict[str, Any] = {"__metadata__": dict(metadata)} if metadata else {}
    at = 0
    # Wider elements first, so that all are aligned.
    ordered = sorted(tensors.items(), key=lambda item: (-item[1].values.itemsize, item[0]))
    for name, one in ordered:
        end = at + one.values.nbytes
        header[name] = {"dtype": one.dtype, "shape": one.shape, "data_offsets": [at, end]}
        at = end
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    parts: list[bytes | memoryview] = [
        len(text).to_bytes(8, "little") + text,
        *(memory(one.values) for _, one in ordered),
    ]
    replace(path, parts)


def is_weights(file: Path) -> bool:
    """Whether a file of a checkpoint has weights, or says where they are."""
    named = file.name.endswith(WEIGHTS) and not file.name.startswith(".")
    return named and file.exists()  # a link may lead nowhere


def replace(path: Path, parts: Iterable[bytes | memoryview]) -> None:
    """Gives a file its content, whole or not at all."""
    part = path.with_name(f".{path.name}.part")
    try:
        with part.open("wb") as file:
            for one in parts:
                file.write(one)
            file.flush()
            os.fsync(file.fileno())
        part.replace(path)
    except BaseException:
        part.unlink(missing_ok=True)  # or a full disk would stay full
        raise
    _sync(path.parent)


def _sync(path: Path) -> None:
    number = os.open(path, os.O_RDONLY)
    try:
        os.fsync(number)
    finally:
        os.close(number)


def differing(old: Array, new: Array) -> NDArray[np.int64]:
    """The numbers of the elements that differ."""
    found = [
        np.flatnonzero(old[at : at + PART_ELEMENTS] != new[at : at + PART_ELEMENTS]) + at
        for at in range(0, len(new), PART_ELEMENTS)
    ]
    return np.concatenate(found) if found else np.empty(0, np.int64)


class EngineFiles(Protocol):
    """The numbered updates of one kind of engine."""

    def unchangeable(self, names: Iterable[str]) -> str:
        """Why changes against the tensors read from the checkpoint won't do; "" if they will."""

    def exists(self, number: int) -> bool:
        """Whether an update is there."""

    def highest(self) -> int:
        """The highest number of an update that is there, whoever wrote it; 0 if there is none."""

    def write(self, number: int, changes: Changes, weights: Mapping[str, Stored]) -> None:
        """Writes an update, given the weights after it."""

    def tidy(self, latest: int, weights: Mapping[str, Stored], whole: bool) -> None:
        """Makes room: whatever update an engine has, it gets the same weights.

        Args:
            whole: the latest update has every element, so that nobody needs an earlier one.
        """


class SparseDiskFiles:
    """Updates for vLLM's weight transfer backend `sparse_disk`."""

    EMPTY_BYTES = 128
    """More than an update without changes takes, and less than any other."""
    MOST_FILLED = 500

    def __init__(self, folder: Path, checkpoint: Path) -> None:
        self._folder, self._checkpoint = folder, checkpoint
        for begun in folder.glob(".patch-*"):  # by a process that was killed
            begun.unlink()

    def unchangeable(self, names: Iterable[str]) -> str:
        """Several files may have a tensor: vLLM chooses among them unlike transformers."""
        return _not_each_once(self._checkpoint, names)

    def _file(self, number: int) -> Path:
        return self._folder / f"patch-{number:012d}.safetensors"

    def exists(self, number: int) -> bool:
        """Whether an update is there."""
        return self._file(number).exists()

    def highest(self) -> int:
        """The highest number of an update that is there."""
        return _highest(self._folder, r"patch-(\d{12})\.safetensors")

    def write(self, number: int, changes: Changes, weights: Mapping[str, Stored]) -> None:
        """Writes an update: for each dtype the numbers of the elements, and their values."""
        groups: dict[str, list[str]] = {}
        for name, places in changes.items():
            if len(places):
                groups.setdefault(weights[name].dtype, []).append(name)
        tensors, patches = {}, []
        for group, (dtype, names) in enumerate(groups.items()):
            wide = any(weights[name].values.size > 1 << 31 for name in names)
            places = np.concatenate([changes[name] for name in names])
            places = places.astype("<i8" if wide else "<i4")
            values = np.concatenate([weights[name].values[changes[name]] for name in names])
            kind = "I64" if wide else "I32"
            tensors[f"{group}.indices"] = Stored(kind, places.shape, places)
            tensors[f"{group}.values"] = Stored(dtype, values.shape, values)
            for name in names:
                shape, count = weights[name].shape, len(changes[name])
                patches.append({"name": name, "shape": shape, "group": group, "count": count})
        metadata = {"format": "sparse_disk/1", "patches": json.dumps(patches)}
        write_safetensors(self._file(number), tensors, metadata)

    def tidy(self, latest: int, weights: Mapping[str, Stored], whole: bool) -> None:
        """Gathers all updates in the newest one when they take more than the model, or are many.

        It gets every element that any of them has, also those that have their first value again: an
        engine that is some updates behind has another. The first one gets the same, and those
        between become empty, the latest first: an engine may still ask for them, and finds the
        weights of one version whatever number it is told.

        After an update with every element the earlier ones are emptied at once: the checkpoint was
        replaced, and the engine may no longer have their tensors.
        """
        files = {number: self._file(number).stat() for number in range(1, latest + 1)}
        filled = [number for number, file in files.items() if file.st_size > self.EMPTY_BYTES]
        sizes = {files[number].st_ino: files[number].st_size for number in filled}.values()
        spare = sum(sizes) - max(sizes, default=0)
        few = spare <= _nbytes(weights) and len(filled) <= self.MOST_FILLED
        if len(filled) < 2 if whole else few:
            return
        if not whole:
            patched = self._patched(filled)  # a former checkpoint may have had other tensors
            self.write(latest, {k: at for k, at in patched.items() if k in weights}, weights)
        for number in reversed(filled):
            if 1 < number < latest:
                self.write(number, {}, weights)
        first = self._folder / ".first"
        try:
            first.unlink(missing_ok=True)
            os.link(self._file(latest), first)
            first.replace(self._file(1))
        except OSError:  # there are no links here
            self.write(1, {}, weights)

    def _patched(self, numbers: Iterable[int]) -> Changes:
        """The elements that any of some updates has."""
        found: dict[str, NDArray[np.int64]] = {}
        for number in numbers:
            stored, metadata = _open_safetensors(self._file(number))
            taken: dict[int, int] = {}
            for one in json.loads(metadata["patches"]):
                first = taken.get(one["group"], 0)
                taken[one["group"]] = first + one["count"]
                indices = stored[f"{one['group']}.indices"].values
                places = indices[first : taken[one["group"]]].astype(np.int64)
                name = one["name"]
                found[name] = np.union1d(found[name], places) if name in found else places
        return found


class WeightVersionFiles:
    """Updates for SGLang's `/pull_weights`: folders, each a checkpoint with an index."""

    SHARD = "model-00001-of-00001.safetensors"
    LEFT_OUT = (*WEIGHTS, ".index.json", ".h5", ".msgpack")
    """Files of the checkpoint that a whole model does not get."""

    def __init__(self, folder: Path, checkpoint: Path) -> None:
        self._folder, self._checkpoint = folder, checkpoint

    def unchangeable(self, names: Iterable[str]) -> str:
        """Why SGLang can't change its copy of the checkpoint, which has the same permissions.

        It looks for a tensor in all .safetensors files, also in those that it does not load, and
        changes the last that it finds.
        """
        for file in self._checkpoint.glob("[!.]*.safetensors"):
            if not file.stat().st_mode & stat.S_IWUSR:
                return f"{file} is read-only, as SGLang's copy of it would be"
        return _not_each_once(self._checkpoint, names)

    def _version(self, number: int) -> Path:
        return self._folder / f"weight_v{number:06d}"

    def exists(self, number: int) -> bool:
        """Whether an update is there."""
        return self._version(number).exists()

    def highest(self) -> int:
        """The highest number of an update that is there."""
        return _highest(self._folder, r"weight_v(\d{6,12})")

    def write(self, number: int, changes: Changes, weights: Mapping[str, Stored]) -> None:
        """Writes the changes, or the whole model if that is shorter than all since the last one."""
        written = self._folder / ".weight_version"
        shutil.rmtree(written, ignore_errors=True)
        written.mkdir()
        if self._telling(number, changes, weights) > _nbytes(weights):
            write_safetensors(written / "model.safetensors", weights, {"format": "pt"})
            for file in self._checkpoint.iterdir():
                hidden = file.name.startswith(".")
                if file.is_file() and not hidden and not file.name.endswith(self.LEFT_OUT):
                    _sync(shutil.copyfile(file, written / file.name))
            _sync(written)
        else:
            self._write_changes(written, number, changes, weights)
        shutil.rmtree(self._version(number), ignore_errors=True)
        written.replace(self._version(number))
        _sync(self._folder)

    def _telling(self, number: int, changes: Changes, weights: Mapping[str, Stored]) -> float:
        """Bytes of all changes since the last whole model."""
        told = [weights[name].values.nbytes for name, places in changes.items() if len(places)]
        if max(told, default=0) > 1 << 32:
            return math.inf  # places have 32 bits
        size = sum(5 * weights[name].values.itemsize * len(at) for name, at in changes.items())
        for former in range(number - 1, 0, -1):
            shard = self._version(former) / self.SHARD
            if not shard.exists():
                return size
            size += shard.stat().st_size
        return size

    def _write_changes(
        self, written: Path, number: int, changes: Changes, weights: Mapping[str, Stored]
    ) -> None:
        tensors, checksums = {}, {}
        for name, places in changes.items():
            if not len(places):
                continue
            values = weights[name].values
            width = values.itemsize
            at = (places[:, None] * width + np.arange(width)).reshape(-1).astype("<u4")
            new = memory(values[places])
            frame = np.frombuffer(
                b"".join(_zstd(len(at).to_bytes(4, "little") + at.tobytes() + new)), np.uint8
            )
            tensors[name] = Stored("U8", frame.shape, frame)
            checksums[name] = f"{zlib.adler32(memory(values)):08x}"
        write_safetensors(written / self.SHARD, tensors, checksums)
        metadata = {
            "version": f"{number:06d}",
            "base_version": f"{number - 1:06d}",
            "delta_encoding": "overwrite",
            "compression_format": "zstd",
            "checksum_format": "adler32",
        }
        index = {"metadata": metadata, "weight_map": dict.fromkeys(tensors, self.SHARD)}
        replace(written / "model.safetensors.index.json", [json.dumps(index).encode()])

    def tidy(self, latest: int, weights: Mapping[str, Stored], whole: bool) -> None:
        """Deletes what is older than the last whole version but one update."""
        kept = latest - 1
        while kept > 0 and (self._version(kept) / self.SHARD).exists():
            kept -= 1
        first = kept
        while first > 1 and self.exists(first - 1):
            first -= 1
        for number in range(first, kept):  # if that is cut short, the rest is found
            shutil.rmtree(self._version(number))


def _not_each_once(checkpoint: Path, names: Iterable[str]) -> str:
    """Why a tensor may not be in exactly one .safetensors file of a folder; "" if each is."""
    copies: Counter[str] = Counter()
    for file in checkpoint.glob("[!.]*.safetensors"):
        try:
            copies.update(read_safetensors(file).keys())
        except (*NO_SAFETENSORS, TensorholdError):
            return f"engines may load {file}, which can't be read"
    for name in names:
        if copies[name] != 1:
            return f'{checkpoint} has "{name}" in {copies[name]} .safetensors files, not in one'
    return ""


def _highest(folder: Path, pattern: str) -> int:
    names = (re.fullmatch(pattern, file.name) for file in folder.iterdir())
    return max((int(name[1]) for name in names if name), default=0)


def _nbytes(weights: Mapping[str, Stored]) -> int:
    return sum(one.values.nbytes for one in weights.values())


def _zstd(content: bytes) -> Iterator[bytes]:
    """A frame of blocks that are not compressed (RFC 8878): on one host that is faster."""
    yield b"\x28\xb5\x2f\xfd\xc0\x38" + len(content).to_bytes(8, "little")
    for at in range(0, len(content), ZSTD_BLOCK):
        block = content[at : at + ZSTD_BLOCK]
        last = at + len(block) == len(content)
        yield (len(block) << 3 | last).to_bytes(3, "little")
        yield block
