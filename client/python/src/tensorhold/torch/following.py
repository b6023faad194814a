"""A module that follows the versions of a model that others train."""

from __future__ import annotations

import itertools
import warnings
import weakref
from collections.abc import Iterator, Mapping

import torch

from tensorhold.client import Client
from tensorhold.errors import TensorholdError
from tensorhold.model import Model
from tensorhold.torch._destination import Destination
from tensorhold.torch._holders import before_pull, place_of, under_own_names
from tensorhold.torch._loading import copies_in, has_post_hooks, state_of
from tensorhold.torch._table_rows import embeddings_in, looked_up, warn_of_related
from tensorhold.versions import Version


def follow(
    client: Client,
    model: Model | str,
    into: torch.nn.Module | Mapping[str, torch.Tensor],
    *,
    strict: bool = True,
    tag: str = "",
    rows: bool = False,
) -> Iterator[Version]:
    """Gives a module the latest version of a model, and each that is sealed from then on.

    Yields a version when the module has its values. Only elements that have changed travel. The
    module's parameters and buffers must not be changed by others. They may be moved or converted,
    as by `to(device)`: the next version comes whole then. One that is deleted before its turn is
    skipped. A module with post-hooks for loading takes a second copy in host memory.

    Args:
        into: a module, or a state dict, as of `pull_state_dict`.
        strict: its names and the model's must be the same.
        tag: follow this tag instead: the version that it points to, and each it is moved to.
        rows: `pin` the module's embeddings to each version, which must be kept while they are used.
            Otherwise they look up the present rows.

    Example:
        for version in follow(client, "bert", net):
            print(version.name, evaluate(net.eval()))
    """
    known = client.model(model) if isinstance(model, str) else model
    Destination(known, into, strict, None)  # what does not fit is refused before the wait
    warn_of_related(known, into)
    if not rows and (tables := ", ".join(sorted(looked_up(known, into)))):
        warnings.warn(
            f"the module's embeddings look up the present rows of {tables}, not those of the "
            f"version that its weights are of: pass rows=True",
            stacklevel=2,
        )
    versions = client.versions(known)
    first = next(versions.watch(tag=tag, latest=True))
    places = None
    for version in itertools.chain([first], versions.watch(first, tag)):
        # The copy writes to the memory that the tensors had; `share_memory()` even frees that.
        apart = isinstance(into, torch.nn.Module) and has_post_hooks(
            into
        )  # they may change tensors
        before, places = places, (apart, _places(known, into))
        try:
            if places != before:
                values = Destination(known, into, strict, None, apart)
            own = under_own_names(client.core.cluster, known, values.named())
            before_pull(client, known, own, version=True)  # a worker here may train the module
            if places != before:
                copy = versions.copy(version, values.arrays)
                values.fill(copy)
            else:
                changed = copy.update(version)
                values.fill(copy if apart else changed)
            values.load()
        except TensorholdError as why:
            if not client._loop.run(versions.core._was_deleted(version, why)):
                raise
            places = None  # a part of it may have come
            continue
        for embedding in embeddings_in(known, into) if rows else ():
            embedding.pin(version)
        yield version


def _places(model: Model, into: torch.nn.Module | Mapping[str, torch.Tensor]) -> dict[str, object]:
    """Where the tensors are that take a model's values, but for copies, which are new each time."""
    if isinstance(into, torch.nn.Module):
        state = state_of(into)
        copies = copies_in(into, state)
        into = {name: one for name, one in state.items() if name not in copies}
    # New memory often gets the address of the former.
    return {
        name: (place_of(one), weakref.ref(one.untyped_storage()))
        for name, one in into.items()
        if name in model
    }
