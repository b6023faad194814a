"""Replacing a distributed checkpoint, so that its name has a whole one at every moment.

A checkpoint is two models, `NAME` and `NAME.objects`, and servers rename one at a time. A save
that replaces one writes both under staging names, `NAME.save-ID` and `NAME.save-ID.objects`, where
ID is in the metadata of the first. Then:

1. The staged tensors swap names with the old ones. This is the commit.
2. The old tensors, which have the staging name now, are deleted.
3. The old objects are deleted, and the staged ones renamed. Until then, readers find them by ID.

`settle` makes the last two steps, also for a save that was killed, and deletes what was staged and
not committed. It deletes staged tensors before it looks at which save has the name, so no save can
commit after its objects were found to be unused.
"""

from __future__ import annotations

import contextlib
import logging
import re
from collections.abc import Collection

from tensorhold.client import Client
from tensorhold.errors import TensorholdError
from tensorhold.model import Model

logger = logging.getLogger("tensorhold")

OBJECTS = ".objects"
SAVE = "tensorhold.checkpoint_save"
"""A random id in a checkpoint's metadata and in its objects: a rename can part the two models."""
_INFIX = ".save-"
_DIGITS = 16


def staging_name(name: str, save: str) -> str:
    """It begins with the checkpoint's name, so that a grant of a prefix covers both."""
    return f"{name}{_INFIX}{save[:_DIGITS]}"


def find(client: Client, name: str) -> Model | None:
    """The model of a name, also one that is being loaded."""
    try:
        return client.model(name, loading=True)
    except LookupError:
        return None


def commit(client: Client, staged: Model, old: Model) -> None:
    """Puts a published model in the place of the old checkpoint, and of no other one."""
    client._loop.run(client.core._catalog.rename_model(staged.id, old.name, staged.name, old.id))
    try:
        settle(client, old.name, [staged.name, staged.name + OBJECTS])
    except TensorholdError as failure:
        logger.warning(
            'checkpoint "%s" is saved, and its next save deletes the former one: %s',
            old.name, failure,
        )  # fmt: skip


def staged_models(client: Client, name: str) -> list[str]:
    """The names of what saves of a checkpoint have staged, whether they still run or not."""
    pattern = rf"{re.escape(name + _INFIX)}[0-9a-f]{{{_DIGITS}}}({re.escape(OBJECTS)})?"
    listed = client.list_models(name + _INFIX, loading=True)
    return [one.name for one in listed if re.fullmatch(pattern, one.name)]


def settle(client: Client, name: str, staged: Collection[str]) -> None:
    """Deletes staged models; the objects of the committed save get their final name instead."""
    objects = [one for one in staged if one.endswith(OBJECTS)]
    for one in staged:
        if one not in objects:
            _discard(client, one)
    current = find(client, name) if objects else None
    save = "" if current is None else current.metadata.get(SAVE, "")
    for one in objects:
        if one == staging_name(name, save) + OBJECTS:
            _move(client, one, name + OBJECTS)
        else:
            _discard(client, one)


def _discard(client: Client, name: str) -> None:
    try:
        client.delete_model(name, loading=True)
    except LookupError:
        pass
    except TensorholdError as failure:
        if failure.reason != "VERSION_IN_USE":
            raise
        logger.warning('the replaced checkpoint "%s" is not deleted: %s', name, failure)


def _move(client: Client, staged: str, name: str) -> None:
    """Renames committed objects. Another save may do so too, and then go on to replace them."""
    old = find(client, name)  # first: if they are still staged after this, it is an older one
    new = find(client, staged)
    if new is None:
        return
    catalog = client.core._catalog
    if old is not None:
        with contextlib.suppress(LookupError):
            client._loop.run(catalog.delete_model(name, True, model_id=old.id))
    with contextlib.suppress(LookupError):
        client._loop.run(catalog.rename_model(new.id, name, ""))
