"""The event loop in which the synchronous client runs its calls, and ways to wait for tasks."""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures
import contextlib
import contextvars
import gc
import multiprocessing
import operator
import os
import sys
import threading
import warnings
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import thread as pools
from multiprocessing import util
from types import FrameType
from typing import Any, ClassVar, Protocol, TypeVar

from tensorhold import _turns
from tensorhold._threads import IoThread, WorkThread, in_io_thread, require_free_to_wait

T = TypeVar("T")

Interrupted = Callable[[Callable[[float], bool]], None]
"""Takes a function that waits some seconds for the coroutine, and says whether it has ended."""

_LISTING: dict[int, threading.RLock] = {}
"""By process, held while garbage is not collected; a parent's may be held for ever in a fork."""

EXIT_SECONDS = 1.0
"""Timeout for ending tasks when the interpreter exits."""
LOCK_SECONDS = 0.01
"""How long the loop waits for a future's lock, and then does other work before it tries again."""


class _ExitedError(RuntimeError):
    """A call after the process has closed its clients at exit."""


class _Condition(threading.Condition):
    """One whose `with` runs no Python while it has the lock: Ctrl-C there would leak it."""

    __enter__ = property(operator.attrgetter("_lock.__enter__"))
    __exit__ = property(operator.attrgetter("_lock.__exit__"))


class Started(concurrent.futures.Future[T]):
    """The result of a coroutine that runs in the loop.

    It is done when the coroutine has returned, and not before, also when it is cancelled: until
    then the coroutine may use arrays of the caller.
    """

    def __init__(self, thread: LoopThread, work: Coroutine[Any, Any, T]) -> None:
        super().__init__()
        self._condition = _Condition()
        self._thread = thread
        self._task: asyncio.Task[T] | None = None
        self.asked = False
        """Whether its result or exception was retrieved."""
        self._work = work
        self._running = threading.Lock()
        """Held until it is done. Ctrl-C in a condition's `wait` can become a RuntimeError."""
        self._running.acquire()

    def _submit(self, wait: bool, interrupted: Interrupted | None = None) -> None:
        """Hands the coroutine to the loop. It has returned if this raises, wherever that was."""
        lent: list[object] = []
        try:
            lent += _turns.held() if wait else ()
            context = contextvars.copy_context()
            context.run(_turns.LENT.set, lent)
            context.run(self._thread.loop.call_soon_threadsafe, self._begin)
            if wait:
                self._running.acquire()
        except BaseException:
            try:
                if interrupted is not None and not self.done():
                    interrupted(self._ends_within)
            finally:
                if not self._thread.loop.is_closed():
                    self.cancel()
                elif self._task is None:
                    self._work.close()
            raise
        finally:
            lent.clear()

    def _ends_within(self, seconds: float) -> bool:
        return self.done() or self._running.acquire(timeout=seconds)

    def _begin(self) -> asyncio.Task[T]:
        if self._task is None:
            self._task = self._thread.loop.create_task(self._work)
            self._task.add_done_callback(self._end)
        return self._task

    def _end(self, task: asyncio.Task[T]) -> None:
        # A signal handler may have interrupted the lock's holder, and be waiting for this loop.
        if not self._condition.acquire(timeout=LOCK_SECONDS):
            self._thread.loop.call_later(LOCK_SECONDS, self._end, task)
            return
        try:
            self._set_outcome(task)
        finally:
            self._condition.release()
        self._running.release()
        super()._invoke_callbacks()  # type: ignore[misc]

    def _invoke_callbacks(self) -> None:
        """Left to `_end`, since callbacks must run without the lock."""

    def _set_outcome(self, task: asyncio.Task[T]) -> None:
        if task.cancelled():
            super().cancel()
            self.set_running_or_notify_cancel()
        elif (failure := task.exception()) is not None:
            self.set_exception(failure)
        else:
            self.set_result(task.result())

    def _cancel_task(self) -> None:
        self._begin().cancel()  # an interrupt may have kept it from the loop

    def begin_cancel(self) -> None:
        """Cancels the coroutine, and does not wait for it."""
        with contextlib.suppress(RuntimeError):  # the loop has been closed
            self._thread.loop.call_soon_threadsafe(self._cancel_task)

    def cancel(self) -> bool:
        """Cancels the coroutine and waits until it has returned."""
        if not self.done():
            self._thread.require_process()
            self._thread.loop.call_soon_threadsafe(self._cancel_task)
            if not in_io_thread():
                concurrent.futures.wait([self])
        return self.cancelled()

    def result(self, timeout: float | None = None) -> T:
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if not self.done():  # which it never is in a forked child
            self._thread.require_process()
            if timeout is None:
                require_free_to_wait()
                with self._running:
                    pass
        failure = super().exception(timeout)
        self.asked = True  # not by a wait that has timed out, or was interrupted
        return failure

    def failure(self) -> BaseException | None:
        """Its exception, if it failed and that was not retrieved."""
        if self.asked or not self.done() or self.cancelled():
            return None
        return super().exception()


class Leaving(Protocol):
    """A worker, which leaves its model when it is closed."""

    async def close(
        self, leave: bool = True, finished: bool = True, patient: bool = True, crashed: bool = False
    ) -> None: ...

    async def _close_at_exit(self, finished: bool) -> None: ...


class LoopThread:
    """An event loop in a thread of its own."""

    _lock = threading.Lock()
    _shared: ClassVar[dict[str, LoopThread]] = {}
    """Those of this process, by name."""
    _to_finish: ClassVar[set[Started[Any]]] = set()
    """What the process waits for before it exits."""
    failed: ClassVar[weakref.WeakKeyDictionary[Started[Any], None]] = weakref.WeakKeyDictionary()
    """Pushes of open sessions that have failed."""
    to_close: ClassVar[dict[Leaving, LoopThread]] = {}
    """Open workers, which leave their models before the process exits, and their loops."""
    after_exit: ClassVar[list[Callable[[], None]]] = []
    """Ends what the clients need until they have ended."""
    _child: ClassVar[FrameType | None] = None
    """The frame in which multiprocessing runs this process; None if it does not."""

    def __init__(self, name: str) -> None:
        self.process = os.getpid()
        self.loop = asyncio.new_event_loop()
        self._exiting = False
        self._thread = IoThread(target=self.loop.run_forever, name=name, daemon=True)
        self._thread.start()

    @classmethod
    def shared(cls, name: str = "tensorhold") -> LoopThread:
        """The process's own of that name; a forked child needs a new one."""
        with cls._lock:
            known = cls._shared.get(name)
            if known is None or known.process != os.getpid():
                known = cls._shared[name] = LoopThread(name)
            return known

    @classmethod
    def runs_here(cls) -> bool:
        """Whether the caller runs in one of the process's own."""
        return any(one.is_current() for one in list(cls._shared.values()))

    @classmethod
    def forget(cls) -> None:
        """For a forked child, where the thread is missing and the lock may be held for ever."""
        cls._lock = threading.Lock()
        cls._shared = {}
        cls._to_finish = set()
        cls.failed = weakref.WeakKeyDictionary()
        cls.to_close = {}
        cls.after_exit = []
        cls._child = None

    def close_at_exit(self, worker: Leaving) -> None:
        """Has a worker leave its model before the process exits, unless it is closed by then."""
        self.to_close[worker] = self
        LoopThread._child = LoopThread._child or _bootstrap_frame()

    @classmethod
    def exit(cls, failed: bool = False) -> None:
        """Ends the tasks of clients that were not closed, before the interpreter destroys them.

        Workers are closed before, as at the end of a `with` block, and pushes are made. Those that
        fail are told on stderr.
        """
        finished = not (failed or _failed(cls._child))
        workers = list(cls.to_close.items())
        closing = [thread.start(one._close_at_exit(finished)) for one, thread in workers]
        pending = set(cls._to_finish)
        concurrent.futures.wait([*closing, *pending])
        for failure in [one.failure() for one in closing]:
            if failure is not None:
                print(f"tensorhold: closing a worker at exit failed: {failure}", file=sys.stderr)
        pending.update(push for one in cls.failed.keyrefs() if (push := one()) is not None)
        failures = [one for push in pending if (one := push.failure()) is not None]
        if failures:
            print(
                f"tensorhold: {len(failures)} pushes of open sessions were not made: {failures[0]}",
                file=sys.stderr,
            )
        for shared in list(cls._shared.values()):
            if shared.process == os.getpid() and not shared.loop.is_closed():
                shared._exit()
        for end in list(cls.after_exit):
            end()

    def _exit(self) -> None:
        async def cancel_all() -> None:
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks, timeout=EXIT_SECONDS)

        self._exiting = True
        with contextlib.suppress(concurrent.futures.TimeoutError):
            self.start(cancel_all()).result(2 * EXIT_SECONDS)
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(EXIT_SECONDS)
        if not self._thread.is_alive():
            self.loop.close()

    def is_current(self) -> bool:
        """Whether the caller runs in this thread."""
        return threading.current_thread() is self._thread

    def require_process(self) -> None:
        """Raises if this is a fork of the process that the loop runs in."""
        if self.process != os.getpid():
            raise RuntimeError(
                f"this belongs to process {self.process}, and process {os.getpid()} is a fork of "
                f"it: open sessions, join and pull anew here; the client itself can be used"
            )

    def start(self, work: Coroutine[Any, Any, T]) -> Started[T]:
        """Runs a coroutine in the loop."""
        future = self._future_of(work)
        future._submit(wait=False)
        return future

    def _future_of(self, work: Coroutine[Any, Any, T]) -> Started[T]:
        try:
            self.require_process()
            if self.loop.is_closed():
                raise _ExitedError(
                    "the process exits, and its clients have ended: make last calls in a function "
                    "that is given to atexit.register after tensorhold was imported"
                )
            return Started(self, work)
        except RuntimeError:  # also after `exit`
            work.close()
            raise

    def start_push(self, work: Coroutine[Any, Any, T]) -> Started[T]:
        """Runs a coroutine in the loop, which ends before the process exits."""
        push = self.start(work)
        known, failed = self._to_finish, self.failed

        def end(ended: Any) -> None:
            if ended.failure() is not None:
                failed[ended] = None
            known.discard(ended)

        known.add(push)
        push.add_done_callback(end)
        return push

    def run(self, work: Coroutine[Any, Any, T], interrupted: Interrupted | None = None) -> T:
        """Runs a coroutine in the loop and waits for it.

        When the caller is interrupted, the coroutine is cancelled, and has returned before the
        exception goes on.

        Args:
            interrupted: is called before that. The exception can't tell of an interrupt: a signal
                handler may raise any.
        """
        try:
            require_free_to_wait()
            self._end_daemon_at_exit()
        except (RuntimeError, SystemExit):
            work.close()
            raise
        try:
            future = self._future_of(work)
            future._submit(wait=True, interrupted=interrupted)
            return future.result()
        except Exception:
            self._end_daemon_at_exit()
            raise

    def _end_daemon_at_exit(self) -> None:
        """Ends a daemon thread of the program without a traceback, as Python is about to."""
        if self._exiting:
            thread = threading.current_thread()
            own = isinstance(thread, WorkThread) or thread is threading.main_thread()
            if thread.daemon and not own:
                raise SystemExit

    def iterate(self, values: AsyncIterator[T]) -> Iterator[T]:
        """Runs an asynchronous generator in the loop, as far as its values are asked for."""
        try:
            while (value := self.run(_next(values))) is not None:
                yield value
        finally:
            if self.process == os.getpid() and not self._exiting:
                # No waiting: garbage is collected in any thread, also one that the loop waits for.
                self.start(_end(values))


def _frame_of(thread: threading.Thread) -> FrameType | None:
    """The frame that a thread is in.

    Python before 3.12 can deadlock if it collects garbage while it lists the frames of all threads.
    """
    if thread is threading.current_thread():
        return sys._getframe(1)
    with _LISTING.setdefault(os.getpid(), threading.RLock()):
        collects = gc.isenabled()
        gc.disable()
        try:
            return sys._current_frames().get(thread.ident or 0)
        finally:
            if collects:
                gc.enable()


def _bootstrap_frame() -> FrameType | None:
    """The frame in which multiprocessing runs the target of this process, if it does now."""
    frame = _frame_of(threading.main_thread())
    while frame is not None and frame.f_code.co_name != "_bootstrap":
        frame = frame.f_back
    return frame


def _failed(child: FrameType | None) -> bool:
    """Whether the process exits by an exception.

    Args:
        child: see `_bootstrap_frame`. multiprocessing catches the exception there, and may run exit
            handlers only afterwards: nothing but a variable of that frame tells of it then.
    """
    if child is not None and "exitcode" in child.f_locals:  # a fork has its parent's exc_info
        return bool(child.f_locals["exitcode"])
    return is_crash(sys.exc_info()[1] or _uncaught())


def _uncaught() -> BaseException | None:
    """The exception that has ended the main program.

    Consoles, notebooks, pytest and Tkinter also note those that they report and survive.
    """
    trace = getattr(sys, "last_traceback", None)
    if trace is None or trace.tb_frame.f_back is not None:
        return None
    code = trace.tb_frame.f_code
    at_prompt = sys.flags.inspect or (hasattr(sys, "ps1") and code.co_filename.startswith("<stdin"))
    if at_prompt or code.co_name not in ("<module>", "_run_module_as_main"):
        return None
    return getattr(sys, "last_value", None)


def is_crash(raised: object = None) -> bool:
    """Whether an exception is another end than `sys.exit(0)`, or that of a generator."""
    if isinstance(raised, SystemExit):
        # Lightning raises a subclass without a status at SIGTERM, also in a validation.
        return bool(raised.code) or (raised.code is None and type(raised) is not SystemExit)
    return raised is not None and not isinstance(raised, GeneratorExit)


@contextlib.contextmanager
def closing_after(raised: object) -> Iterator[None]:
    """Keeps a failure to close from replacing the exception that has ended a `with` block.

    After `sys.exit(0)` nothing else says that something is wrong, so it is warned of.
    """
    try:
        yield
    except _ExitedError:
        pass  # it was closed then: this is the block of a generator that was left open
    except Exception as failure:
        if raised is None:
            raise
        if not is_crash(raised):
            warnings.warn(f"closing at the end of a with block failed: {failure}", stacklevel=1)


def _exit_child(_: object = None) -> None:
    util.Finalize(None, _exit_after_threads, exitpriority=0)


def _exit_after_threads() -> None:
    """Exits after the program's threads, as atexit does: multiprocessing joins them only later."""
    failed = _failed(LoopThread._child)

    def others() -> list[threading.Thread]:
        own = threading.main_thread(), threading.current_thread()
        alive = [one for one in threading.enumerate() if not one.daemon and one.is_alive()]
        return [one for one in alive if one not in own and not _is_idle_in_pool(one)]

    def end() -> None:
        while threads := others():
            threads[0].join(LOCK_SECONDS)
        LoopThread.exit(failed)

    if others():
        threading.Thread(target=end, name="tensorhold-exit", daemon=False).start()
    else:
        LoopThread.exit()


def _is_idle_in_pool(thread: threading.Thread) -> bool:
    """Such a thread ends only after this process's children, which may wait for its workers."""
    queue: Any = pools._threads_queues.get(thread)
    if queue is None or not queue.empty():
        return False
    frame = _frame_of(thread)
    return frame is not None and frame.f_code is pools._worker.__code__


atexit.register(LoopThread.exit)
# Processes of multiprocessing end without atexit.
util.register_after_fork(LoopThread, _exit_child)
if multiprocessing.parent_process() is not None:
    _exit_child()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=LoopThread.forget)


async def _next(values: AsyncIterator[T]) -> T | None:
    return await anext(values, None)


async def _end(values: Any) -> None:
    await values.aclose()


async def uninterrupted(work: Awaitable[T]) -> T:
    """Awaits to the end even if the task is cancelled, and cancels it afterwards."""
    future = asyncio.ensure_future(work)
    cancelled: asyncio.CancelledError | None = None
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError as request:
            cancelled = request
    if cancelled is not None:
        raise cancelled
    return future.result()


async def within(work: Awaitable[T], seconds: float | None) -> T:
    """As `asyncio.wait_for`, which before Python 3.12 drops a cancellation if the work has ended.

    Raises:
        asyncio.TimeoutError: the work took longer, and was cancelled.
    """
    if seconds is None:
        return await work
    task = asyncio.ensure_future(work)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())  # or asyncio logs it
    try:
        await asyncio.wait([task], timeout=seconds)
    finally:
        if late := task.cancel():
            await uninterrupted(asyncio.wait([task]))
    if late and task.cancelled():
        raise asyncio.TimeoutError
    return task.result()


async def in_thread(work: Callable[[], T]) -> T:
    """The result of a function that runs in another thread, which has ended when this raises.

    `asyncio.to_thread` does nothing more while the process exits.
    """
    result: concurrent.futures.Future[T] = concurrent.futures.Future()
    lent = _turns.LENT.get()

    def run() -> None:
        try:
            _turns.LENT.set(lent)
            result.set_result(work())
        except BaseException as failure:
            result.set_exception(failure)

    WorkThread(target=run, name="tensorhold-work", daemon=True).start()
    return await uninterrupted(asyncio.wrap_future(result))


async def together(*work: Awaitable[T]) -> list[T]:
    """The results of all. When one fails, the others are cancelled, and end before this raises.

    asyncio.gather would leave them running, and using arrays that belong to the caller again.
    """
    tasks = [asyncio.ensure_future(one) for one in work]
    if not tasks:
        return []
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
    finally:
        for task in tasks:
            task.cancel()
        await uninterrupted(asyncio.wait(tasks))
    for task in tasks:
        if not task.cancelled() and (failure := task.exception()) is not None:
            raise failure
    return [task.result() for task in tasks]


async def first_ended(*work: Awaitable[T]) -> T:
    """The result of the one that ends first, well or not, when the others have been cancelled."""
    tasks = [asyncio.ensure_future(one) for one in work]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await uninterrupted(asyncio.wait(tasks))
    for task in tasks:
        if not task.cancelled():
            task.exception()  # retrieved, so that asyncio does not log it
    return next(task for task in tasks if task in done).result()


async def all_ended(*work: Awaitable[T]) -> list[T]:
    """The results of all, awaited to the end even when one fails.

    Raises:
        BaseException: the first failure, those that are not retryable before others.
    """
    ended = await asyncio.gather(*work, return_exceptions=True)
    failures = [one for one in ended if isinstance(one, BaseException)]
    if failures:
        raise min(failures, key=lambda one: bool(getattr(one, "retryable", False)))
    return [one for one in ended if not isinstance(one, BaseException)]
