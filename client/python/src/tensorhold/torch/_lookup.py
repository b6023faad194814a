"""The base of embeddings: rows are pulled for a batch, and their gradients sent."""

from __future__ import annotations

import concurrent.futures
import copy
import os
import warnings
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, TypeVar

import numpy as np
import torch
from numpy.typing import NDArray

from tensorhold._arrays import warn_if_masked
from tensorhold._compiler import not_compiled
from tensorhold._hyper import Hyper
from tensorhold._session import Terms
from tensorhold._threads import closes, wait_for
from tensorhold._trainers import has_ended
from tensorhold.client import Client
from tensorhold.errors import SessionExpiredError, error
from tensorhold.tables import Table
from tensorhold.torch._row_gradients import Backward, Pending, failure_of
from tensorhold.torch._scaling import drop_rows, note_divisor, report_rows, without_step
from tensorhold.torch._schedules import present
from tensorhold.v1 import types_pb2
from tensorhold.versions import Version
from tensorhold.worker import Worker

Keys = NDArray[np.int64]
Values = NDArray[np.float32]
Ids = NDArray[Any] | Sequence[Any]
"""Integers or texts of any shape."""
E = TypeVar("E", bound="_Rows")


class _Prefetch(NamedTuple):
    """Rows that are pulled before `forward` asks for them."""

    keys: Keys
    version: int
    pull: concurrent.futures.Future[Any]
    is_outdated: Callable[[], bool]

    def serves(self, keys: Keys, version: int) -> bool:
        same = version == self.version and np.array_equal(keys, self.keys)
        return same and not self.is_outdated()


class _Rows(torch.nn.Module):
    """What both embeddings do: rows come for a batch's ids, and their gradients go."""

    _like: torch.Tensor
    _pinned = 0
    """Id of the version whose rows it looks up; 0: the present rows."""
    _had_worker = False
    """Whether it was pickled with a worker, which stays in its process."""
    _other_model = ""
    """Name of the related model that its module is trained in, until a warning has told of it."""
    _joined: dict[int, int] | None = None
    """Terms of the shards at the client's latest join that it knows of."""

    def __init__(
        self, client: Client, table: Table, padding_idx: int | str | None, worker: Worker | None, *,
        max_norm: float | None = None, norm_type: float = 2.0, scale_grad_by_freq: bool = False,
        scaler: torch.amp.GradScaler | None = None,
    ) -> None:  # fmt: skip
        super().__init__()
        model = table.model
        if model.consistency == "asp" and worker is not None:
            raise error(
                "REQUEST_INVALID",
                f"worker: rows of {model.name}, which is asp, are pushed without one; leave it out",
            )
        if model.consistency == "asp" and table.optimizer == "sparse_adam":
            raise error(
                "OPTIMIZER_INVALID",
                f"sparse_adam of {table.name} counts the steps of workers, and embeddings of an "
                f'asp model push without them: create it with consistency="ssp" and a '
                f"staleness, or with adam",
            )
        if worker is not None and worker.model.id != model.id:
            raise error(
                "REQUEST_INVALID",
                f"worker: it has joined {worker.model.name}, and the table is one of {model.name}",
            )
        self.client, self.table, self._worker = client, table, worker
        self.padding_idx = padding_idx
        self._padding_key()  # a bad one is refused now
        self.max_norm, self.norm_type = max_norm, norm_type
        self.scale_grad_by_freq, self.scaler = scale_grad_by_freq, scaler
        self._frozen = False
        self.register_buffer("_like", torch.empty(0), persistent=False)
        """Has the dtype that was asked for, as by `module.half()`; rows are f32 in the store."""
        self._start()

    def _padding_key(self) -> int | None:
        given = self.padding_idx
        return None if given is None else int(self.table.checked_keys(given).item())

    def _start(self) -> None:
        """Begins anew, also in a forked process, for which nothing of its parent's is under way."""
        self._process = os.getpid()
        self._terms: Terms = {}
        self._pushes: list[concurrent.futures.Future[None]] = []
        self._fetched: _Prefetch | None = None
        self._noted: dict[str, int] = {}
        """Texts that are stored if their ids get a row, and the last step before that."""

    def __getstate__(self) -> dict[str, Any]:
        own = ("_process", "_terms", "_pushes", "_fetched", "_noted")
        state = super().__getstate__()  # type: ignore[no-untyped-call]
        if self._worker is not None:
            state |= {"_worker": None, "_had_worker": True}
        if getattr(self.scaler, "_per_optimizer_states", None):  # with these it can't be pickled
            state["scaler"] = without_step(state["scaler"])
        return {name: value for name, value in state.items() if name not in own}

    def __setstate__(self, state: dict[str, Any]) -> None:
        super().__setstate__(state)  # type: ignore[no-untyped-call]
        self._start()

    def __copy__(self: E) -> E:
        made = type(self).__new__(type(self))
        made.__setstate__(self.__getstate__() | {"_worker": self._worker, "scaler": self.scaler})
        return made

    def __deepcopy__(self: E, memo: dict[int, Any]) -> E:
        # Nobody would update a copy of the scaler, so gradients would be divided by an old scale.
        made = memo[id(self)] = type(self).__new__(type(self))
        made.__setstate__(copy.deepcopy(self.__getstate__() | {"scaler": None}, memo))
        made.scaler, made._worker = self.scaler, self._worker
        return made

    def _save_to_state_dict(
        self, destination: dict[str, Any], prefix: str, keep_vars: bool
    ) -> None:
        super()._save_to_state_dict(destination, prefix, keep_vars)
        if not keep_vars:  # with them it is to be used, not to be saved
            warnings.warn(
                f"the rows of {self.table.name} of model {self.table.model.name} are not in the "
                f"state dict of a module, but in the store: pull_state_dict(client, model, "
                f"rows=True) gives them; warnings.filterwarnings('ignore', 'the rows of') leaves "
                f"them out without this warning",
                stacklevel=1,
            )

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "weight":
            self._warn_of_weight()
        super().__setattr__(name, value)

    def _load_from_state_dict(self, state_dict: dict[str, Any], prefix: str, *rest: Any) -> None:
        if f"{prefix}weight" in state_dict and not hasattr(self, "weight"):  # as with strict=False
            self._warn_of_weight()
        super()._load_from_state_dict(state_dict, prefix, *rest)

    def _warn_of_weight(self) -> None:
        if type(self).__module__ == f"{__package__}.embedding":  # a subclass may use one of its own
            warnings.warn(
                f"an embedding over {self.table.name} looks up the table's rows, and not the "
                f"weight that it is given: store pretrained vectors with client.push_rows",
                stacklevel=3,
            )

    @property
    def embedding_dim(self) -> int:
        return self.table.dim

    def requires_grad_(self: E, requires_grad: bool = True) -> E:
        """Whether its rows are trained. Call it here: that of a module around it changes parameters
        alone, and an embedding over a table has none."""
        self._frozen = not requires_grad
        return super().requires_grad_(requires_grad)  # a subclass may have parameters

    def pin(self: E, version: Version | str | None) -> E:
        """Looks up the rows of a version, or of the one that a tag has now; None: the present ones.

        For an evaluator, with `pull_state_dict(…, version=)`. Pinned rows are not trained.
        """
        if isinstance(version, str):
            version = self._version_named(version)
        self._pinned = 0 if version is None else version.id
        return self

    def _version_named(self, name: str) -> Version:
        versions = self.client.versions(self.table.model)
        self.client._loop.run(versions.core._log_if_replaced())
        return versions.get(name)

    @not_compiled
    def zero_grad(self, set_to_none: bool = True) -> None:
        """Drops its table's gradients that wait for the worker's next step. Call it here: that of a
        module around it clears parameters alone."""
        super().zero_grad(set_to_none)
        if self._worker is not None:
            drop_rows(self._worker, self.table)

    @not_compiled
    def prefetch(self, ids: torch.Tensor | Ids | int | np.integer[Any]) -> None:
        """Begins to pull the rows of a batch to come, as they are now; `forward` takes them.

        What this or another worker pushes meanwhile is not in them. One batch is kept at a time,
        until the client's second backward pass with gradients for the table after it.
        """
        self._fetched = self._fetch(self._distinct(ids)[0], exact=False)

    def _fetch(self, keys: Keys, exact: bool) -> _Prefetch:
        """Begins to pull rows that may come to lack one backward pass; if `exact`, nothing."""
        if self._process != os.getpid():
            self._start()
        pending, worker = Pending.of(self.client, self.table), self._worker

        def progress() -> int:
            return pending.passes + (worker.last_step if exact and worker is not None else 0)

        last = progress() + (not exact)
        return _Prefetch(keys, self._pinned, self._begin(keys), lambda: progress() > last)

    def _prefetched(self, keys: Keys) -> concurrent.futures.Future[Any] | None:
        fetched = self._fetched if self._process == os.getpid() else None
        return fetched.pull if fetched is not None and fetched.serves(keys, self._pinned) else None

    def _pull_soon(self, ids: torch.Tensor) -> None:
        """Begins to pull what `forward` is about to be called with, unless that is prefetched."""
        keys, _ = self._distinct(ids)
        if self._prefetched(keys) is None:
            self._await_pushes()
            self._fetched = self._fetch(keys, exact=True)

    @not_compiled
    def flush(self) -> None:
        """Waits until the store has every gradient so far, but those that wait for a worker's step.

        Raises:
            TensorholdError: the first that was refused or got no answer; the others were made.
        """
        if self._process != os.getpid():
            self._start()
        self._follow_join()
        wait_for(self._pushes)  # if this raises, they are kept for the next call
        pushes, self._pushes = self._pushes, []
        for failure in [push.exception() for push in pushes]:
            if failure is not None:
                raise failure
        if self._noted:
            self._keep_admitted()

    def _follow_join(self) -> None:
        """Accepts the losses that a join has: told again, they would cost the next batch's rows."""
        model = self.table.model
        terms = self.client.core.cluster.unsaved.joined.get(model.id) if model.checkpointed else {}
        if not terms or terms == self._joined:
            return
        self._joined = terms
        wait_for(self._pushes)
        for push in list(self._pushes):
            if getattr(failure_of(push), "reason", "") == "OVERLAY_LOST":
                push.exception()  # counts as reported
                self._pushes.remove(push)
        own = self._terms
        own.update({key: max(term, terms.get(key[1], 0)) for key, term in own.items()})

    def _steps(self) -> int:
        return 0 if self._worker is None else self._worker.last_step

    def _keep_admitted(self) -> None:
        """Stores the texts of ids that admission has given a row, and forgets the others."""
        made, noted = self._steps(), self._noted.copy()  # other threads add and take some
        asked = {one: step for one, step in noted.items() if self._worker is None or step < made}
        if not asked:
            return
        for one in asked:
            self._noted.pop(one, None)
        try:
            _, written = self.client.pull_written_rows(self.table, [*asked])
            admitted = [one for one, there in zip(asked, written, strict=True) if there]
            self._keep_texts(admitted).result()
        except BaseException:
            for one, step in asked.items():
                self._noted.setdefault(one, step)
            raise

    @closes
    def close(self) -> None:
        """Waits as `flush` does. The session of all embeddings ends with their client."""
        self.flush()

    def _begin(self, keys: Keys) -> concurrent.futures.Future[Any]:
        return self.client._loop.start(self.client.core._rows_at(self.table, keys, self._pinned))

    def _distinct(
        self, ids: torch.Tensor | Ids | int | np.integer[Any]
    ) -> tuple[Keys, torch.Tensor]:
        """The distinct keys, and where each id's stands among them."""
        if not isinstance(ids, torch.Tensor):
            warn_if_masked(ids, f"keys of {self.table.name}")
            ids = torch.as_tensor(self.table.checked_keys(ids).copy())  # it may be read-only
        if ids.dtype not in (torch.int64, torch.int32, torch.uint64, torch.uint32):
            raise error(
                "DTYPE_INVALID", f"ids: value={ids.dtype} allowed=int64, int32, uint64, uint32"
            )
        distinct, places = torch.unique(ids.detach().cpu().long(), return_inverse=True)
        return distinct.numpy(), places.to(ids.device)

    def _rows(
        self, ids: torch.Tensor | Ids | int | np.integer[Any]
    ) -> tuple[torch.Tensor, torch.Tensor, int | None]:
        """The distinct rows, where each id's stands among them, and where the padding's does."""
        if self._process != os.getpid():
            self._start()
        self._follow_join()
        if torch._C._get_tracing_state():
            warnings.warn(
                f"this trace has the rows of table {self.table.name} as constants, whatever ids it "
                f"is given later: trace the layers behind the embedding",
                stacklevel=2,
            )
        keys, places = self._distinct(ids)
        trained = self.training and torch.is_grad_enabled() and not self._frozen
        model = self.table.model
        if trained and self._other_model:
            self._warn_of_other_model()
        if trained and not self.table.optimizer:
            raise error(
                "OPTIMIZER_INVALID",
                f"table {self.table.name} of {model.name} has no optimizer: its rows take no "
                f"gradients. Call requires_grad_(False) or eval() to look them up alone",
            )
        if trained and self._pinned:
            raise error(
                "REQUEST_INVALID",
                f"rows of {self.table.name} are pinned to a version, and take no gradients: call "
                f"eval(), or pin(None) to train the present ones",
            )
        if trained and self._worker is None and model.consistency != "asp":
            raise error(
                "REQUEST_INVALID",
                f"gradients of {model.name}, which is {model.consistency}, go with the steps of a "
                f"worker: give worker=, or call eval() to look rows up alone",
            )
        texts = self.table._new_texts(ids) if trained and not isinstance(ids, torch.Tensor) else []
        if texts and not self.table._admits:
            self._note_push(self._keep_texts(texts), {self})
        if (fetched := self._prefetched(keys)) is None:
            values = self._latest(keys)
        else:
            self._fetched = None
            if self._noted or any(map(failure_of, self._pushes)):
                self.flush()  # as a pull of its own would
            values = torch.from_numpy(fetched.result())
        if self.max_norm is not None:
            values = self._renormalized(keys, values, fetched is not None)
        padding, padding_key = None, self._padding_key()
        if padding_key is not None and len(found := np.flatnonzero(keys == padding_key)):
            padding = int(found[0])
            values.numpy()[padding] = 0  # selective checkpoints refuse operations in place
        values = values.to(places.device)
        if trained:
            values.requires_grad_()
            collect = self._collector(keys, padding, texts if self.table._admits else [])
            values.register_post_accumulate_grad_hook(collect)  # type: ignore[no-untyped-call]
        return values.to(self._like.dtype), places, padding

    def _warn_of_other_model(self) -> None:
        name, self._other_model = self._other_model, ""
        warnings.warn(
            f"an embedding trains {self.table.name} of another model than the worker's "
            f'"{name}", as after a fork or rollback: make it anew of worker.model.table(…)',
            stacklevel=4,
        )

    def _await_pushes(self) -> None:
        """Has the next pull include what this client has pushed."""
        self.flush()
        Pending.of(self.client, self.table).wait()

    def _latest(self, keys: Keys) -> torch.Tensor:
        self._await_pushes()
        return torch.from_numpy(self._begin(keys).result())

    def _renormalized(self, keys: Keys, values: torch.Tensor, old: bool) -> torch.Tensor:
        """Scales rows down to `max_norm`; in training also those of the store."""
        assert self.max_norm is not None
        long = torch.linalg.vector_norm(values, self.norm_type, dim=1) > self.max_norm
        if (padding_key := self._padding_key()) is not None:
            long &= torch.from_numpy(keys != padding_key)
        if not long.any():
            return values
        if old:  # the store may have made steps of them since
            return self._renormalized(keys, self._latest(keys), False)
        places = long.nonzero().reshape(-1)
        torch.embedding_renorm_(values, places, self.max_norm, self.norm_type)
        model = self.table.model
        if self.training and not self._pinned and self._may_write():
            awaited = model.consistency == "bsp" and model.spec.on_straggler != types_pb2.PROCEED
            if not awaited and model.spec.workers != 1:
                warnings.warn(
                    f"max_norm writes rows of {self.table.name} back, over steps that other "
                    f'workers have made since the lookup: create the model with consistency="bsp" '
                    f'and without on_straggler="proceed", or with workers=1 if there is only one; '
                    f"or use torch.renorm on the output",
                    stacklevel=1,
                )
            if self.table._admits:  # an assignment would create the rows of all ids
                written = torch.from_numpy(self.client.pull_written_rows(self.table, keys)[1])
                if (long & ~written).any():
                    warnings.warn(
                        f"initial rows of {self.table.name} are longer than max_norm, and admitted "
                        f"ones are stored so until their next lookup: take a smaller initializer",
                        stacklevel=1,
                    )
                long &= written
            self._push(keys[long.numpy()], values[long].numpy(), "assign").result()
        return values

    def _may_write(self) -> bool:
        """Whether it takes part in the training: others go on without a worker that has ended."""
        worker = self._worker
        if worker is None:
            return self.table.model.consistency == "asp"
        if worker.core.closed or worker._loop.process != os.getpid():
            return False
        try:
            worker._loop.run(worker.core._require_rank())
        except SessionExpiredError:
            return False
        return True

    def _collector(self, keys: Keys, padding: int | None, texts: list[str]) -> Any:
        # Not None if this forward is a part of a backward pass: that of a checkpoint, which runs a
        # pass of its own within. The gradients belong to the whole.
        around = Backward.current()

        @not_compiled
        def collect(values: torch.Tensor) -> None:
            if values.grad is None:  # a Function's backward may return None for an input
                return
            gradient = values.grad.detach().to("cpu", torch.float32).contiguous().numpy()
            values.grad = None
            kept = keys
            if padding is not None:
                kept, gradient = np.delete(keys, padding), np.delete(gradient, padding, axis=0)
            backward = Backward.current() if around is None or around.ended else around
            assert backward is not None
            backward.add(self, kept, gradient, texts)

        return collect

    def _send(self, keys: Keys, gradients: Values, embeddings: set[_Rows]) -> None:
        """Sends the gradients of a backward pass, for all embeddings over the table."""
        Pending.of(self.client, self.table).passes += 1
        if self.scaler is None or not self.scaler.is_enabled():
            note_divisor(self.client, self.table, None)
        else:
            divisor = np.float32(note_divisor(self.client, self.table, self.scaler))
            with np.errstate(all="ignore"):  # as PyTorch, whatever the program has told NumPy
                gradients = gradients / divisor
            finite = bool(np.isfinite(gradients).all())
            report_rows(self.scaler, self._like.device, finite, self._worker, self.table)
            if not finite:
                return
        if self._worker is not None and has_ended(self._worker.core):
            warnings.warn(
                f"gradients of rows of {self.table.name} are dropped, since their embedding's "
                f"worker is closed or replaced: make it anew with the worker that has joined since",
                stacklevel=1,
            )
        elif self._worker is not None:
            with self._worker._turn():  # they would replace those of another thread's step
                self._worker.core.keep_rows(self.table, keys, gradients)
        elif len(keys):
            hyper = present(self)
            self._note_push(self._push(keys, gradients, "gradient", hyper), embeddings)

    def _note_push(self, push: concurrent.futures.Future[None], embeddings: set[_Rows]) -> None:
        """Has the client's readers wait for a push, and some embeddings report its failure."""
        Pending.of(self.client, self.table).add(push)
        for one in embeddings:
            one._pushes = [old for old in one._pushes if not old.done() or failure_of(old)]
            one._pushes.append(push)

    def _keep_texts(self, texts: list[str]) -> concurrent.futures.Future[None]:
        return self.client._embedding_session()._keep_texts(self.table, texts, self._terms)

    def _push(
        self, keys: Keys, values: Values, operation: str, hyper: Hyper | None = None
    ) -> concurrent.futures.Future[None]:
        session = self.client._embedding_session()
        return session._push_own_rows(self.table, keys, values, operation, hyper, self._terms)

    def extra_repr(self) -> str:
        return f"{self.table!r} of {self.table.model.name}"
