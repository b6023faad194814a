"""Calls to single servers, without retries: over sockets or, with TLS, through grpcio."""

from __future__ import annotations

import asyncio
import ctypes
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import grpc

from tensorhold._calls import Call, GrpcCall, Receive, SocketCall
from tensorhold._http2 import Connection
from tensorhold._loop import LoopThread, in_thread, within
from tensorhold._loop_call import LoopCall
from tensorhold._pool import Pool
from tensorhold._shared import SharedSlots
from tensorhold._sockets import require_real_sockets
from tensorhold._token import Token
from tensorhold.errors import TlsError, error, of_rpc
from tensorhold.tls import Credentials, Tls, TlsFiles

MESSAGE_BYTES = 8 << 20

_OPTIONS = [
    ("grpc.max_receive_message_length", MESSAGE_BYTES),
    ("grpc.max_send_message_length", MESSAGE_BYTES),
    ("grpc.keepalive_time_ms", 20_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.lookahead_bytes", 8 << 20),
    ("grpc.http2.max_frame_size", 256 << 10),
    ("grpc.http2.write_buffer_size", 2 << 20),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
]

H = TypeVar("H")
M = TypeVar("M")


class Transport:
    """The connections to all servers of a cluster. Belongs to one event loop.

    Calls use sockets of their own. Only with TLS they use grpcio, which doesn't survive a fork.

    Args:
        files: of TLS.
        token: shown with each call.
        grace: seconds in which calls can end after the certificates of their channel were renewed.
        tls: of the same files, read before.
    """

    _grpcio_process: int | None = None
    """The process in which grpcio was used first."""
    _first_channel: grpc.aio.Channel | None = None
    """Never used or freed. With its last channel grpcio ends a thread, for which a forked child,
    that does not have it, would wait for ever once it collects the garbage of its parent."""

    def __init__(self, files: TlsFiles, token: Token, grace: float, tls: Tls | None = None) -> None:
        require_real_sockets()
        if files.authority and self._grpcio_process not in (None, os.getpid()):
            raise error(
                "FAILED_PRECONDITION",
                f"process {os.getpid()} was forked from {self._grpcio_process}, which has used TLS "
                f'connections: they don\'t work in a fork. Start processes by "forkserver" or '
                f'"spawn": multiprocessing.set_start_method, or DataLoader(..., '
                f'multiprocessing_context="forkserver")',
            )
        self._token, self._grace = token, grace
        self.tls = tls or (Tls(files) if files.authority else None)
        self._channels: dict[str, tuple[Credentials | None, grpc.aio.Channel]] = {}
        self._replaced: set[asyncio.Task[None]] = set()
        self.pool = Pool(token)
        self._slots: dict[str, SharedSlots] = {}
        """By the paths of servers' sockets."""
        self.through_grpcio = self.tls is not None
        """Use grpcio for payloads too: slower, but required for TLS."""
        self.closed = False

    def slots(self, address: str) -> SharedSlots | None:
        """Memory shared with a server; None if it is not on this host."""
        path = self.pool.local.get(address)
        if path is None or self.through_grpcio:
            return None
        if path not in self._slots:
            connect = partial(self.pool.open_local, Connection, address, path)
            self._slots[path] = SharedSlots(connect, self._token)
        return self._slots[path]

    def _channel(self, address: str) -> grpc.aio.Channel:
        self._require_open()
        if Transport._grpcio_process is None:
            Transport._grpcio_process = os.getpid()
            Transport._first_channel = grpc.aio.insecure_channel("127.0.0.1:1")
        credentials = self.tls.credentials() if self.tls else None
        made_with, channel = self._channels.get(address, (None, None))
        if channel is not None and made_with is not credentials:  # certificates were renewed
            closing = asyncio.get_running_loop().create_task(channel.close(self._grace))
            self._replaced.add(closing)
            closing.add_done_callback(self._replaced.discard)
            channel = None
        if channel is None:
            channel = (
                grpc.aio.secure_channel(address, credentials.channel, options=_OPTIONS)
                if credentials
                else grpc.aio.insecure_channel(address, options=_OPTIONS)
            )
            self._channels[address] = credentials, channel
        return channel

    @classmethod
    def keep_in_child(cls) -> None:
        """Keeps the first channel also when the interpreter of a forked child exits."""
        if cls._first_channel is not None:
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(cls._first_channel))

    def _require_open(self) -> None:
        if self.closed:
            raise error("CANCELLED", "the client is closed")

    async def unary(
        self, address: str, method: str, request: Any, answer: type[M], seconds: float
    ) -> M:
        """A unary call to one server, without retries."""
        if self.through_grpcio:
            unary = self._channel(address).unary_unary(
                f"/tensorhold.v1.{method}",
                request_serializer=type(request).SerializeToString,
                response_deserializer=answer.FromString,  # type: ignore[attr-defined]
            )
            try:
                return await unary(request, timeout=seconds, metadata=self._token.header())
            except grpc.RpcError as failure:
                raise of_rpc(failure) from None
        call = self.call(address, method, answer, request=request.SerializeToString())

        async def only_answer() -> M:
            (received,) = [one async for one in call.headers()]
            return received

        try:
            return await within(only_answer(), seconds)
        except asyncio.TimeoutError:
            raise error(
                "DEADLINE_EXCEEDED", f"{address} has not answered {method} within {seconds:g} s"
            ) from None
        finally:
            call.cancel()

    def call(
        self,
        address: str,
        method: str,
        header_type: Callable[[], H],
        receive: Receive | None = None,
        request: bytes | None = None,
        ahead: int | None = None,
        following: Callable[[], bytes | None] | None = None,
        small: bool = False,
    ) -> Call[H]:
        """Opens a streaming call; see `SocketCall`.

        Args:
            small: it takes any number of requests, and most messages have up to `COPIED_BYTES`.
        """
        self._require_open()
        if self.through_grpcio:
            return GrpcCall(
                self._channel(address), method, header_type, receive, request, self._token.header()
            )
        if small and LoopThread.runs_here():  # a program may block a loop of its own
            return LoopCall(self.pool, address, method, header_type, receive)
        return SocketCall(
            self.pool, address, method, header_type, receive, request, ahead, following
        )

    async def check_handshakes(self, addresses: Sequence[str], seconds: float) -> None:
        """Raises TlsError if certificates are why no server answered.

        grpcio only reports that a handshake failed, not why.
        """
        if self.tls is None:
            return
        greetings = (in_thread(partial(self.tls.greet, one, seconds)) for one in addresses)
        for failure in await asyncio.gather(*greetings, return_exceptions=True):
            if isinstance(failure, TlsError):
                raise failure

    async def close(self) -> None:
        self.closed = True
        for slots in self._slots.values():
            slots.close()
        self.pool.close()
        for _, channel in self._channels.values():
            await channel.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=Transport.keep_in_child)
