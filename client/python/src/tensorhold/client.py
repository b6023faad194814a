"""The client for programs without an event loop of their own; `tensorhold.aio` has the other."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any

from tensorhold import aio
from tensorhold._arrays import Array
from tensorhold._blocking import Session, close_all
from tensorhold._compiler import methods_not_compiled
from tensorhold._hyper import Hyper
from tensorhold._loop import LoopThread, closing_after, is_crash
from tensorhold._session import SessionCore
from tensorhold._settings import Settings
from tensorhold._threads import closes
from tensorhold.errors import error
from tensorhold.gradients import GradientCodec
from tensorhold.model import Model, Optimizer, Parameter, Quorum, Tensor
from tensorhold.serving import ModelSnapshot, ServingCopy
from tensorhold.tables import Table, TableSpec
from tensorhold.tls import TlsFiles
from tensorhold.v1 import catalog_pb2, cluster_pb2, rows_pb2
from tensorhold.versions import Version, Versions
from tensorhold.worker import Closing, Worker

__all__ = ["Client", "Session", "connect"]


def connect(
    servers: str | Sequence[str],
    deadline: float = 30.0,
    in_flight: int = aio.ROOM,
    tls: TlsFiles | None = None,
    token: str | os.PathLike[str] | None = None,
) -> Client:
    """Connects to the cluster of any servers.

    Args:
        servers: `host:port`, several with commas between; the others are found through them.
        deadline: seconds of one operation, all retries included.
        in_flight: bytes of pushes of a session that may wait for their acknowledgement. A bsp step
            exceeds it if none is acknowledged for a second.
        tls: certificate authority and client certificate; None: the files in TENSORHOLD_TLS_CA,
            TENSORHOLD_TLS_CERTIFICATE and TENSORHOLD_TLS_KEY.
        token: for a cluster with access control, or the path of a file with it, which is read again
            when it changes; None: TENSORHOLD_TOKEN, or the file in TENSORHOLD_TOKEN_FILE.

    Raises:
        TlsError: a server's certificate, or this client's, was not accepted.
        UnavailableError: no server answered before the deadline. With the default deadline, a
            prompt or notebook gets it at once if nothing listens at any of the addresses.

    Example:
        with tensorhold.connect("127.0.0.1:7070") as client:
            weights = client.pull("bert")
    """
    loop = LoopThread.shared()
    return Client(loop, loop.run(aio.connect(servers, deadline, in_flight, tls, token)))


class Client(Closing):
    """A connection to a cluster. Follows its leaders, and retries what is safe to retry.

    All methods raise TensorholdError, and may be called from any thread.

    A forked process can use it too, by connections of its own. Sessions and workers stay with the
    process that opened them. Another process that gets it pickled connects anew, at its first call.
    """

    def __init__(self, loop: LoopThread, core: aio.AsyncClient) -> None:
        self._begin((loop, core))

    def _begin(self, here: tuple[LoopThread, aio.AsyncClient] | Settings) -> None:
        methods_not_compiled(Client, Session, Versions, Worker)  # PyTorch may be imported after us
        self._here = here
        self._inherited: list[object] = []
        """What a forked process has of its parent's, whose destruction would run its cleanup."""
        self._sessions: list[Session] = []
        self._of_embeddings: Session | None = None
        """`close` waits for its pushes, since the program has no futures of them."""
        self._opening = threading.RLock()

    def _in_this_process(self) -> tuple[LoopThread, aio.AsyncClient]:
        if isinstance(settings := self._here, Settings):
            loop = LoopThread.shared()
            loop.run(self._connect(loop, settings))
        assert not isinstance(self._here, Settings)
        if self._here[0].process != os.getpid():
            child = self._here[1]._in_child()
            self._inherited += [self._here, self._sessions]
            self._of_embeddings, self._opening = None, threading.RLock()
            self._here, self._sessions = (LoopThread.shared(), child), []
        return self._here

    async def _connect(self, loop: LoopThread, settings: Settings) -> None:
        core = None if settings.closed else await settings.connect()
        if core is not None and (self._here is not settings or settings.closed):
            await core.close()  # another thread was first
        elif core is not None:
            self._here = loop, core
        if settings.closed:
            raise error("CANCELLED", "the client is closed")

    def _close_unused(self) -> bool:
        """Closes it if it has not connected yet; returns whether that was so."""
        if isinstance(settings := self._here, Settings):
            settings.closed = True
        return isinstance(self._here, Settings)

    @property
    def _loop(self) -> LoopThread:  # type: ignore[override]
        return self._in_this_process()[0]

    @property
    def core(self) -> aio.AsyncClient:
        """The same client as coroutines, which run in a thread of its own."""
        return self._in_this_process()[1]

    def _settings(self) -> Settings:
        here = self._here
        return here if isinstance(here, Settings) else Settings.of(here[1])

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickled, self._settings().pickled()

    def __enter__(self) -> Client:
        return self

    @closes
    def __exit__(
        self,
        kind: type[BaseException] | None,
        value: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._close_unused():
            return
        self._in_this_process()
        try:
            if not is_crash(value):
                with closing_after(value):
                    close_all(self._sessions)
            if value is not None and not self._loop.loop.is_closed():  # else the exit was first
                self._sessions = []  # `close` waits for none
                left = self._loop.run(self.core._leave(finished=False, crashed=is_crash(value)))
                for failure in (one for one in left if isinstance(one, Exception)):
                    with closing_after(value):
                        raise failure
        finally:
            super().__exit__(kind, value, trace)

    @closes
    def close(self) -> None:
        """Ends its sessions and connections; workers leave their models.

        Pushes that are under way are given up. The end of a `with` block waits for them before, as
        `Session.close` does, unless it ends by another exception than `sys.exit(0)`. Gradients of
        embeddings are waited for here, too.
        """
        if self._close_unused():
            return
        loop, core = self._in_this_process()
        if loop.loop.is_closed():  # the process exits, and has closed everything
            return
        core._note_unwinding()
        try:
            close_all(one for one in self._sessions if one is self._of_embeddings)
        finally:
            loop.run(core.close())

    def __repr__(self) -> str:
        return f"<tensorhold.Client of {', '.join(self._settings().servers)}>"

    def create_model(
        self,
        name: str,
        parameters: Mapping[str, Tensor | TableSpec | Sequence[int] | Array],
        *,
        optimizer: Optimizer | str | None = None,
        consistency: str = "asp",
        workers: int = 0,
        staleness: int = 0,
        on_straggler: str = "",
        straggler_timeout: float = 0,
        staleness_aware_rate: bool = False,
        delay_compensation: float = 0,
        delay_steps: int = 0,
        durability: str = "logged",
        allow_nonfinite: bool = False,
        metadata: Mapping[str, str] | None = None,
        aliases: Mapping[str, str] | None = None,
        loading: bool = False,
        quorum: Quorum | int | None = None,
        exist_ok: bool = False,
    ) -> Model:
        """Creates a model.

        Args:
            parameters: by name a Tensor, a TableSpec, a shape (f32; also a list of integers), or an
                array, whose values are pushed before anyone sees the model. All others are zeros.
            optimizer: what makes a step of a gradient; a kind or an Optimizer.
            consistency: asp, bsp, ssp or quorum; docs/training.md compares them.
            workers: ranks; 0: as many as join (not bsp).
            staleness: ssp: steps that a worker may be ahead of the slowest.
            on_straggler: wait, proceed or fail, after straggler_timeout seconds (0: 30); bsp and
                ssp, which always waits for a slow rank that has a worker. Empty: wait.
            staleness_aware_rate: asp and ssp: the learning rate falls with a gradient's staleness.
            delay_compensation: asp and ssp: the lambda that makes up for a gradient's staleness; 0:
                none. Both count from what was pulled last through the worker's `model`.
            delay_steps: steps that it can make up for, 1 to 16; 0: as many as there are workers.
            durability: logged (every push is a log entry) or checkpointed.
            aliases: other names of parameters: for each the name of the parameter that it is.
            loading: hidden until `publish`.
            quorum: a Quorum, or its size; the consistency then is quorum. A round that does not
                reach it closes after straggler_timeout seconds.
            exist_ok: return the model of that name if there is one, with the values that it has.
                Any number of processes may call it at once.

        Raises:
            ExistsError: MODEL_EXISTS; with `exist_ok`, it has other names, dtypes or shapes, or
                another consistency, durability, number of workers or kind of optimizer.
        """
        return self._loop.run(
            self.core.create_model(
                name,
                parameters,
                optimizer=optimizer,
                consistency=consistency,
                workers=workers,
                staleness=staleness,
                on_straggler=on_straggler,
                straggler_timeout=straggler_timeout,
                staleness_aware_rate=staleness_aware_rate,
                delay_compensation=delay_compensation,
                delay_steps=delay_steps,
                durability=durability,
                allow_nonfinite=allow_nonfinite,
                metadata=metadata,
                aliases=aliases,
                loading=loading,
                quorum=quorum,
                exist_ok=exist_ok,
            )
        )

    def publish(self, model: Model) -> Model:
        """Makes a model visible that was being loaded."""
        return self._loop.run(self.core.publish(model))

    def set_optimizer(self, model: Model | str, hyper: Hyper) -> Model:
        """Changes hyper-parameters of a model: `client.set_optimizer("bert", {"": {"lr": 0.01}})`.

        They are for all gradients from then on, but for steps that have their own (`Worker.step`).

        Args:
            hyper: hyper-parameters by the name of a tensor or table; "": of all that are not named.
        """
        return self._loop.run(self.core.set_optimizer(model, hyper))

    def model(self, name: str, loading: bool = False) -> Model:
        """The model of a name; `loading` finds one that is still being loaded, too."""
        return self._loop.run(self.core.model(name, loading))

    def wait_for_model(self, name: str) -> Model:
        """The model of a name, as soon as another process has created it, within the deadline."""
        return self._loop.run(self.core.wait_for_model(name))

    def list_models(
        self, prefix: str = "", loading: bool = False
    ) -> list[catalog_pb2.ListModelsResponse.Entry]:
        """Models whose names begin so, in order."""
        return self._loop.run(self.core.list_models(prefix, loading))

    def delete_model(self, name: str, loading: bool = False, *, flatten: bool = False) -> None:
        """Deletes a model; its space is freed in the background.

        Args:
            flatten: also if it has forks, as the model that `roll_back` has set aside does. They
                take over what they read in it.
        """
        self._loop.run(self.core.delete_model(name, loading, flatten=flatten))

    def rename_model(self, model: Model | str, name: str, aside: str = "") -> Model:
        """Renames a model; clients that have opened it go on with it.

        Args:
            aside: a third name, for the model that has the new name so far. Whoever opens the
                model by its name gets the one or the other.

        Raises:
            ExistsError: MODEL_EXISTS: a model has the new name, and `aside` is empty.
        """
        return self._loop.run(self.core.rename_model(model, name, aside))

    def roll_back(self, model: Model | str, version: Version | str, aside: str) -> Model:
        """Takes a model back to a version: weights, rows, optimizer state and steps.

        A fork of the version gets the model's name, with that version and the tags that point to it
        or to later ones. Nothing is copied. What `serve` gave follows; workers go on with the
        former model until they join again.

        Args:
            aside: new name of the former model, which keeps its versions.
        """
        return self._loop.run(self.core.roll_back(model, version, aside))

    def change_model(
        self, model: Model | str, version: Version | str, aside: str, parameters: Mapping[str, Any]
    ) -> Model:
        """Does what `roll_back` does, and the model has other parameters too.

        To go on from the present state, seal it first; steps that are made after that stay with the
        former model.

        Args:
            parameters: new tensors and tables, as `create_model` takes them. A table that the model
                has is replaced: its rows are copied, cut to the new dim or filled by the new
                initializer, and their optimizer state begins anew. A tensor is replaced by an
                array of another shape. None removes a tensor or table.
        """
        return self._loop.run(self.core.change_model(model, version, aside, parameters))

    def snapshot(self, model: Model | str, version: Version | str) -> ModelSnapshot:
        """A version's tensors and tables in this process's memory, for serving."""
        return self._loop.run(self.core.snapshot(model, version))

    def serve(self, name: str, tag: str = "") -> ServingCopy:
        """A whole model in this process's memory: the latest version of whichever has the name.

        Each later one is fetched in the background, tensors whole and tables by the rows that have
        changed, and then takes the place of the former at one moment. While the servers are away,
        the former stays. Waits for the first version if there is none.

        Args:
            tag: follow this tag instead: the version that it points to, and each it is moved to.
        """
        return self._loop.run(self.core.serve(name, tag))

    def versions(self, model: Model | str) -> Versions:
        """The versions of a model: sealing, listing, watching, comparing, forking, deleting."""
        return Versions(self._loop, self._loop.run(self.core.versions(model)))

    def cluster_map(self) -> cluster_pb2.ClusterMap:
        """The cluster's map, asked for now."""
        return self._loop.run(self.core.cluster_map())

    def checkpoint(self, model: Model | str) -> int:
        """Logs what changed of a CHECKPOINTED model on all shards; gives the number of blocks.

        Raises:
            StaleError: OVERLAY_LOST, a leader was lost since this client's last pushes, which may
                be missing. Workers join again, and go on after `last_step`.
        """
        return self._loop.run(self.core.checkpoint(model))

    def stored_bytes(self) -> int:
        """Bytes of all blocks and rows of one replica, with optimizer state.

        What models, versions and forks share counts once. The shards look at all of it for this.
        """
        return self._loop.run(self.core.stored_bytes())

    def pull(
        self,
        model: Model | str,
        names: Iterable[str] | None = None,
        *,
        codec: str | None = None,
        out: Mapping[str, Array] | None = None,
        version: Version | str | None = None,
    ) -> dict[str, Array]:
        """Pulls whole tensors.

        What can be computed with comes as float32; of other dtypes the bytes come as they are.
        float32 is received straight into the array, without a copy in between.

        Args:
            names: which; None: all.
            codec: what travels; None: the stored form, which is decoded here.
            out: contiguous arrays to pull into: float32, float16, or uint16 for the bits of bf16.
                Those of tensors that `names` leaves out stay as they are.
            version: as they were in this one; None: as they are now.
        """
        return self._loop.run(self.core.pull(model, names, codec=codec, out=out, version=version))

    def pull_slice(
        self, parameter: Parameter, index: Any, *, codec: str | None = None,
        out: Array | None = None,
    ) -> Array:  # fmt: skip
        """Pulls a slice: `client.pull_slice(model["w"], numpy.s_[10:20, :])`.

        Integers, slices of step 1 and an ellipsis; only blocks that it touches travel.
        """
        return self._loop.run(self.core.pull_slice(parameter, index, codec=codec, out=out))

    def push(
        self,
        model: Model | str,
        values: Mapping[str, Any],
        operation: str = "assign",
        *,
        index: Mapping[str, Any] | None = None,
        codec: str | None = None,
    ) -> None:
        """Pushes tensors, or slices of them; returns when every shard has acknowledged.

        Applied once, whatever is retried. Nothing is sent when a value is not allowed. A push that
        is interrupted or cancelled, or that fails later, may be applied to some blocks only.

        Args:
            values: arrays by name: float32 or float16, uint16 for the bits of bf16 to a bf16
                parameter, else the parameter's own dtype.
            operation: assign, add, or gradient (one step of the model's optimizer).
            index: by name the slice that the values are, as `pull_slice` takes it.
            codec: encodes the values on their way.
        """
        self._loop.run(self.core.push(model, values, operation, index=index, codec=codec))

    def push_pull(
        self,
        model: Model | str,
        values: Mapping[str, Any],
        operation: str = "add",
        *,
        codec: str | None = None,
        out: Mapping[str, Array] | None = None,
    ) -> dict[str, Array]:
        """Pushes tensors and gives them as float32 as they are then, in one round trip."""
        return self._loop.run(self.core.push_pull(model, values, operation, codec=codec, out=out))

    def pull_rows(
        self, table: Table, keys: Any, version: Version | str | None = None, *, default: Any = None
    ) -> Array:
        """Pulls rows of a table: `client.pull_rows(model.table("users"), [7, 3, 7])`.

        A row that was never pushed has its initial value; reading does not create it.

        Args:
            keys: integers in any order and shape; a repeated one travels once.
            version: as they were in this one; None: as they are now.
            default: a row, or a value for all of it, that takes the place of the initial value.

        Returns:
            float32 of the keys' shape and the table's dim.

        Example:
            client.pull_rows(words, ["king", "kign"], default=0)
        """
        return self._loop.run(self.core.pull_rows(table, keys, version, default=default))

    def pull_texts(
        self, table: Table, keys: Any, version: Version | str | None = None
    ) -> list[str | None]:
        """Gives the texts that keys are hashes of, up to 63 bytes of each; None: it is not known.

        A table keeps them if it was created with `TableSpec(…, texts=True)`.
        """
        return self._loop.run(self.core.pull_texts(table, keys, version))

    def pull_written_rows(
        self, table: Table, keys: Any, version: Version | str | None = None
    ) -> tuple[Array, Array]:
        """Pulls rows that were pushed to: others are zeros, and False in the second array."""
        return self._loop.run(self.core.pull_written_rows(table, keys, version))

    def push_rows(self, table: Table, keys: Any, values: Any, operation: str = "assign") -> None:
        """Pushes rows of a table; returns when every shard has acknowledged.

        Each message of up to 1 MiB is applied once and whole, whatever is retried.

        Args:
            keys: integers. Values of a repeated key are added up; of assign the last counts.
            values: float32 or float16 of the keys' shape and the table's dim.
            operation: assign, add, or gradient: each row makes one step of the table's optimizer.
        """
        self._loop.run(self.core.push_rows(table, keys, values, operation))

    def scan_rows(
        self, table: Table, version: Version | str | None = None
    ) -> Iterator[tuple[Array, Array]]:
        """Walks over the rows of a table that were ever pushed to, some at a time.

        Each comes once, as it was at some moment of the walk, in no order that means anything. The
        servers wait for who takes them, so that memory is bounded whatever the table's size. With
        a version, they are as they were when it was sealed.

        Returns:
            keys, int64 of n, and their rows, float32 of n and the table's dim; again and again.
        """
        return self._loop.iterate(self.core.scan_rows(table, version))

    def count_rows(self, table: Table, version: Version | str | None = None) -> rows_pb2.RowSummary:
        """Counts the rows that were ever pushed to: `rows`, `norms` and `steps` by powers of 2."""
        return self._loop.run(self.core.count_rows(table, version))

    def top_rows(
        self, table: Table, count: int = 10, by: str = "steps", version: Version | str | None = None
    ) -> tuple[Array, Array]:
        """Finds the rows with the most optimizer steps, or the largest norms. All rows travel.

        Args:
            by: steps, or norm.

        Returns:
            their keys, and their steps or L2 norms as float64, in falling order.
        """
        return self._loop.run(self.core.top_rows(table, count, by, version))

    def evict_rows(self, table: Table, keys: Any) -> None:
        """Evicts rows: they are as if never written. Versions keep theirs."""
        self._loop.run(self.core.evict_rows(table, keys))

    def pause_eviction(self, name: str, paused: bool = True) -> Model:
        """Has the servers evict no rows of a model's tables; `paused=False` resumes."""
        return self._loop.run(self.core.pause_eviction(name, paused))

    def prune_texts(self, table: Table) -> int:
        """Removes the texts of evicted rows from a table with an eviction; gives their number.

        A row that is created at this very moment may lack its text until it is pushed to again.
        """
        return self._loop.run(self.core.prune_texts(table))

    def export_rows(self, table: Table, path: str | Path) -> int:
        """Writes keys and values of a table to a .safetensors file; gives the number of rows.

        `tensorhold import-table` makes the table of it again. Texts of keys and the optimizer's
        state are not in it: for them there is `tensorhold export-table --state`.
        """
        return self._loop.run(self.core.export_rows(table, path))

    def session(self, label: str = "") -> Session:
        """Opens a session of its own for pushes that are no steps of a worker."""
        return self._keep(self._loop.run(self.core.open_session(label)))

    def _keep(self, core: SessionCore) -> Session:
        session = Session(self._loop, core)
        with self._opening:
            self._sessions = [one for one in self._sessions if not one.core.closed] + [session]
        return session

    def _embedding_session(self) -> Session:
        """The session of all its embeddings: shards keep few, and each has its own connections."""
        loop = self._loop
        with self._opening:
            if self._of_embeddings is None:
                self._of_embeddings = self._keep(loop.run(self.core._open_implicit("embeddings")))
            elif self._of_embeddings.core._expired:
                loop.run(self._of_embeddings.core._renew("embeddings"))
            return self._of_embeddings

    def join(
        self,
        model: Model | str,
        rank: int | None = None,
        workers: int = 0,
        *,
        label: str = "",
        lease: float = 15.0,
        take_over: bool = True,
        gradients: GradientCodec | str | None = None,
    ) -> Worker:
        """Registers this process as a worker of a model.

        Args:
            rank: from 0; None: the lowest that is free; of a fixed number, a lost one first.
            workers: ranks of the model, checked against its own; 0: not checked.
            label: for people; by default host and process.
            lease: seconds it may be silent before its session ends, 1 to 3600.
            take_over: a rank that is held goes to this worker, as it should when it was started
                again; otherwise it is refused (RANK_TAKEN).
            gradients: how they are sent; f32 at first.
        """
        # Before it joins: nobody could close the worker after a refusal.
        codec = GradientCodec(gradients) if isinstance(gradients, str) else gradients
        core = self._loop.run(
            self.core.join(model, rank, workers, label=label, lease=lease, take_over=take_over)
        )
        worker = Worker(self._loop, core)
        if codec is not None:
            worker.encode_gradients(codec)
        return worker


def _unpickled(*arguments: Any) -> Client:
    """A client that connects at its first call. Saved modules name this function: keep it."""
    client = Client.__new__(Client)
    client._begin(Settings(*arguments))
    return client
