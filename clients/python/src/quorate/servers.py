"""The choice of servers, time limits and options, shared by the clients for threads and for
asyncio.
"""

from __future__ import annotations

import random
import re
import socket
import ssl
import time
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

from redis.backoff import NoBackoff
from redis.connection import DefaultParser, parse_url
from redis.exceptions import ConnectionError, RedisError, ResponseError

from .clusters import DEMANDS_TLS, KnownClusters, Refused
from .frames import NotRedis
from .health import Condition, is_blocked
from .relay import Relay
from .reply import Answer, NoReply
from .time_limit import TimeLimit

# A command may take any time. But after this many seconds of silence, the client runs a health
# check on another connection.
SILENCE = 1.0
# How many seconds closing a session may take on a connection of its own. After that, the session is
# left to expire.
CLOSING_TIMEOUT = 2.0
CONNECT_TIMEOUT = 3.0
# After this time without a command, in seconds, a connection may have ended unnoticed
# (`Relay.was_idle`).
IDLE_AFTER = 5.0
# A command that makes a server close the connection, or crash, does so within this many seconds.
CLOSED_SOON = 1.0
# The reasons that OpenSSL gives if the other side does not use TLS.
NOT_ENCRYPTED = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")
# Only a server without TLS answers this line like a command, because it begins like a handshake. A
# plain `PING` would prove nothing: Quorate answers it even on a port with TLS.
TLS_PROBE = b"\x16PING\r\n"
# The shortest and the longest pause between attempts, in seconds.
PAUSE_MIN = 0.02
PAUSE_MAX = 0.5
# Switches off the timeouts and health checks of redis-py, which would interfere with the relay's.
NOT_FOR_THE_LIBRARY = {"socket_timeout": None, "health_check_interval": 0}
# Options of redis-py's clients that its connections do not know.
OF_CLIENTS = ("unix_socket_path", "auto_close_connection_pool")


# The first word of the error for a session that has ended.
EXPIRED = "SESSIONEXPIRED"
PORT_MAX = 65_535
ADDRESS = re.compile(r"(\[[^]]+\]|[^][:;/@\s]+)(?::(\d+))?")
# Matches the error messages of Python that quote a part of a URL.
PART_OF_URL = re.compile("cast to integer|netloc")
IPV6 = re.compile(r"[\da-fA-F]*(:[\da-fA-F.]*){2,}(%\w+)?")


class NoAnswer(RedisError):
    """No server has answered before the deadline. The commands may have run, or may still run.

    This is not a `ConnectionError`, because applications retry their commands after a
    `ConnectionError`.
    """


class SessionExpired(ResponseError):
    """The session has ended before the command was answered. The command may have run."""

    def __init__(self, text: str, **_: Any) -> None:
        super().__init__(text if text.startswith(EXPIRED) else f"{EXPIRED} {text}")


# redis-py parses `SESSIONEXPIRED` like any other error. If the channel raised it instead, the other
# commands of a pipeline would lose their replies.
DefaultParser.EXCEPTION_CLASSES[EXPIRED] = SessionExpired


class Servers(list[tuple[str, int]]):
    """The addresses that all connections of a client use."""

    # While this is false, a configuration error fails the command without waiting for `retry_for`.
    have_answered = False

    def __init__(self, addresses: Sequence[tuple[str, int]] = ()) -> None:
        super().__init__(addresses)
        self.clusters = KnownClusters()


def shown(text: str) -> str:
    """An address or a URL for an error message, without the parts that can be a password."""
    _, login_ends, rest = text.rpartition("@")
    return repr(("…@" if login_ends else "") + rest.partition("?")[0])


def addresses(servers: str | Sequence[str], usual_port: int) -> Servers:
    """Splits `host:port, host:port`. The port can be missing."""
    # A password can contain a comma.
    for text in [servers] if isinstance(servers, str) else servers:
        if "://" in text:
            raise ValueError(f"{shown(text)} is a URL: use Redis.from_url()")
        if "@" in text:
            raise ValueError(f"{shown(text)} contains a login: use the options username and password")
    named = servers.split(",") if isinstance(servers, str) else servers
    found = Servers()
    for text in map(str.strip, named):
        match = ADDRESS.fullmatch(f"[{text}]" if IPV6.fullmatch(text) else text)
        if match is None or int(match[2] or 0) > PORT_MAX:
            raise ValueError(
                f"{text!r} is not an address such as 10.0.0.1:6379. Several are separated by commas"
            )
        found.append((match[1].strip("[]"), int(match[2] or usual_port)))
    return found


def split_url(url: str) -> tuple[str, dict[str, Any]]:
    """Splits `redis://user:password@host:port,host:port/0` into the addresses and the options of
    redis-py.
    """
    try:
        parts = urlsplit(url)
        if parts.scheme not in ("redis", "rediss"):
            raise ValueError("it does not begin with redis:// or rediss://")
        login, at, servers = parts.netloc.rpartition("@")
        if not at and "@" in url.partition("=")[0]:
            raise ValueError("write special characters of the password as quote() from urllib.parse does")
        one = parts._replace(netloc=login + at + servers.partition(",")[0])
        options = dict(parse_url(one.geturl()))
    except ValueError as error:
        # Python's own error message can contain a part of the password.
        reason = "it has no valid host or port" if PART_OF_URL.search(str(error)) else error
        raise ValueError(f"the URL {shown(url)} cannot be used: {reason}") from None
    options["ssl"] = options.pop("connection_class", None) is not None
    options.pop("host", None)
    options.pop("port", None)
    return servers or "127.0.0.1", options


def pool_options(
    servers: str | Sequence[str], port: int, ssl: bool, options: dict[str, Any]
) -> dict[str, Any]:
    """The options of the pool. Other libraries expect the address of one server among them."""
    named = addresses(servers, port)
    if options.get("unix_socket_path") is not None:
        raise ValueError("unix_socket_path names no server: give their addresses, such as 10.0.0.1:6379")
    # As in redis-py, the TLS settings have no effect without `ssl`.
    known = {
        name: value
        for name, value in options.items()
        if (ssl or not name.startswith("ssl_")) and name not in OF_CLIENTS
    }
    if "retry_for" in known:
        known["retry_for"] = seconds(known["retry_for"])
    return {**known, "servers": named, "host": named[0][0], "port": named[0][1]}


def seconds(retry_for: Any) -> float:
    """Converts `retry_for`, which is a string if it comes from a URL or the environment."""
    try:
        return float(retry_for)
    except (TypeError, ValueError):
        raise ValueError(f"retry_for={retry_for!r} is no number of seconds") from None


def connection_options(options: dict[str, Any], retry: type) -> dict[str, Any]:
    """The options of a connection to the relay.

    That connection is closed only after an interrupted command, or if a subscriber may have missed
    messages. redis-py then connects again.
    """
    retried = [*(options.get("retry_on_error") or ()), ConnectionError]
    return {
        **options,
        **NOT_FOR_THE_LIBRARY,
        "retry": options.get("retry") or retry(NoBackoff(), 3),
        "retry_on_error": retried,
    }


def missing_file(error: FileNotFoundError) -> FileNotFoundError:
    """Names the options to check, because Python's error does not say which file is missing."""
    text = "ssl_ca_certs, ssl_certfile or ssl_keyfile names a file that does not exist"
    return FileNotFoundError(error.errno, text)


class NotEncrypted(OSError):
    """The server answers only without TLS."""


def explained(error: Exception, host: str, port: int) -> Exception:
    """Explains a failed TLS handshake if the server does not use TLS.

    A plain Redis server takes the handshake for an incomplete command, and silently waits for the
    rest.
    """
    if isinstance(error, (socket.timeout, ssl.SSLEOFError)):
        try:
            with socket.create_connection((host, port), SILENCE) as plain:
                plain.sendall(TLS_PROBE)
                if plain.recv(1) in (b"+", b"-"):
                    return NotEncrypted("the server does not use TLS")
        except OSError:
            pass
    return error


def has_ended(host: str, port: int) -> bool:
    """Whether the server's process has ended: its machine refuses connections, as right after a
    crash.
    """
    try:
        socket.create_connection((host, port), SILENCE).close()
    except ConnectionRefusedError:
        return True
    except OSError:
        pass
    return False


def advice(error: object) -> str | None:
    """The setting to correct, if a wrong setting is the cause. Other errors can go away by
    themselves.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return "Check ssl_ca_certs, and that the certificate names this address"
    if isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError)):
        return None
    if isinstance(error, Refused) and DEMANDS_TLS in str(error):
        return "Set ssl=True and ssl_ca_certs"
    if isinstance(error, Refused) and str(error).startswith("DENIED"):
        return "Check the settings of the server"
    if isinstance(error, NotEncrypted):
        return "Remove ssl=True, or correct the port"
    if isinstance(error, ssl.SSLError) and error.reason in NOT_ENCRYPTED:
        return "The server does not use TLS. Check the port"
    if isinstance(error, (ssl.SSLError, PermissionError, IsADirectoryError)):
        return "Check ssl_ca_certs, ssl_certfile and ssl_keyfile"
    if isinstance(error, socket.gaierror) and error.errno != socket.EAI_AGAIN:
        return "Check the names of the servers"
    return "Check the port" if isinstance(error, NotRedis) else None


def relayed(pool: Any, kinds: dict[Any, Any]) -> Any:
    """Makes a redis-py pool use the connections of this library."""
    if pool.connection_class in kinds:
        pool.connection_class = kinds[pool.connection_class]
        pool.reset()
    elif not issubclass(pool.connection_class, tuple(kinds.values())):
        name = pool.connection_class.__name__
        raise ValueError(
            f"connection_pool has connections of the type {name}: name the servers instead"
        )
    return pool


class Lent:
    """The pool for the pipelines of a client from `continued()`.

    The pool lends the client's own connection, because that connection has the sequence numbers.
    """

    def __init__(self, pool: Any, connection: Any) -> None:
        self._pool = pool
        self._connection = connection

    def __getattr__(self, name: str) -> Any:
        return getattr(self._pool, name)


class Attempts:
    """Chooses the server, and decides how long to retry."""

    def __init__(self, servers: Sequence[tuple[str, int]], retry_for: float) -> None:
        self.servers = servers if isinstance(servers, Servers) else Servers(servers)
        self.at = random.randrange(len(self.servers))
        self.retry_for = retry_for
        self.pause = 0.0
        self.connected_at = 0.0
        self.limit = TimeLimit(retry_for)
        self.reason = ""
        # The last running server that has sent a temporary error or closed the connection.
        self.refused_by = self.address
        # How many servers in a row cannot be used with these settings.
        self.unusable = 0

    def new_relay(self) -> Relay:
        relay = Relay()
        relay.retry_for(self.retry_for)
        return relay

    @property
    def address(self) -> tuple[str, int]:
        return self.servers[self.at]

    def addresses_in_turn(self) -> list[tuple[str, int]]:
        """The addresses of all servers, beginning with the current server."""
        return [self.servers[place] for place in (self.at, *self.others())]

    def others(self) -> list[int]:
        """The indexes of the other servers in the list, beginning with the next server."""
        count = len(self.servers)
        return [(self.at + step) % count for step in range(1, count)]

    def failed(self, reason: object) -> None:
        """Records that the server cannot be reached, has crashed, or has failed a health check."""
        self.limit.server_failed(time.monotonic())
        self._explain(reason)

    def refused(self, reason: object) -> None:
        """Records that a running server has sent a temporary error or closed the connection."""
        self.limit.server_refused(time.monotonic(), str(reason))
        self.refused_by = self.address
        self._explain(reason)

    def checked(self, condition: Condition, relay: Relay) -> bool:
        """Records the result of the health check of a silent server. Returns whether the connection
        must be replaced although the server has passed. May make the relay send a command.
        """
        host, port = self.address
        if condition is Condition.UNWELL:
            self.failed(f"{host}:{port} does not answer")
        elif condition is Condition.LACKS_GROUPS and not is_blocked(relay):
            self.failed(f"{host}:{port} cannot reach all groups")
        else:
            # A blocking command may be waiting in a healthy group. If its group is down, the proxy
            # answers with an error after the proxy's own time limit.
            self.limit.server_is_well()
            self.pause, self.unusable, self.servers.have_answered = 0.0, 0, True
            return self._is_stalled(relay)
        return False

    def _is_stalled(self, relay: Relay) -> bool:
        # After `MONITOR`, the relay can neither send a command of its own nor continue elsewhere.
        if relay.passes_everything or not self.limit.note_silence(is_blocked(relay)):
            return False
        # Messages and a cache would be lost with the connection, so the connection is tested first.
        if (relay.is_subscribed or relay.caches) and relay.ping():
            self.limit.restart()
            return False
        # Without that test, a subscriber cannot tell a quiet channel from a frozen server.
        return not (relay.is_subscribed and is_blocked(relay))

    def _explain(self, reason: object) -> None:
        self.reason = str(reason) or type(reason).__name__
        help = advice(reason)
        self.unusable = 0 if help is None else self.unusable + 1
        if help is not None:
            host, port = self.address
            self.reason = f"{host}:{port}: {self.reason}. {help}"

    def connected(self) -> None:
        self.connected_at = time.monotonic()
        self.limit.connected(self.connected_at)

    @property
    def is_soon(self) -> bool:
        """Whether the connection has ended so soon that a command may be the cause."""
        return time.monotonic() - self.connected_at < CLOSED_SOON

    def use_next(self) -> None:
        """Tries another server, after a pause."""
        self.at = (self.at + 1) % len(self.servers)
        self.pause = min(2 * self.pause, PAUSE_MAX) or PAUSE_MIN

    def next_pause(self) -> float:
        return self.pause * random.uniform(0.5, 1.0)

    def succeeded(self) -> None:
        self.begin()
        self.servers.have_answered = True

    def begin(self) -> None:
        """Restarts the time limit for the next command."""
        self.limit.restart()
        self.pause, self.unusable = 0.0, 0

    @property
    def is_hopeless(self) -> bool:
        """Whether no server can be used with these settings."""
        return self.unusable >= len(self.servers) and not self.servers.have_answered

    @property
    def is_late(self) -> bool:
        return self.is_hopeless or self.limit.is_over(time.monotonic())

    def error(self, answer: Answer) -> RedisError | None:
        """The exception for an answer that redis-py cannot parse; `None` for other answers."""
        if isinstance(answer, bytes):
            if answer.startswith(b"-ERR unknown command 'SESSION'"):
                host, port = self.address
                return ResponseError(f"{host}:{port} is a Redis server, not Quorate")
            return None
        if self.is_hopeless:
            return NoAnswer(f"no server can be used, so the command has not run. {self.reason}")
        servers = ", ".join(f"{host}:{port}" for host, port in self.servers)
        may_run = "may have run, or may still run" if answer is NoReply.UNKNOWN else "has not run"
        return NoAnswer(
            f"no answer from {servers} within {self.retry_for:g} s. The command {may_run}. "
            f"The last attempt ended with: {self.servers.clusters.rival or self.reason}"
        )

    def closed_error(self) -> NoAnswer:
        host, port = self.refused_by
        return NoAnswer(
            f"servers that are well have closed the connection instead of an answer, at last {host}:{port}. "
            f"The command may have run. Their logs say why"
        )
