"""Batches whose rows are pulled while the batch before is computed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, TypeVar

from tensorhold.errors import TensorholdError
from tensorhold.torch._row_gradients import Pending, failure_of

Batch = TypeVar("Batch")


def prefetched(
    batches: Iterable[Batch], ids: Callable[[Batch], Mapping[Any, Any]], *, exact: bool = False
) -> Iterator[Batch]:
    """The same batches; the rows of each are pulled while the one before is computed.

    So rows may lack one step: that of the batch before. Gradients are not lost by that, but
    computed at older values, and two runs can differ. It pays where rows come from disk or over a
    network.

    Args:
        batches: such as a DataLoader. It is read one ahead, so it must not reuse their memory.
            One of Accelerate tells its last batch when that is read, so it gets `exact`.
        ids: of a batch, by the RemoteEmbedding or RemoteEmbeddingBag that they will be given to.
        exact: rows lack no step of an earlier batch, and the loader is not read ahead. The pulls of
            all tables begin together when their batch is taken, not one in each `forward`.

    Example:
        for users, items, clicks in prefetched(loader, lambda b: {of_users: b[0], of_items: b[1]}):
            ...
    """
    exact = exact or hasattr(batches, "end_of_dataloader")
    ahead: list[tuple[Batch, dict[Any, Any]]] = []

    def take() -> Iterator[Batch]:
        batch, pulls = ahead.pop(0)
        try:
            for embedding, pull in pulls.items():
                embedding._fetched = pull
            yield batch
        finally:  # rows that were not asked for would grow older
            for embedding in pulls:
                embedding._fetched = None

    failure: Exception | None = None

    def loaded() -> Iterator[Batch]:
        nonlocal failure
        try:
            for batch in batches:  # noqa: UP028 (`yield from` would close the caller's generator)
                yield batch
        except Exception as raised:  # the batch before is good, and comes first
            failure = raised

    for batch in loaded():
        ahead.append((batch, {one: _pull(one, some, exact) for one, some in ids(batch).items()}))
        if exact or len(ahead) > 1:
            yield from take()
    while ahead:
        yield from take()
    if failure is not None:
        raise failure


def _pull(embedding: Any, ids: Any, exact: bool) -> Any:
    """Begins to pull rows after the pushes so far, as `forward` does for rows that it lacks.

    Nothing else in the loop waits for them, or stores admitted texts. Errors are left to `forward`:
    raised here, they would end the iterator.
    """
    Pending.of(embedding.client, embedding.table).wait()
    if any(map(failure_of, embedding._pushes)):
        return None
    try:
        keys, _ = embedding._distinct(ids)
        embedding.flush()
    except TensorholdError:
        return None
    return embedding._fetch(keys, exact)
