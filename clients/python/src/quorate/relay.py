"""The relay stands between a Redis library and the cluster, and makes each write run exactly once.

The library sees one server that is always there. When a connection ends, the relay continues on
another connection, and sends the unanswered commands again, unchanged. After `SESSION USE`, the
server and the relay both count the commands on the connection. The count gives each command its
sequence number, so the relay does not need to know which commands write to run them once.

The relay uses no clock and no sockets. Its caller connects, decides when a server is silent, and
decides how long to retry. The scripts in `clients/rules` specify the behaviour. The Rust relay,
`crates/client/src/relay.rs`, has the same states and a diagram of them.

Invariants:
- A sequence number belongs to one command. Within a session, the number is never sent with another
  command.
- Each command gets one answer, in the order in which the client has sent the commands.
- No write is sent while a read is in flight whose reply is not stored.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from .crashes import count_crash, doubt_probe, stop
from .doubts import doubt_change_of_users
from .effect import NEVER_STORED, Effect
from .frames import encoded, is_special, leading_reads, split_commands, texts
from .listening import listening_commands
from .read_order import RETRY_MIN, preview
from .received import divide, may_have_run, receive
from .reply import FORGET, NoReply
from .request import REFUSALS, Command, Role, role_of
from .sending import forget_session, send, send_next
from .state import ClientTransaction, ConnectionState, RelayState, ReplyMode, Watch
from .subscriptions import lose_subscriptions
from .timeouts import shorten_timeout, timeout_of

# The most commands that another process may have sent after saving the state of the session.
SAVED_AHEAD_MAX = 1_000_000
# If this many healthy servers close the connection instead of answering a command, the command is
# the cause, and the client is disconnected.
CLOSED_MAX = 3
# The TTL of a session exceeds `retry_for` by at least this many seconds. The TTL is short, so that
# the sessions of killed processes expire soon.
SESSION_RESERVE = 90.0
# The second half of the TTL is left for retries, and for this many seconds more.
RETRY_RESERVE = 30.0
# The longest TTL that a server accepts.
SESSION_TTL_MAX = 86_400.0
CACHING = encoded(b"CLIENT", b"CACHING", b"YES")


class Relay(RelayState):
    """The relay of one client. The caller takes its output from `to_server` and `to_client`."""

    def retry_for(self, seconds: float) -> None:
        """Tells the relay how long its caller retries a command. Sessions live long enough for
        that.
        """
        self.is_impatient = seconds < RETRY_MIN
        ttl = max(seconds + SESSION_RESERVE, 2 * (seconds + RETRY_RESERVE))
        self.ttl_ms = int(1000 * min(ttl, SESSION_TTL_MAX))

    # ---- the client ------------------------------------------------------------------------------

    def command(self, data: bytes, count: int = 1) -> None:
        """Accepts one command from the client, or a run (a series) of `count` ordinary commands."""
        self.pipeline([(data, count)])

    def pipeline(self, parts: Iterable[tuple[bytes, int]]) -> None:
        """Accepts the commands and runs that the client has sent together. A write among them need
        not wait for the replies to the reads before it.
        """
        for data, count, effect in preview(self, parts):
            self._accept(data, count, effect)

    def ping(self) -> bool:
        """Sends a `PING` whose reply the client does not get. Returns `False` if that would disturb
        the client's commands.
        """
        is_free = self.is_idle and not (self.is_saved or self.caches_next or self.has_missed_messages)
        if not is_free or self.client_transaction is not ClientTransaction.NONE:
            return False
        self.was_idle()
        mode, self.reply_mode = self.reply_mode, ReplyMode.OFF
        self.command(b"*1\r\n$4\r\nPING\r\n")
        self.reply_mode, self.own_ping = mode, self.commands[-1]
        return True

    def _accept(self, data: bytes, count: int, effect: Effect) -> None:
        if self.has_missed_messages:
            return
        if count == 1 and is_special(data):
            self._special(data, effect)
            return
        if (
            self.client_transaction is ClientTransaction.ABORTED
            or self.reply_mode is ReplyMode.SKIP
            or self.state is ConnectionState.AWAITING_MESSAGES
        ):
            for _ in range(count):
                first, data = split_commands(data, 1)
                self._add(Command((first, 1), Role.ORDINARY, effect, False))
            return
        if count > 1 and self.session is None and not self.stores_reads:
            data, count = self._send_reads(data, count, effect)
            if not count:
                return
        last = self.commands[-1] if self.commands else None
        if (
            last is None
            or last.role is not Role.ORDINARY
            or last.effect is not effect
            or effect in NEVER_STORED
            or last.is_answered
            or last.is_once
            or last.is_silent != (self.reply_mode is ReplyMode.OFF)
        ):
            self._add(Command((data, count), Role.ORDINARY, effect, False))
        elif self.sent < len(self.commands) and last.number == last.crashes == 0:
            # Neither `last` nor these commands were sent, so they can be merged.
            last.parts.append((data, count))
            last.count += count
            if self.state is ConnectionState.DISCONNECTED:
                # An earlier command may need no server.
                send(self)
        elif (
            last.sends == 1
            and last.crashes == 0
            and self.is_counted
            and self.sent == len(self.commands)
            and (self.sends_transaction or self.kept + count <= self.kept_max)
            and not self.has_old_session
        ):
            # The usual case in a pipeline.
            last.parts.append((data, count))
            last.count += count
            self.latest += count
            self.kept += count
            self.to_server.append(data)
        else:
            self._add(Command((data, count), Role.ORDINARY, effect, False))

    def _send_reads(self, data: bytes, count: int, effect: Effect) -> tuple[bytes, int]:
        """Sends the leading reads without a session if no other command waits, and returns the
        rest.
        """
        has_sent_all = self.sent == len(self.commands)
        is_ready = self.state is ConnectionState.AWAITING_REPLIES and has_sent_all
        if self.answered < self.sent:
            previous = self.commands[self.sent - 1]
            is_ready &= previous.role is not Role.SUBSCRIPTION and not previous.is_once
        reads = leading_reads(data) if is_ready and not self.is_saved else 0
        if reads:
            first, data = split_commands(data, reads)
            is_silent = self.reply_mode is ReplyMode.OFF
            self.commands.append(Command((first, reads), Role.ORDINARY, effect, is_silent))
            send_next(self, self.commands[-1])
        return data, count - reads

    def _special(self, data: bytes, effect: Effect) -> None:
        words = [word.lower() for word in texts(data)]
        command = Command((data, 1), role_of(words), effect, False)
        command.is_once = words[0] == b"once"
        if command.role is Role.WATCH and self.is_saved:
            # A restarted process repeats its commands, and would find the watched keys changed,
            # perhaps by the transaction's own first attempt.
            command.role = Role.ANSWERED
            command.answer = (
                b"-ERR a client that continues a session cannot watch keys: use a script\r\n"
            )
        elif command.role is Role.ANSWERED:
            command.answer = REFUSALS[words[0], words[1]]
        elif command.role is Role.CLIENT_REPLY:
            command.answer = words[2]
        elif command.role in (Role.LISTEN, Role.SUBSCRIPTION):
            self.has_listened = True
        self._add(command)

    def _add(self, command: Command) -> None:
        role = command.role
        is_aborted = self.client_transaction is ClientTransaction.ABORTED
        if is_aborted:
            command.abort()
        if role is Role.MULTI and not is_aborted:
            self.client_transaction = ClientTransaction.OPEN
        elif role in (Role.EXEC, Role.DISCARD, Role.RESET):
            self.client_transaction = ClientTransaction.NONE
            if is_aborted:
                self.watch = Watch.NONE
        if self.state is ConnectionState.AWAITING_MESSAGES:
            is_next = role is Role.LISTEN and listening_commands(self) == len(self.commands)
            if self.has_first_reply or is_next:
                self.to_server.append(command.data)
            if self.has_first_reply:
                return
        mode = ReplyMode(command.answer) if role is Role.CLIENT_REPLY else self.reply_mode
        command.is_silent = mode is not ReplyMode.ON
        if mode is not ReplyMode.SKIP:
            self.reply_mode = mode
        elif self.reply_mode is not ReplyMode.OFF:
            # `SKIP` ends with the command after it. As in Redis, `SKIP` does not end `OFF`.
            self.reply_mode = ReplyMode.SKIP if role is Role.CLIENT_REPLY else ReplyMode.ON
        if command.blocks:
            command.timeout = timeout_of(self, command)
        self.commands.append(command)
        send(self)

    def give_up(self) -> None:
        """Gives up all unanswered commands, and the connection if there is one."""
        self.lost()
        for command in self.commands:
            # Redis libraries send `SELECT` or a login without checking the answer. Without that
            # setting, the next commands would run in another database, or as another user.
            self.is_over |= command.changes_settings
            if command.role in (Role.EXEC, Role.DISCARD, Role.UNWATCH):
                # After these commands, the client assumes that nothing is watched, whatever the
                # answer.
                self.watch = Watch.NONE
            if not command.is_answered and not command.is_silent:
                answer = NoReply.UNKNOWN if may_have_run(self, command) else NoReply.UNSENT
                self.to_client += [answer] * command.count
        if self.is_beginning:
            self.to_client.append(NoReply.UNSENT)
            self.is_saved = self.is_beginning = False
        if self.is_saved:
            # The application sends the same commands again, with the same sequence numbers.
            self.latest_elsewhere = max(self.latest_elsewhere, self.latest)
            self.latest = self._next_number() - 1
        else:
            # The sequence numbers of these commands must not be used for other commands.
            forget_session(self)
        self.commands.clear()
        self.is_over |= self.has_missed_messages
        # The rest of a transaction must not run without its beginning.
        if self.client_transaction is ClientTransaction.OPEN:
            self.client_transaction = ClientTransaction.ABORTED

    def continue_session(self, state: str) -> None:
        """Continues the session from a saved state. With an empty state, opens a session that can
        be saved.

        From here on, every command has a sequence number, so that another process counts in the
        same way.
        """
        self.end_session()
        self.is_saved = self.is_beginning = True
        if state:
            session, _, number = state.partition(":")
            if not (session and number.isdigit()):
                raise ValueError(f"{state!r} was not returned by state(), or is damaged")
            self.session, self.latest = session.encode(), int(number) - 1
            self.latest_elsewhere = self.latest + SAVED_AHEAD_MAX
        send(self)

    def saved_state(self) -> str:
        """The state from which another process can continue, at the first unanswered command."""
        if self.session is None:
            return ""
        if 2 * self.kept >= self.kept_max:
            # `SESSION USE` lets the server forget earlier replies. Send it now, and not among the
            # next commands: a restarted process needs their replies until the next state is saved.
            self.kept = self.kept_max
        return f"{self.session.decode()}:{self._next_number()}"

    def _next_number(self) -> int:
        """The sequence number of the first unanswered command, or else of the next command."""
        first = self.commands[0].number if self.commands else 0
        return first + self.partial_replies if first else self.latest + 1

    # ---- the connection --------------------------------------------------------------------------

    def connected(self, *first: bytes) -> None:
        """Begins on a new connection. The relay sends the commands in `first`, such as a login, and
        then the client's settings. Each of these commands must get exactly one reply. `now_ms`
        should be up to date, so that a blocking command keeps its deadline.
        """
        commands = [*first, *(data for data, _ in self.settings.values())]
        if self.caches_next:
            # Otherwise the client would cache the next reply, and get no invalidation for it.
            commands.append(CACHING)
        self.to_server += commands
        self.stores_reads &= bool(self.commands and self.commands[0].number)
        self.skips_reply = self.awaits_acknowledgement = False
        shorten_timeout(self)
        self.setup_replies_missing = len(commands)
        self.state = (
            ConnectionState.AWAITING_SETUP if commands else ConnectionState.AWAITING_REPLIES
        )
        send(self)

    def lost(self, is_alive: bool = False) -> None:
        """Reports that the connection has ended.

        `is_alive` means that the server is healthy, so it has closed the connection on purpose.
        """
        divide(self)
        if (
            is_alive
            and self.state is ConnectionState.AWAITING_REPLIES
            and self.answered < self.sent
        ):
            command = self.commands[self.answered]
            # A blocking command is in flight whenever its server restarts, so that says nothing
            # about the command.
            if command.effect is not Effect.BLOCKING_WRITE and command.role is not Role.READ_NEW:
                command.closed += 1
            self.is_over |= command.closed >= CLOSED_MAX
        if self.passes_everything:
            self.is_over = self.has_missed_messages = True
        self.release(self.replaced)
        self.replaced = None
        doubt_change_of_users(self)
        doubt_probe(self)
        lose_subscriptions(self)
        if self.caches and self.state is not ConnectionState.DISCONNECTED:
            self.to_client.append(FORGET)
        self.state = ConnectionState.DISCONNECTED
        self.sent = self.answered = 0
        self.is_counted = self.is_queueing = self.sends_transaction = False
        if self.watch is Watch.ACTIVE:
            self.watch = Watch.LOST

    def crashed(self, is_soon: bool) -> None:
        """Reports that the connection has ended because its server has crashed.

        `is_soon` means that the connection had just begun, so that even a blocking command that was
        retried on it can be the cause.
        """
        divide(self)
        commands, in_progress = list(self.commands), []
        if self.state is ConnectionState.AWAITING_REPLIES:
            # Runs are split, because each command is stopped or retried by itself.
            sent = commands[self.answered : self.sent]
            in_progress = [one for command in sent for one in command.singles()]
            self.commands = deque(commands[: self.answered] + in_progress + commands[self.sent :])
        elif self.state is ConnectionState.AWAITING_MESSAGES and not self.has_first_reply:
            in_progress = commands[: listening_commands(self)]
        count_crash(in_progress, is_soon)
        self.lost()
        if stop(self):
            send(self)

    def received(self, reply: bytes, count: int = 1) -> bytes | None:
        """Handles one reply from the server, or a run of `count` short replies.

        Returns the reason if the relay must leave this server. The caller then closes the
        connection, calls `lost`, and tries another server.
        """
        return receive(self, reply, count)
