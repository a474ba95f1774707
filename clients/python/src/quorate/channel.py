"""The object that redis-py uses instead of a socket. It leads to a relay in the same thread, and
stays open when a server fails.
"""

from __future__ import annotations

import os
import select
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from ssl import SSLSocket, SSLWantReadError, SSLWantWriteError
from typing import Any

from redis.exceptions import RedisError

from .clusters import QUESTION
from .frames import Commands, NotRedis, Replies
from .health import READ, VERDICT, Condition, condition_after_read, condition_after_verdict
from .leaving import close_session
from .reply import FORGET
from .servers import CLOSING_TIMEOUT, IDLE_AFTER, SILENCE, Attempts, has_ended, missing_file

READ_BYTES = 1 << 16
# After a pause of this many seconds, a command first checks whether the server has closed the
# connection. A busy client skips that system call.
LOOK_AFTER = 0.005
WOULD_BLOCK = (BlockingIOError, SSLWantReadError, SSLWantWriteError)


def wait_for(source: socket.socket, is_sending: bool, seconds: float | None) -> bool:
    """Waits until the socket is readable or, with `is_sending`, writable. `False` after a
    timeout.
    """
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(source, select.POLLIN | select.POLLOUT if is_sending else select.POLLIN)
        return bool(poll.poll(None if seconds is None else 1000 * seconds))
    ready = select.select([source], [source] if is_sending else [], [], seconds)
    return bool(ready[0] or ready[1])


def read(source: socket.socket) -> bytes | None:
    """The bytes that have arrived. `None` if there are none yet, and `b""` if the connection has
    ended.
    """
    try:
        data = source.recv(READ_BYTES)
        while isinstance(source, SSLSocket) and source.pending():
            # Polling the socket would not show bytes that are already decrypted.
            data += source.recv(READ_BYTES)
        return data
    except WOULD_BLOCK:
        return None


def last_answer(connection: socket.socket, commands: list[bytes], deadline: float) -> bytes:
    """Sends short commands, and returns the answer to the last one."""
    connection.send(b"".join(commands))
    replies, answers = Replies(), list[bytes]()
    while len(answers) < len(commands):
        if not wait_for(connection, False, max(0.0, deadline - time.monotonic())):
            raise socket.timeout("it does not answer")
        data = read(connection)
        if data == b"":
            raise ConnectionResetError("it has closed the connection")
        answers += [part for part, count in replies.feed(data or b"") for _ in range(count)]
    return answers[-1]


def await_end(connection: socket.socket, deadline: float) -> None:
    """Waits until the server has read all commands, and has closed the connection."""
    with connection, suppress(ConnectionError):
        connection.shutdown(socket.SHUT_WR)
        while read(connection) != b"":
            left = deadline - time.monotonic()
            if left <= 0 or not wait_for(connection, False, left):
                raise socket.timeout("it does not close the connection")


class Channel:
    """Looks like a connected socket. `recv` does the work, in the thread that waits for an
    answer.
    """

    def __init__(
        self,
        open_socket: Callable[[str, int, float | None], socket.socket],
        servers: Sequence[tuple[str, int]],
        retry_for: float,
    ) -> None:
        self._open_socket = open_socket
        self._attempts = Attempts(servers, retry_for)
        self._timeout: float | None = None
        self._begin()

    def _begin(self) -> None:
        self.relay = self._attempts.new_relay()
        self._pid = os.getpid()
        # One thread can wait for messages while another one subscribes.
        self._lock = threading.RLock()
        self._commands, self._replies = Commands(), Replies()
        self._socket: socket.socket | None = None
        self._unsent: bytes | memoryview = b""
        # Bytes and exceptions for redis-py. `_taken` is how many bytes of the first element
        # redis-py has read.
        self._inbox: deque[bytes | RedisError] = deque()
        self._taken = 0
        # Since when the server has been silent while a reply is missing.
        self._silent_since = 0.0
        # The connection for health checks, with the index of its server in the list.
        self._second: tuple[int, socket.socket] | None = None
        # redis-py waits for messages, not for replies.
        self._is_subscriber = False
        self._is_closed = False

    # ---- called by redis-py ----------------------------------------------------------------------

    def sendall(self, data: bytes, flags: int = 0) -> None:
        if self._pid != os.getpid():
            self._continue_after_fork()
        if self._is_closed:
            raise BrokenPipeError("the connection was closed")
        try:
            with self._lock:
                self.relay.now_ms = 1000 * time.monotonic()
                if not self.relay.is_waiting:
                    self._end_pause()
                self.relay.pipeline(self._commands.feed(data))
                self._is_subscriber = self.relay.is_listening
                self._pass_on()
        except BaseException:
            self.close()
            raise

    def recv(self, size: int, flags: int = 0) -> bytes:
        try:
            return self._receive(size, bool(flags & socket.MSG_PEEK))
        except (socket.timeout, RedisError):
            raise
        except BaseException:
            # A signal can interrupt a command before its reply is read. The next command must not
            # get that reply.
            self.close()
            raise

    def recv_into(self, buffer: Any, size: int = 0, flags: int = 0) -> int:
        data = self.recv(size or len(buffer), flags)
        buffer[: len(data)] = data
        return len(data)

    def settimeout(self, seconds: float | None) -> None:
        """Sets how long `recv` waits for a message. For replies it is `None`: they may take any
        time.
        """
        self._timeout = seconds

    def gettimeout(self) -> float | None:
        return self._timeout

    def setblocking(self, flag: bool) -> None:
        self._timeout = None if flag else 0.0

    def shutdown(self, how: int) -> None:
        self._end_session()
        self._is_closed = True
        if self._socket is not None:
            # This also wakes another thread that waits for a message.
            self._socket.shutdown(how)

    def close(self) -> None:
        self._end_session()
        self._is_closed = True
        self._close_second()
        if self._socket is not None:
            self._socket.close()

    def fileno(self) -> int:
        return -1 if self._socket is None else self._socket.fileno()

    def getpeername(self) -> Any:
        return self._attempts.address if self._socket is None else self._socket.getpeername()

    def getsockname(self) -> Any:
        return ("", 0) if self._socket is None else self._socket.getsockname()

    # ---- called by this library ------------------------------------------------------------------

    @property
    def is_clean(self) -> bool:
        """Whether no answer is missing, and none is left over."""
        return not (self._is_closed or self.relay.owes_answer or self._inbox)

    def continue_session(self, state: str) -> None:
        """Calls `Relay.continue_session`, and waits until the server accepts or refuses the
        session.
        """
        with self._lock:
            self.relay.continue_session(state)
            self._pass_on()
            while self.relay.is_beginning:
                self._step(None)

    # ---- the work -------------------------------------------------------------------------------

    def _end_pause(self) -> None:
        """Checks the connection before a command that follows a pause.

        A command that is sent on a dead connection would count as a command that may have run.
        """
        now = time.monotonic()
        pause, self._silent_since = now - self._silent_since, now
        if pause < LOOK_AFTER or not self.relay.is_idle:
            return
        self._attempts.limit.restart()
        if self._socket is not None and wait_for(self._socket, False, 0):
            self._read()
        if pause > IDLE_AFTER:
            self.relay.was_idle()

    def _receive(self, size: int, is_peek: bool) -> bytes:
        is_quiet = not (self._inbox or self.relay.commands or self.relay.caches or self.relay.is_over)
        if self._timeout == 0 and is_quiet and not (self._is_subscriber or self._is_closed):
            # The usual case: the pool checks whether a reply was left unread.
            raise socket.timeout("timed out")
        deadline = None if self._timeout is None else time.monotonic() + self._timeout
        while True:
            with self._lock:
                is_owed = self.relay.owes_answer
                is_left = is_owed or self._inbox and not self._has_message
                if self._timeout == 0 and is_left and not self._is_subscriber:
                    # A reply was left unread, because a command was interrupted.
                    return b""
                if self._inbox:
                    return self._take(size, is_peek)
                if self._is_closed or self.relay.is_over:
                    if is_owed and not self._is_subscriber:
                        raise self._attempts.closed_error()
                    return b""
                if not is_owed and not self._is_subscriber and deadline is None:
                    # No reply is due, so waiting would block for good: redis-py sends its next
                    # command only after this read has returned.
                    return b""
            if not self._step(deadline):
                raise socket.timeout("timed out")

    def _step(self, deadline: float | None) -> bool:
        """Takes the next step, or waits for the server. Returns `False` if the deadline has
        passed.
        """
        with self._lock:
            if self.relay.needs_connection:
                self._connect()
            now = time.monotonic()
            ends = [] if deadline is None else [deadline]
            if self._is_watched:
                ends.append(self._silent_since + SILENCE)
            wait = max(0.0, min(ends) - now) if ends else None
            connection = self._socket
            if self._inbox or connection is None and deadline is None:
                return True
        if connection is None:
            time.sleep(wait or 0)
        elif wait_for(connection, bool(self._unsent), wait):
            with self._lock:
                self._read()
            return True
        elif self._is_watched and time.monotonic() >= self._silent_since + SILENCE:
            with self._lock:
                self._look_after_the_server()
        return bool(self._inbox) or deadline is None or time.monotonic() < deadline

    @property
    def _is_watched(self) -> bool:
        """Whether a silent server needs a health check.

        A client that caches keys depends on invalidations, even without a command.
        """
        return self.relay.is_waiting or self.relay.caches and self._socket is not None

    @property
    def _has_message(self) -> bool:
        first = self._inbox[0]
        return isinstance(first, bytes) and first.startswith(b">")

    def _take(self, size: int, is_peek: bool) -> bytes:
        first = self._inbox[0]
        if isinstance(first, RedisError):
            self._inbox.popleft()
            raise first
        data = (
            first[self._taken : self._taken + size] if self._taken or len(first) > size else first
        )
        if is_peek:
            return data
        self._taken += len(data)
        if self._taken == len(first):
            self._inbox.popleft()
            self._taken = 0
        return data

    def _pass_on(self) -> None:
        """Delivers the output of the relay to the server and to redis-py."""
        relay = self.relay
        if relay.to_server:
            data = b"".join(relay.to_server)
            relay.to_server.clear()
            if self._socket is not None:
                self._unsent = b"".join((self._unsent, data)) if self._unsent else data
                self._write()
        for answer in relay.to_client:
            error = self._attempts.error(answer)
            self._inbox.append(error or answer)  # type: ignore[arg-type]
            if error is None and answer != FORGET:
                self._attempts.succeeded()
                self._close_released()
        relay.to_client.clear()

    def _write(self) -> None:
        assert self._socket is not None
        try:
            while self._unsent:
                sent = self._socket.send(self._unsent)
                self._unsent = memoryview(self._unsent)[sent:] if sent < len(self._unsent) else b""
        except WOULD_BLOCK:
            pass
        except OSError:
            # The next read notices that the connection has ended.
            self._unsent = b""

    def _read(self) -> None:
        if self._is_closed or self._socket is None:
            return
        if self._unsent:
            self._write()
        try:
            data = read(self._socket)
        except OSError as error:
            self._lose(error)
            return
        if data is None:
            return
        if not data:
            self._lose("the server has closed the connection")
            return
        self._silent_since = time.monotonic()
        self.relay.now_ms = 1000 * self._silent_since
        self._close_second()
        try:
            for part, count in self._replies.feed(data):
                reason = self.relay.received(part, count)
                if reason is not None:
                    self._leave(reason.decode(errors="replace"))
                    return
        except NotRedis as error:
            self._leave(error)
            return
        self._pass_on()

    # ---- servers --------------------------------------------------------------------------------

    def _connect(self) -> None:
        attempts = self._attempts
        if attempts.is_late:
            self.relay.give_up()
            self._pass_on()
            attempts.begin()
            return
        time.sleep(attempts.next_pause())
        try:
            connection = self._open(*attempts.address, None)
        except FileNotFoundError as error:
            raise missing_file(error) from error
        except (OSError, RedisError, NotRedis) as error:
            attempts.failed(error)
            attempts.use_next()
            return
        self._socket, self._replies, self._unsent = connection, Replies(), b""
        self._silent_since = time.monotonic()
        attempts.connected()
        self.relay.now_ms = 1000 * self._silent_since
        self.relay.connected()
        self._pass_on()

    def _open(self, host: str, port: int, timeout: float | None) -> socket.socket:
        """Connects to a server of the known cluster."""
        connection = self._open_socket(host, port, timeout)
        limit, began = self._attempts.limit, time.monotonic()
        try:
            connection.setblocking(False)
            reply = last_answer(connection, [QUESTION], began + (timeout or limit.greeting_patience))
            self._attempts.servers.clusters.accept(f"{host}:{port}", reply)
        except BaseException:
            limit.check_time = max(limit.check_time, time.monotonic() - began)
            connection.close()
            raise
        return connection

    def _end_session(self) -> None:
        """Closes the session together with the connection, because the cluster limits the number of
        sessions.
        """
        if self._is_closed or self._pid != os.getpid():
            return
        is_half_sent = bool(self._unsent)
        if is_half_sent or self._has_server_left():
            # No further command can follow.
            self.relay.lost()
        self.relay.to_server.clear()
        deferred = close_session(self.relay)
        if self._socket is not None and self.relay.to_server:
            self._unsent = self.relay.to_server.pop()
            self._write()
        if is_half_sent and self.relay.released:
            deferred = self.relay.released.pop()
        if deferred is not None:
            # The closing must not overtake the earlier writes of this connection.
            previous, self._socket = self._socket, None
            self._begin_closing(deferred, previous)
        self._close_released()

    def _has_server_left(self) -> bool:
        """Whether the server has closed the connection of an idle client, which reads nothing.

        Drops what has arrived, because closing a socket with unread bytes resets the connection.
        """
        if self._socket is None or not self.relay.is_idle or self._is_subscriber:
            return False
        try:
            # The reply to an acknowledgement can come before the end.
            return (read(self._socket) and read(self._socket)) == b""
        except OSError:
            return True

    def _close_released(self) -> None:
        while self.relay.released:
            self._begin_closing(self.relay.released.pop())

    def _begin_closing(self, commands: list[bytes], previous: socket.socket | None = None) -> None:
        """Closes a released session after the end of `previous`. Only a program that exits waits."""
        arguments = self._attempts.addresses_in_turn(), commands, previous
        if sys.is_finalizing():
            # Starting a thread would block for good. Modules may be gone already, which can cause
            # any error.
            with suppress(Exception):
                self._close_elsewhere(*arguments)
            return
        # If no thread can start, the session expires.
        with suppress(RuntimeError):
            threading.Thread(target=self._close_elsewhere, args=arguments, name="quorate").start()

    def _close_elsewhere(
        self, addresses: list[tuple[str, int]], commands: list[bytes], previous: socket.socket | None
    ) -> None:
        with suppress(OSError, RedisError, NotRedis):
            if previous is not None:
                await_end(previous, time.monotonic() + CLOSING_TIMEOUT)
            deadline = time.monotonic() + CLOSING_TIMEOUT
            for address in addresses:
                with suppress(ConnectionRefusedError), self._open(*address, CLOSING_TIMEOUT) as connection:
                    last_answer(connection, commands, deadline)
                    return

    def _disconnect(self, is_alive: bool = False, has_crashed: bool = False) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket = None
        if has_crashed:
            self.relay.crashed(self._attempts.is_soon)
        else:
            self.relay.lost(is_alive)
        self.relay.to_server.clear()
        self._pass_on()

    def _leave(self, reason: object) -> None:
        """Leaves a server that cannot serve this client."""
        self._attempts.refused(reason)
        self._attempts.use_next()
        self._disconnect()

    def _lose(self, reason: object) -> None:
        """Handles the end of the connection, and finds out whether the server has crashed."""
        if self.relay.is_idle:
            self._disconnect()
            return
        attempts = self._attempts
        has_crashed = self.relay.is_waiting and has_ended(*attempts.address)
        is_alive = not has_crashed and attempts.is_soon and self._check(attempts.at) is Condition.WELL
        if has_crashed:
            attempts.failed(reason)
        else:
            attempts.refused(reason)
        attempts.use_next()
        self._disconnect(is_alive, has_crashed)

    def _look_after_the_server(self) -> None:
        """Checks a silent server, and moves to another server only if its condition is better."""
        attempts, began = self._attempts, time.monotonic()
        patience = attempts.limit.patience
        condition = self._check(attempts.at, patience)
        attempts.limit.check_time = time.monotonic() - began
        if attempts.checked(condition, self.relay):
            self._disconnect()
            return
        self._pass_on()
        for place in [] if condition is Condition.WELL else attempts.others():
            if self._socket is None or wait_for(self._socket, False, 0):
                return
            if self._check(place, patience) > condition:
                attempts.at = place
                self._disconnect()
                return
        # A client that caches keys must leave an unhealthy server. The other servers may keep
        # accepting writes, and the client would miss the invalidations.
        if attempts.is_late or condition is Condition.UNWELL and self.relay.caches:
            self._disconnect()
        # Count the pause from the start of this health check, so that slow checks do not delay the
        # next check and use up the time limit.
        self._silent_since = began

    def _check(self, place: int, patience: float = SILENCE) -> Condition:
        """Runs a health check on a second connection."""
        is_new = self._second is None or self._second[0] != place
        try:
            if is_new:
                self._close_second()
                self._second = place, self._open(*self._attempts.servers[place], patience)
            assert self._second is not None
            (_, connection), deadline = self._second, time.monotonic() + patience
            commands = [*self.relay.settings.logins, READ] if is_new else [READ]
            condition = condition_after_read(last_answer(connection, commands, deadline))
            if condition is None:
                return condition_after_verdict(last_answer(connection, [VERDICT], deadline))
            return condition
        except (OSError, RedisError, NotRedis) as error:
            self._close_second()
            is_final = is_new or isinstance(error, socket.timeout)
            return Condition.UNWELL if is_final else self._check(place, patience)

    def _close_second(self) -> None:
        if self._second is not None:
            self._second[1].close()
            self._second = None

    def _continue_after_fork(self) -> None:
        """Starts again in the child process, because the connection belongs to the parent."""
        old = self.relay
        self.close()
        self._begin()
        self.relay.settings = old.settings
