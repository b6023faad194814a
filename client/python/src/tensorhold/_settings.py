"""What a pickled client carries."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Any

from tensorhold import aio
from tensorhold._token import for_pickle
from tensorhold.tls import TlsFiles


@dataclass
class Settings:
    """The arguments of `connect`, of a client that has not connected yet.

    Unpickling must neither wait nor fail: a process of `multiprocessing.Pool` ends without a word
    if reading a task raises, and the task's result is awaited for ever.
    """

    servers: list[str]
    deadline: float
    in_flight: int
    tls: TlsFiles
    token: str | os.PathLike[str] | None
    closed: bool = False

    @classmethod
    def of(cls, client: aio.AsyncClient) -> Settings:
        known = client.cluster
        return cls(known.seeds, known.deadline, client.room, known.files, known.token.source)

    def pickled(self) -> tuple[Any, ...]:
        """The arguments of the constructor; saved modules contain them."""
        return self.servers, self.deadline, self.in_flight, self.tls, for_pickle(self.token)

    async def connect(self) -> aio.AsyncClient:
        return await aio.connect(self.servers, self.deadline, self.in_flight, self.tls, self.token)
