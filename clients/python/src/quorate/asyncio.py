"""The Quorate client for asyncio. Each write runs exactly once.

    from quorate.asyncio import Redis

    db = Redis("10.0.0.1:6379, 10.0.0.2:6379, 10.0.0.3:6379", password="…")
    await db.incr("orders")
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from copy import copy
from typing import Any

import redis.asyncio as redis
from redis.asyncio.client import Pipeline
from redis.asyncio.connection import Connection, ConnectionPool, SSLConnection
from redis.asyncio.retry import Retry

from .servers import (
    CONNECT_TIMEOUT,
    Lent,
    NoAnswer,
    SessionExpired,
    connection_options,
    explained,
    pool_options,
    relayed,
    split_url,
)
from .streams import Channel, Streams

__all__ = ["NoAnswer", "Redis", "SessionExpired", "from_url"]


class Opener(Connection):
    """Opens streams as redis-py does, with all its options."""

    async def open(self, host: str, port: int, timeout: float | None) -> Streams:
        # A copy, because another task may open streams to close a session.
        own = copy(self)
        own.host, own.port = host, port
        own.socket_connect_timeout = timeout or self.socket_connect_timeout or CONNECT_TIMEOUT
        try:
            await own._connect()
            assert own._reader is not None and own._writer is not None
            return own._reader, own._writer
        finally:
            own._reader = own._writer = None


class EncryptedOpener(Opener, SSLConnection):
    """Opens TLS streams, and explains a failed handshake."""

    async def open(self, host: str, port: int, timeout: float | None) -> Streams:
        try:
            return await super().open(host, port, timeout)
        except (OSError, asyncio.TimeoutError) as error:
            reason = socket.timeout(error) if isinstance(error, asyncio.TimeoutError) else error
            loop = asyncio.get_running_loop()
            raise await loop.run_in_executor(None, explained, reason, host, port) from error


class Relayed(Connection):
    """A connection to the relay, which connects to the servers."""

    opener: type[Opener] = Opener

    def __init__(
        self,
        *,
        servers: Sequence[tuple[str, int]] = (),
        retry_for: float = 30.0,
        **options: Any,
    ) -> None:
        options = connection_options(options, Retry)
        super().__init__(**options)
        self._servers = servers or [(self.host, self.port)]
        self._retry_for = retry_for
        # These options refer to the pool. That reference would keep the pool and its sessions
        # alive.
        known = {
            name: value for name, value in options.items() if "maint_notifications" not in name
        }
        self._opener = self.opener(**known)
        self._channel: Channel | None = None
        self._state = ""

    async def _connect(self) -> None:
        if self._channel is not None:
            self._state = self._channel.relay.saved_state() or self._state
        self._channel = Channel(self._opener.open, self._servers, self._retry_for)
        self._reader, self._writer = self._channel.reader, self._channel  # type: ignore[assignment]

    async def save(self, state: str) -> None:
        """Continues the session of another process, or begins one that can be saved."""
        self._state = state
        self.register_connect_callback(self._continue)
        await self._continue(self)

    async def _continue(self, _: Any) -> None:
        assert self._channel is not None
        await self._channel.continue_session(self._state)
        if not self._channel.relay.is_saved:
            # The server has refused the session. Reading its reply raises the error.
            await self.read_response()

    def state(self) -> str:
        return self._channel.relay.saved_state() if self._channel is not None else ""


class Encrypted(Relayed, SSLConnection):
    """A connection to the relay, which connects to the servers with TLS."""

    opener = EncryptedOpener


class LentConnection(Lent):
    async def get_connection(self, *_: Any, **__: Any) -> Any:
        return self._connection

    async def release(self, connection: Any) -> None:
        pass


class Steps(Pipeline):
    """A pipeline of a client from `continued()`."""

    async def watch(self, *names: Any) -> None:  # type: ignore[override]
        # A restarted process repeats its commands, and would find the watched keys changed, perhaps
        # by the transaction's own first attempt.
        raise ValueError("a client from continued() cannot watch keys: use a script")


KINDS = {Connection: Relayed, SSLConnection: Encrypted}


class Redis(redis.Redis):
    """An asyncio client of redis-py whose writes run exactly once. It takes the arguments of
    `quorate.Redis`.
    """

    _is_continued = False

    def __init__(
        self,
        servers: str | Sequence[str] = "127.0.0.1",
        port: int = 6379,
        db: int = 0,
        *,
        host: str | None = None,
        retry_for: float = 30.0,
        ssl: bool = False,
        connection_pool: ConnectionPool | None = None,
        single_connection_client: bool = False,
        **options: Any,
    ) -> None:
        pool = connection_pool
        if pool is None:
            options.setdefault("socket_connect_timeout", CONNECT_TIMEOUT)
            options.setdefault("socket_keepalive", True)
            options |= {"retry_for": retry_for, "db": db}
            pool = ConnectionPool(
                connection_class=Encrypted if ssl else Relayed,
                **pool_options(host or servers, port, ssl, options),
            )
        super().__init__(
            connection_pool=relayed(pool, KINDS), single_connection_client=single_connection_client
        )
        self.auto_close_connection_pool = connection_pool is None

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Redis:  # type: ignore[override]
        """Creates a client from `redis://user:password@host:port,host:port/0`; `rediss` means
        TLS.
        """
        servers, others = split_url(url)
        return cls(servers, **{**options, **others})

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Pipeline:
        if not self._is_continued:
            return super().pipeline(transaction, shard_hint)
        pool: Any = LentConnection(self.connection_pool, self.connection)
        return Steps(pool, self.response_callbacks, transaction, shard_hint)

    async def continued(self, saved: str = "") -> Redis:
        """A client with one connection whose state can be saved, like `quorate.Redis.continued`."""
        pool = self.connection_pool
        own = ConnectionPool(connection_class=pool.connection_class, **pool.connection_kwargs)
        client = type(self)(connection_pool=own, single_connection_client=True)
        client.auto_close_connection_pool = client._is_continued = True
        await client.initialize()
        assert isinstance(client.connection, Relayed)
        await client.connection.save(saved)
        return client

    def state(self) -> str:
        """The state of a client from `continued()`."""
        if not self._is_continued or not isinstance(self.connection, Relayed):
            raise ValueError("only a client from continued() has a state")
        return self.connection.state()


def from_url(url: str, **options: Any) -> Redis:
    """Creates a client from a URL, as `redis.asyncio.from_url` does."""
    return Redis.from_url(url, **options)
