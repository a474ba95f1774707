"""The streams that redis-py uses instead of those of a socket, under asyncio. They lead to a relay,
and stay open when a server fails.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import closing, suppress
from typing import Any

from redis.exceptions import RedisError

from .clusters import QUESTION
from .frames import Commands, NotRedis, Replies
from .health import READ, VERDICT, Condition, condition_after_read, condition_after_verdict
from .leaving import close_session
from .reply import FORGET
from .servers import CLOSING_TIMEOUT, IDLE_AFTER, SILENCE, Attempts, has_ended, missing_file

READ_BYTES = 1 << 16

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def last_answer(streams: Streams, commands: list[bytes]) -> bytes:
    """Sends short commands, and returns the answer to the last one."""
    reader, writer = streams
    writer.write(b"".join(commands))
    replies, answers = Replies(), list[bytes]()
    while len(answers) < len(commands):
        data = await reader.read(READ_BYTES)
        if not data:
            raise ConnectionResetError("it has closed the connection")
        answers += [part for part, count in replies.feed(data) for _ in range(count)]
    return answers[-1]


class ServerConnection(asyncio.Protocol):
    """A connection to a server."""

    def __init__(self, channel: Channel, writer: asyncio.StreamWriter) -> None:
        self._channel = channel
        # The writer must be kept, because it closes the connection when it is garbage-collected.
        self._writer = writer
        self.transport: Any = writer.transport
        self.transport.set_protocol(self)
        self._is_lost = asyncio.Event()

    async def await_end(self) -> None:
        """Waits until the server has read all commands, and has closed the connection."""
        try:
            self.transport.resume_reading()
            if self.transport.can_write_eof():
                self.transport.write_eof()
            else:
                # TLS waits for the other side by itself.
                self.transport.close()
            await self._is_lost.wait()
        finally:
            if not self._is_lost.is_set():
                self.transport.abort()

    def data_received(self, data: bytes) -> None:
        if self._channel.connection is self:
            self._channel.read(data)

    def connection_lost(self, error: Exception | None) -> None:
        self._is_lost.set()
        if self._channel.connection is self:
            self._channel.lose(error or "the server has closed the connection")


class Channel:
    """Acts as the `StreamWriter` for redis-py, and feeds the replies to its `StreamReader`."""

    def __init__(
        self,
        open_streams: Callable[[str, int, float | None], Awaitable[Streams]],
        servers: Sequence[tuple[str, int]],
        retry_for: float,
    ) -> None:
        self._open_streams = open_streams
        self._attempts = Attempts(servers, retry_for)
        self._loop = asyncio.get_running_loop()
        self.relay = self._attempts.new_relay()
        self.reader = asyncio.StreamReader(loop=self._loop)
        self.reader.set_transport(self)  # type: ignore[arg-type]
        self._commands, self._replies = Commands(), Replies()
        self.connection: ServerConnection | None = None
        # Why the connection has ended.
        self._loss: object = None
        # Since when the server has been silent while a reply is missing.
        self._silent_since = 0.0
        self._timer: asyncio.TimerHandle | None = None
        # The task that connects, and checks a silent server.
        self._task: asyncio.Task[None] | None = None
        # The connection for health checks, with the index of its server in the list.
        self._second: tuple[int, Streams] | None = None
        # Completes when the session for `continue_session` is accepted or refused.
        self._beginning: asyncio.Future[None] | None = None
        # The tasks that close the sessions which the relay has released.
        self._closers: set[asyncio.Task[None]] = set()
        self._is_closed = False

    # ---- called by redis-py ----------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        self.writelines([data])

    def writelines(self, parts: Iterable[bytes]) -> None:
        if self._is_closed:
            raise BrokenPipeError("the connection was closed")
        self.relay.now_ms = 1000 * self._loop.time()
        if not self.relay.is_waiting:
            self._end_pause()
        self.relay.pipeline([run for part in parts for run in self._commands.feed(part)])
        self._pass_on()

    async def drain(self) -> None:
        """Returns at once: the relay keeps every command until it is answered, so waiting saves
        nothing.
        """

    def close(self) -> None:
        self._is_closed = True
        self._close_second()
        for one in (self._task, self._timer):
            if one is not None:
                one.cancel()
        if self._loss is not None:
            self.relay.lost()
        # Close the session, because the cluster limits the number of sessions.
        deferred = close_session(self.relay)
        if deferred is not None and not self._loop.is_closed():
            previous, self.connection = self.connection, None
            self._begin_closing(deferred, previous)
        if self.connection is not None:
            if self.relay.to_server:
                self.connection.transport.write(self.relay.to_server.pop())
            self.connection.transport.close()
        self._close_released()

    async def wait_closed(self) -> None:
        await asyncio.sleep(0)
        # After a failure, the application must not wait for a server that may be silent.
        if self._closers and self.reader.exception() is None:
            await asyncio.wait(self._closers)

    def is_closing(self) -> bool:
        return self._is_closed

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return (
            default
            if self.connection is None
            else self.connection.transport.get_extra_info(name, default)
        )

    @property
    def transport(self) -> Channel:
        return self

    # ---- called by the reader --------------------------------------------------------------------

    def pause_reading(self) -> None:
        if self.connection is not None:
            self.connection.transport.pause_reading()

    def resume_reading(self) -> None:
        if self.connection is not None:
            self.connection.transport.resume_reading()

    # ---- called by this library ------------------------------------------------------------------

    async def continue_session(self, state: str) -> None:
        """Calls `Relay.continue_session`, and waits until the server accepts or refuses the
        session.
        """
        self._beginning = self._loop.create_future()
        self.relay.continue_session(state)
        self._pass_on()
        await self._beginning

    # ---- the connection -------------------------------------------------------------------------

    def _end_pause(self) -> None:
        """Checks the connection before a command that follows a pause.

        A command that is sent on a dead connection would count as a command that may have run.
        """
        now = self._loop.time()
        pause, self._silent_since = now - self._silent_since, now
        if not self.relay.is_idle:
            return
        self._attempts.limit.restart()
        if self._loss is not None:
            self._disconnect()
        elif pause > IDLE_AFTER:
            self.relay.was_idle()

    def read(self, data: bytes) -> None:
        self._silent_since = self._loop.time()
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

    def lose(self, reason: object) -> None:
        self.connection, self._loss = None, reason
        self._wake()

    def _pass_on(self) -> None:
        """Delivers the output of the relay to the server and to redis-py."""
        relay = self.relay
        if relay.to_server:
            if self.connection is not None:
                self.connection.transport.write(b"".join(relay.to_server))
            relay.to_server.clear()
        answers, relay.to_client = relay.to_client, []
        for answer in answers:
            error = self._attempts.error(answer)
            if error is not None:
                self.reader.set_exception(error)
            elif not self._is_closed:
                self.reader.feed_data(answer)  # type: ignore[arg-type]
                if answer != FORGET:
                    self._attempts.succeeded()
                    self._close_released()
        if relay.is_over:
            self._end()
        if self._beginning is not None and not relay.is_beginning:
            self._beginning.set_result(None)
            self._beginning = None
        self._wake()

    def _close_released(self) -> None:
        """Begins to close the sessions that the relay has released."""
        while self.relay.released and not self._loop.is_closed():
            self._begin_closing(self.relay.released.pop())

    def _begin_closing(self, commands: list[bytes], previous: ServerConnection | None = None) -> None:
        task = self._loop.create_task(self._close_elsewhere(commands, previous))
        self._closers.add(task)
        task.add_done_callback(self._closers.discard)

    async def _close_elsewhere(self, commands: list[bytes], previous: ServerConnection | None) -> None:
        async def send() -> None:
            if previous is not None:
                await previous.await_end()
            for address in self._attempts.addresses_in_turn():
                with suppress(ConnectionRefusedError):
                    streams = await self._open(*address, CLOSING_TIMEOUT)
                    with closing(streams[1]):
                        await last_answer(streams, commands)
                    return

        with suppress(OSError, RedisError, NotRedis, asyncio.TimeoutError):
            await asyncio.wait_for(send(), CLOSING_TIMEOUT)

    def _end(self) -> None:
        """Disconnects redis-py."""
        if self.relay.is_idle or self.relay.is_listening:
            self.reader.feed_eof()
        else:
            self.reader.set_exception(self._attempts.closed_error())
        self.close()

    def _wake(self) -> None:
        """Starts the task for connecting and the timer for silence, if they are needed."""
        if self._is_closed:
            return
        if self._task is None and (self._loss is not None or self.relay.needs_connection):
            self._task = self._loop.create_task(self._work())
        if self._timer is None and self._is_watched:
            self._timer = self._loop.call_at(self._silent_since + SILENCE, self._ring)

    def _ring(self) -> None:
        self._timer = None
        if self._is_silent and self._task is None:
            self._task = self._loop.create_task(self._work())
        self._wake()

    @property
    def _is_watched(self) -> bool:
        """Whether a silent server needs a health check.

        A client that caches keys depends on invalidations, even without a command.
        """
        return self.relay.is_waiting or self.relay.caches and self.connection is not None

    @property
    def _is_silent(self) -> bool:
        return self._is_watched and self._loop.time() >= self._silent_since + SILENCE

    # ---- servers --------------------------------------------------------------------------------

    async def _work(self) -> None:
        try:
            while not self._is_closed:
                if self._loss is not None:
                    await self._continue_elsewhere()
                elif self.relay.needs_connection:
                    await self._connect()
                elif self._is_silent:
                    await self._look_after_the_server()
                else:
                    break
        except FileNotFoundError as error:
            self.reader.set_exception(error)
            self.close()
        self._task = None
        self._wake()

    async def _open(self, host: str, port: int, timeout: float | None) -> Streams:
        """Connects to a server of the known cluster."""
        streams = await self._open_streams(host, port, timeout)
        limit, began = self._attempts.limit, self._loop.time()
        try:
            answer = last_answer(streams, [QUESTION])
            reply = await asyncio.wait_for(answer, timeout or limit.greeting_patience)
            self._attempts.servers.clusters.accept(f"{host}:{port}", reply)
        except BaseException:
            limit.check_time = max(limit.check_time, self._loop.time() - began)
            streams[1].transport.abort()
            raise
        return streams

    async def _connect(self) -> None:
        attempts = self._attempts
        if attempts.is_late:
            self.relay.give_up()
            self._pass_on()
            attempts.begin()
            return
        await asyncio.sleep(attempts.next_pause())
        try:
            _, writer = await self._open(*attempts.address, None)
        except FileNotFoundError as error:
            raise missing_file(error) from error
        except (OSError, RedisError, NotRedis, asyncio.TimeoutError) as error:
            attempts.failed(error)
            attempts.use_next()
            return
        self.connection, self._replies = ServerConnection(self, writer), Replies()
        self._silent_since = self._loop.time()
        attempts.connected()
        self.relay.now_ms = 1000 * self._silent_since
        self.relay.connected()
        self._pass_on()

    def _disconnect(self, is_alive: bool = False, has_crashed: bool = False) -> None:
        connection, self.connection, self._loss = self.connection, None, None
        if connection is not None:
            connection.transport.abort()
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

    async def _continue_elsewhere(self) -> None:
        """Handles the end of the connection, and finds out whether the server has crashed."""
        reason, is_alive, has_crashed = self._loss, False, False
        attempts = self._attempts
        if not self.relay.is_idle:
            if self.relay.is_waiting:
                has_crashed = await self._loop.run_in_executor(None, has_ended, *attempts.address)
            if has_crashed:
                attempts.failed(reason)
            else:
                is_alive = attempts.is_soon and await self._check(attempts.at) is Condition.WELL
                attempts.refused(reason)
            attempts.use_next()
        self._disconnect(is_alive, has_crashed)

    async def _look_after_the_server(self) -> None:
        """Checks a silent server, and moves to another server only if its condition is better."""
        attempts, began = self._attempts, self._loop.time()
        patience = attempts.limit.patience
        condition = await self._check(attempts.at, patience)
        if not self._is_silent or self.connection is None:
            return
        attempts.limit.check_time = self._loop.time() - began
        if attempts.checked(condition, self.relay):
            self._disconnect()
            return
        self._pass_on()
        for place in [] if condition is Condition.WELL else attempts.others():
            is_better = await self._check(place, patience) > condition
            if not self._is_silent or self.connection is None:
                return
            if is_better:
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

    async def _check(self, place: int, patience: float = SILENCE) -> Condition:
        """Runs a health check on a second connection."""
        is_new = self._second is None or self._second[0] != place
        try:
            if is_new:
                self._close_second()
                opening = self._open(*self._attempts.servers[place], patience)
                self._second = place, await asyncio.wait_for(opening, patience)
            return await asyncio.wait_for(self._ask(is_new), patience)
        except asyncio.TimeoutError:
            is_new = True
        except (OSError, RedisError, NotRedis):
            pass
        self._close_second()
        return Condition.UNWELL if is_new else await self._check(place, patience)

    async def _ask(self, is_new: bool) -> Condition:
        assert self._second is not None
        _, streams = self._second
        commands = [*self.relay.settings.logins, READ] if is_new else [READ]
        condition = condition_after_read(await last_answer(streams, commands))
        if condition is None:
            return condition_after_verdict(await last_answer(streams, [VERDICT]))
        return condition

    def _close_second(self) -> None:
        if self._second is not None:
            self._second[1][1].close()
            self._second = None
