"""Redis commands for Quorate. Each write runs exactly once, even if connections or servers fail.

    from quorate import Redis

    db = Redis("10.0.0.1:6379, 10.0.0.2:6379, 10.0.0.3:6379", password="…")
    db.incr("orders")

Everything else is as in redis-py. `quorate.asyncio` has the client for asyncio.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from copy import copy
from typing import Any

import redis
from redis.client import Pipeline
from redis.connection import Connection, SSLConnection
from redis.retry import Retry

from .channel import Channel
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

__all__ = ["ConnectionPool", "NoAnswer", "Redis", "SessionExpired", "from_url"]


class Opener(Connection):
    """Opens sockets as redis-py does, with all its options."""

    def open(self, host: str, port: int, timeout: float | None) -> socket.socket:
        # A copy, because another thread may open a socket to close a session.
        own = copy(self)
        own.host, own.port = host, port
        own.socket_connect_timeout = timeout or self.socket_connect_timeout or CONNECT_TIMEOUT
        # redis-py applies this timeout to the TLS handshake.
        own.socket_timeout = own.socket_connect_timeout
        opened: socket.socket = own._connect()
        return opened


class EncryptedOpener(Opener, SSLConnection):
    """Opens TLS sockets, and explains a failed handshake."""

    def open(self, host: str, port: int, timeout: float | None) -> socket.socket:
        try:
            return super().open(host, port, timeout)
        except OSError as error:
            raise explained(error, host, port) from error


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
        self._opener = self.opener(**options)
        self._channel: Channel | None = None
        self._state = ""

    def connect(self) -> None:
        try:
            super().connect()
        except BaseException:
            # A signal can interrupt the handshake. The connection would then use the wrong
            # database.
            self.disconnect()
            raise

    def can_read(self, timeout: float = 0) -> bool:
        parser: Any = self._parser
        reader = getattr(parser, "_reader", None)
        # With hiredis, redis-py 8 would wait for the socket itself. The relay could then not leave
        # a silent server, and the relay's own replies would look like messages. Older versions of
        # redis-py keep the next reply in the parser, and read like the pure Python parser.
        if reader is None or hasattr(parser, "_next_response"):
            return super().can_read(timeout)
        return bool(reader.has_data() or parser.read_from_socket(timeout, raise_on_timeout=False))

    def _connect(self) -> Any:
        if self._channel is not None:
            self._state = self._channel.relay.saved_state() or self._state
        self._channel = Channel(self._opener.open, self._servers, self._retry_for)
        return self._channel

    def save(self, state: str) -> None:
        """Continues the session of another process, or begins one that can be saved."""
        self._state = state
        self.register_connect_callback(self._continue)
        self._continue(self)

    def _continue(self, _: Any) -> None:
        assert self._channel is not None
        self._channel.continue_session(self._state)
        if not self._channel.relay.is_saved:
            # The server has refused the session. Reading its reply raises the error.
            self.read_response()

    def state(self) -> str:
        return self._channel.relay.saved_state() if self._channel is not None else ""

    def end_interrupted(self) -> None:
        """Disconnects if a signal has interrupted a command, so that the next command does not get
        that command's reply.
        """
        if self._channel is not None and not self._channel.is_clean:
            self.disconnect()


class Encrypted(Relayed, SSLConnection):
    """A connection to the relay, which connects to the servers with TLS."""

    opener = EncryptedOpener


class LentConnection(Lent):
    def get_connection(self, *_: Any, **__: Any) -> Any:
        return self._connection

    def release(self, connection: Any) -> None:
        connection.end_interrupted()


class Steps(Pipeline):
    """A pipeline of a client from `continued()`."""

    def watch(self, *names: Any) -> None:
        # A restarted process repeats its commands, and would find the watched keys changed, perhaps
        # by the transaction's own first attempt.
        raise ValueError("a client from continued() cannot watch keys: use a script")


KINDS = {Connection: Relayed, SSLConnection: Encrypted}


class ConnectionPool(redis.ConnectionPool):
    """A pool for libraries that create their own redis-py client, but let you choose its pool
    class.
    """

    @classmethod
    def of(
        cls, servers: str | Sequence[str], port: int, ssl: bool, options: dict[str, Any]
    ) -> ConnectionPool:
        usual = {"socket_connect_timeout": CONNECT_TIMEOUT, "socket_keepalive": True}
        known = pool_options(servers, port, ssl, {**usual, **options})
        return cls(connection_class=Encrypted if ssl else Relayed, **known)

    @classmethod
    def from_url(cls, url: str, **options: Any) -> ConnectionPool:
        """Creates a pool from a URL, in the form that `Redis.from_url` accepts."""
        servers, others = split_url(url)
        known = {**options, **others}
        return cls.of(servers, 6379, known.pop("ssl"), known)


class Redis(redis.Redis):
    """A redis-py client whose writes run exactly once.

    `servers` are the addresses of all servers, such as `"10.0.0.1:6379, 10.0.0.2:6379"`. `port`
    applies to addresses without a port. `host` is another name for `servers`, as in redis-py. If no
    server answers for `retry_for` seconds, a command raises `NoAnswer`. All other options are those
    of redis-py.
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
        connection_pool: redis.ConnectionPool | None = None,
        single_connection_client: bool = False,
        **options: Any,
    ) -> None:
        pool = connection_pool
        if pool is None:
            options |= {"retry_for": retry_for, "db": db}
            pool = ConnectionPool.of(host or servers, port, ssl, options)
        super().__init__(
            connection_pool=relayed(pool, KINDS), single_connection_client=single_connection_client
        )
        self.auto_close_connection_pool = connection_pool is None

    @classmethod
    def from_url(cls, url: str, **options: Any) -> Redis:
        """Creates a client from `redis://user:password@host:port,host:port/0`; `rediss` means
        TLS.
        """
        servers, others = split_url(url)
        return cls(servers, **{**options, **others})

    def execute_command(self, *arguments: Any, **options: Any) -> Any:
        try:
            return super().execute_command(*arguments, **options)
        except BaseException:
            if isinstance(self.connection, Relayed):
                self.connection.end_interrupted()
            raise

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Pipeline:
        if not self._is_continued:
            return super().pipeline(transaction, shard_hint)
        pool: Any = LentConnection(self.connection_pool, self.connection)
        return Steps(pool, self.response_callbacks, transaction, shard_hint)

    def continued(self, saved: str = "") -> Redis:
        """A client with one connection whose state can be saved, so that a restarted application
        can continue.

        Save `state()` before you send commands. With that state, another process sends the same
        commands in the same order. Commands that have already run return their first replies.
        """
        pool = self.connection_pool
        own = ConnectionPool(connection_class=pool.connection_class, **pool.connection_kwargs)
        client = type(self)(connection_pool=own, single_connection_client=True)
        client.auto_close_connection_pool = client._is_continued = True
        assert isinstance(client.connection, Relayed)
        client.connection.save(saved)
        return client

    def state(self) -> str:
        """The state of a client from `continued()`."""
        if not self._is_continued or not isinstance(self.connection, Relayed):
            raise ValueError("only a client from continued() has a state")
        return self.connection.state()


def from_url(url: str, **options: Any) -> Redis:
    """Creates a client from a URL, as `redis.from_url` does."""
    return Redis.from_url(url, **options)
