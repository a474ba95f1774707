"""Stands between a library for Redis and the cluster. The library sees one server that is always there: when a connection ends,
the relay continues on another one, and sends the commands that have no answer again, as they are. Each write runs once.

The servers number the commands of a connection by counting them (`SESSION USE`), so nothing here knows which commands write.
The relay uses no clock and no sockets. Its caller connects, decides when a server is silent, and how long to try. The scripts in
`clients/rules` say what it does. `crates/client/src/relay.rs` is the same in Rust.

Invariants:
- A number belongs to one command. It is sent again only with that command, and used for another one only in another session.
- Each command gets one answer, in the order in which the client has sent them.
"""

from __future__ import annotations

from collections import deque

from .crashes import (
    STOPPED,
    ask_for_outcome,
    count_crash,
    on_outcome,
    refuse,
    refuse_transaction,
    stop,
)
from .frames import encoded, is_special, leading_reads, split_commands, split_replies, texts
from .listening import (
    note,
    on_message,
    on_pong_or_message,
    pass_on,
    send_subscriptions,
    subscriptions,
)
from .reply import (
    FORGET,
    NEVER_RUN,
    NOT_SENT,
    REFUSED_LOGIN,
    TEMPORARY,
    NoReply,
    error_of,
)
from .request import FOR_RELAY, REFUSALS, Command, Role, Settings, role_of
from .state import ClientTransaction, ConnectionState, RelayState, ReplyMode, Watch

# A session that another process may continue lives longer: a day.
SAVED_TTL_MS = 86_400_000
# Another process may have sent this many commands after it has saved the state of the session.
SAVED_AHEAD_MAX = 1_000_000
# If this many living servers close the connection instead of an answer, the command is the reason.
CLOSED_MAX = 3
NEEDS_ALL_GROUPS = b"a session that can be saved needs all groups, and one of them cannot serve"


class Relay(RelayState):
    """See the module. What it wants to send is in `to_server` and `to_client`: the caller takes it out."""

    # ---- the client -----------------------------------------------------------------------------------------------

    def command(self, data: bytes, count: int = 1) -> None:
        """The client has sent a command, or several ordinary ones."""
        if count == 1 and is_special(data):
            self._special(data)
            return
        if (
            self.client_transaction is ClientTransaction.ABORTED
            or self.reply_mode is ReplyMode.SKIP
            or self.state is ConnectionState.AWAITING_MESSAGES
        ):
            for _ in range(count):
                first, data = split_commands(data, 1)
                self._add(Command((first, 1), Role.ORDINARY, False))
            return
        if count > 1 and self.session is None:
            data, count = self._send_reads(data, count)
            if not count:
                return
        last = self.commands[-1] if self.commands else None
        if (
            last is None
            or last.role is not Role.ORDINARY
            or last.is_answered
            or last.is_silent != (self.reply_mode is ReplyMode.OFF)
        ):
            self._add(Command((data, count), Role.ORDINARY, False))
        elif self.sent < len(self.commands) and last.number == last.crashes == 0:
            # Both wait until they can be sent.
            last.parts.append((data, count))
            last.count += count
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
            self._add(Command((data, count), Role.ORDINARY, False))

    def _send_reads(self, data: bytes, count: int) -> tuple[bytes, int]:
        """A client that only reads has no session. Sends the reads at the beginning if nothing waits, and returns the rest."""
        has_sent_all = self.sent == len(self.commands)
        is_ready = self.state is ConnectionState.AWAITING_REPLIES and has_sent_all
        reads = leading_reads(data) if is_ready and not self.is_saved else 0
        if reads:
            first, data = split_commands(data, reads)
            is_silent = self.reply_mode is ReplyMode.OFF
            self.commands.append(Command((first, reads), Role.ORDINARY, is_silent))
            self._send_next(self.commands[-1])
        return data, count - reads

    def _special(self, data: bytes) -> None:
        words = [word.lower() for word in texts(data)]
        command = Command((data, 1), role_of(words), False)
        if command.role is Role.WATCH and self.is_saved:
            # After a restart, the keys would have changed, perhaps by the transaction itself.
            command.role = Role.ANSWERED
            command.answer = (
                b"-ERR a client that continues a session cannot watch keys: use a script\r\n"
            )
        elif command.role is Role.ANSWERED:
            command.answer = REFUSALS[words[0], words[1]]
        elif command.role is Role.CLIENT_REPLY:
            command.answer = words[2]
        elif command.role is Role.LISTEN:
            self.is_subscribing = True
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
            is_next = role is Role.LISTEN and subscriptions(self) == len(self.commands)
            if self.has_first_reply or is_next:
                pass_on(self, command)
            if self.has_first_reply:
                return
        mode = ReplyMode(command.answer) if role is Role.CLIENT_REPLY else self.reply_mode
        command.is_silent = mode is not ReplyMode.ON
        if mode is not ReplyMode.SKIP:
            self.reply_mode = mode
        elif self.reply_mode is not ReplyMode.OFF:
            # `SKIP` ends with the command after it. As in Redis, `SKIP` does not end `OFF`.
            self.reply_mode = ReplyMode.SKIP if role is Role.CLIENT_REPLY else ReplyMode.ON
        self.commands.append(command)
        self._send()

    def give_up(self) -> None:
        """Gives up all commands without an answer, and the connection if there is one."""
        self.lost()
        for command in self.commands:
            # Libraries send `SELECT` or a login without looking at the answer. Their next commands would run in another database, or
            # as another user.
            self.is_over |= command.changes_settings
            if command.role in (Role.EXEC, Role.DISCARD, Role.UNWATCH):
                # For the program, nothing is watched after these, whatever has become of them.
                self.watch = Watch.NONE
            if not command.is_answered and not command.is_silent:
                answer = NoReply.UNKNOWN if self._may_have_run(command) else NoReply.UNSENT
                self.to_client += [answer] * command.count
        if self.is_beginning:
            self.to_client.append(NoReply.UNSENT)
            self.is_saved = self.is_beginning = False
        if self.is_saved:
            # The program sends the same commands again.
            self.latest_elsewhere = max(self.latest_elsewhere, self.latest)
            self.latest = self._next_number() - 1
        else:
            # Their numbers must not be used again.
            self._forget_session()
        self.commands.clear()
        self.is_subscribing = False
        # The rest of a transaction must not run without its beginning.
        if self.client_transaction is ClientTransaction.OPEN:
            self.client_transaction = ClientTransaction.ABORTED

    def continue_session(self, state: str) -> None:
        """Continues the session from this state, or begins one that can be saved.

        From here on, every command has a number, so that the other process counts in the same way.
        """
        self.is_saved = self.is_beginning = True
        self.is_counted = False
        self.session = None
        if state:
            session, _, number = state.partition(":")
            if not (session and number.isdigit()):
                raise ValueError(f"{state!r} was not returned by state(), or is damaged")
            self.session, self.latest = session.encode(), int(number) - 1
            self.latest_elsewhere = self.latest + SAVED_AHEAD_MAX
        self._send()

    def saved_state(self) -> str:
        """From here on, another process can continue, beginning with the first command without an answer."""
        if self.session is None:
            return ""
        if 2 * self.kept >= self.kept_max:
            # So that no answer to the next commands is forgotten before the next state is saved.
            self.kept = self.kept_max
        return f"{self.session.decode()}:{self._next_number()}"

    def _next_number(self) -> int:
        """The number of the first command without an answer, or of the next one."""
        first = self.commands[0].number if self.commands else 0
        return first + self.partial_replies if first else self.latest + 1

    # ---- the connection -------------------------------------------------------------------------------------------

    def connected(self, *first: bytes) -> None:
        """A new connection. It begins with these commands: each of them gets an answer."""
        commands = [*first, *(data for data, _ in self.settings.values())]
        self.to_server += commands
        self.setup_replies_missing = len(commands)
        self.state = (
            ConnectionState.AWAITING_SETUP if commands else ConnectionState.AWAITING_REPLIES
        )
        self._send()

    def lost(self, is_alive: bool = False) -> None:
        """The connection has ended. `is_alive` says that the server is well: it has closed the connection for a reason."""
        self._divide()
        if (
            is_alive
            and self.state is ConnectionState.AWAITING_REPLIES
            and self.answered < self.sent
        ):
            command = self.commands[self.answered]
            command.closed += 1
            self.is_over |= command.closed >= CLOSED_MAX
        # The client may have missed messages, and subscribes again by itself.
        self.is_over |= self._gets_messages
        if self.caches and self.state is not ConnectionState.DISCONNECTED:
            self.to_client.append(FORGET)
        self.state = ConnectionState.DISCONNECTED
        self.sent = self.answered = 0
        self.is_counted = self.is_queueing = self.sends_transaction = False
        if self.watch is Watch.ACTIVE:
            self.watch = Watch.LOST

    def crashed(self, is_soon: bool) -> None:
        """The connection has ended because its server has crashed.

        `is_soon` says that it had just begun, so that the commands that were repeated on it can be the reason.
        """
        self._divide()
        commands, in_progress = list(self.commands), []
        if self.state is ConnectionState.AWAITING_REPLIES:
            # Each of them has its own fate.
            sent = commands[self.answered : self.sent]
            in_progress = [one for command in sent for one in command.singles()]
            self.commands = deque(commands[: self.answered] + in_progress + commands[self.sent :])
        elif self.state is ConnectionState.AWAITING_MESSAGES and not self.has_first_reply:
            in_progress = commands[: subscriptions(self)]
        count_crash(in_progress, is_soon)
        self.lost()
        if stop(self):
            self._send()

    def _divide(self) -> None:
        """If only some of several commands are answered, the others become a command of their own."""
        if self.partial_replies:
            command = self.commands[self.answered]
            rest = command.split(self.partial_replies)
            command.is_answered = True
            self.answered += 1
            self.commands.insert(self.answered, rest)
            self.sent += 1
            self.partial_replies = 0
            if not self.is_queueing:
                self._retire_answered(True)

    def _send(self) -> None:
        """Sends what can be sent."""
        while (
            self.state is ConnectionState.AWAITING_REPLIES
            or self.state is ConnectionState.DISCONNECTED
        ):
            is_quiet = self.answered == self.sent
            if self.sent == len(self.commands):
                if (
                    self.is_beginning
                    and self.state is ConnectionState.AWAITING_REPLIES
                    and is_quiet
                ):
                    self._ask_for_session()
                return
            command = self.commands[self.sent]
            role = command.role
            if (
                self.is_counted
                and self.sent
                and self.commands[self.sent - 1].role is Role.LOGIN
                and not is_quiet
            ):
                return
            if role in FOR_RELAY:
                if not is_quiet:
                    return
                self._answer_locally()
                continue
            if role in (Role.STOPPED, Role.STOPPED_EXEC) and not command.number:
                refuse(command, STOPPED)
                continue
            if self.state is ConnectionState.DISCONNECTED:
                return
            if role in (Role.STOPPED, Role.STOPPED_EXEC):
                if is_quiet:
                    ask_for_outcome(self)
                return
            if role is Role.LISTEN and not self.sends_transaction:
                if is_quiet:
                    send_subscriptions(self)
                return
            if self.has_old_session and self._may_replace_session(command):
                if command.count > 1 and leading_reads(command.data):
                    # The reads at the beginning need no younger session.
                    self.commands.insert(self.sent + 1, command.split(leading_reads(command.data)))
                    continue
                if is_quiet:
                    self._replace_session()
                return
            has_room = self.kept < self.kept_max or self.sends_transaction
            if not has_room if self.is_counted else self._needs_session(command):
                if is_quiet:
                    self._ask_for_session()
                return
            if role is Role.READ_NEW and not self.sends_transaction:
                start = command.unknown_start()
                if start is not None:
                    if is_quiet:
                        self.to_server.append(
                            encoded(b"XREAD", b"COUNT", b"1", b"STREAMS", start[0], b"+")
                        )
                        self.latest += 1
                        self.kept += 1
                        self.state = ConnectionState.AWAITING_LAST_ENTRY
                    return
            self._send_next(command)

    def _needs_session(self, command: Command) -> bool:
        """Settings come before it, because it may need the login. A client that only reads has none."""
        if command.role in (Role.SETTING, Role.LOGIN):
            return self.is_saved
        is_alone = self.session is None and self.sent + 1 == len(self.commands)
        return self.is_saved or not is_alone or command.count > 1 or not command.only_reads

    def _may_replace_session(self, command: Command) -> bool:
        """A retry must stay in its session, and a transaction in the session in which its keys were watched."""
        is_setup = command.role in (Role.SETTING, Role.LOGIN) and not self.is_counted
        if (
            is_setup
            or self.sends_transaction
            or self.watch is not Watch.NONE
            or command.number
            or command.only_reads
        ):
            return False
        return self.answered < self.sent or not any(other.number for other in self.commands)

    def _replace_session(self) -> None:
        """Closes the session, all of whose commands are answered, and asks for another one."""
        self.to_server.append(encoded(b"SESSION", b"CLOSE", self.session or b""))
        self._forget_session()
        self._ask_for_session()
        self.state = ConnectionState.AWAITING_SESSION_CLOSE

    def _send_next(self, command: Command) -> None:
        room = self.kept_max - self.kept
        if self.is_counted and not self.sends_transaction and command.count > room:
            self.commands.insert(self.sent + 1, command.split(room))
        self.to_server += [data for data, _ in command.parts]
        self.sent += 1
        if not self.is_counted:
            return
        if command.number == 0:
            command.number = self.latest + 1
            self.latest += command.count
        command.sends += 1
        self.kept += command.count
        if command.role is Role.MULTI:
            self.sends_transaction = True
        elif command.role in (Role.EXEC, Role.DISCARD):
            self.sends_transaction = False

    def _ask_for_session(self) -> None:
        if self.session is None:
            ttl = SAVED_TTL_MS if self.is_saved else self.ttl_ms
            self.to_server.append(encoded(b"SESSION", b"OPEN", b"TTL", b"%d" % ttl))
            self.state, self.session_since_ms = ConnectionState.AWAITING_SESSION_OPEN, self.now_ms
            return
        number = self.commands[self.sent].number if self.sent < len(self.commands) else 0
        first = number or self.latest + 1
        latest = max(self.latest, self.latest_elsewhere)
        watched = [b"WATCHED"] if self.watch is Watch.LOST else []
        self.to_server.append(
            encoded(b"SESSION", b"USE", self.session, b"%d" % first, b"%d" % latest, *watched)
        )
        self.state = ConnectionState.AWAITING_SESSION_USE

    def _forget_session(self) -> None:
        self.session, self.is_counted = None, False
        self.latest = self.latest_elsewhere = 0
        for command in self.commands:
            command.number = command.sends = 0

    # ---- answers --------------------------------------------------------------------------------------------------

    def received(self, reply: bytes, count: int = 1) -> bytes | None:
        """The server has sent this reply, or several short ones.

        Returns the reason if this server cannot go on. Then the caller closes the connection, reports that (`lost`), and tries
        another server.
        """
        kind = reply[0]
        if kind == ord(">") and self.state is not ConnectionState.AWAITING_MESSAGES:
            if self.state is not ConnectionState.AWAITING_SETUP:
                note(self, reply)
                self.to_client.append(reply)
            return None
        error = error_of(reply) if kind in b"-!" else None
        if error is not None and self._tries_again(error):
            return error
        while count > 1 and self.state is not ConnectionState.AWAITING_REPLIES:
            first, reply = split_replies(reply, 1)
            count -= 1
            self.received(first)
        reason = None
        if self.state is ConnectionState.AWAITING_REPLIES:
            reason = self._on_reply(reply, count, error)
        elif self.state is ConnectionState.AWAITING_SETUP:
            # Its own login, or that of the client, which was accepted before.
            if error is not None and error.startswith(REFUSED_LOGIN):
                return error
            self.setup_replies_missing -= 1
            if not self.setup_replies_missing:
                self.state = ConnectionState.AWAITING_REPLIES
        elif self.state is ConnectionState.AWAITING_SESSION_CLOSE:
            # If the session could not be closed, it expires.
            self.state = ConnectionState.AWAITING_SESSION_OPEN
        elif self.state is ConnectionState.AWAITING_SESSION_OPEN:
            self._on_session_open(reply, error)
        elif self.state is ConnectionState.AWAITING_PARTIAL_SESSION_CLOSE:
            return NEEDS_ALL_GROUPS
        elif self.state is ConnectionState.AWAITING_SESSION_USE:
            self._on_session_use(reply, error)
        elif self.state is ConnectionState.AWAITING_LAST_ENTRY:
            self.commands[self.sent].start_after(reply)
            self.state = ConnectionState.AWAITING_REPLIES
        elif self.state is ConnectionState.AWAITING_OUTCOME:
            answer = on_outcome(self, reply, error)
            if answer is not None:
                self.state = ConnectionState.AWAITING_REPLIES
                self._answer_next_with(answer)
        elif self.state is ConnectionState.AWAITING_MESSAGES:
            on_message(self, reply, error)
        elif self.state is ConnectionState.AWAITING_PONG:
            on_pong_or_message(self, reply, error)
        if reason is None:
            self._send()
        return reason

    def _tries_again(self, error: bytes) -> bool:
        """Whether the command that gets this error is sent again."""
        if self._gets_messages or not error.startswith((*TEMPORARY, NOT_SENT)):
            return False
        if (
            error.startswith(NOT_SENT)
            and self.state is ConnectionState.AWAITING_REPLIES
            and self.answered < self.sent
        ):
            command = self._next_to_answer()
            if self.answered + 1 < self.sent:
                # A proxy of version 0.2 runs the later commands all the same, so sending a write again would change the order. Later
                # proxies answer with `CLUSTERDOWN`, and run nothing more. A transaction is always sent again as a whole.
                is_transaction = self.is_queueing or command.role is Role.MULTI
                return is_transaction or command.only_reads or command.changes_settings
            if self.is_counted:
                # This attempt has not reached a server.
                command.sends -= 1
        return True

    def _next_to_answer(self) -> Command:
        """The command that gets the next answer, as a command of its own."""
        self._divide()
        command = self.commands[self.answered]
        if command.count > 1:
            self.commands.insert(self.answered + 1, command.split(1))
            self.sent += 1
        return command

    def _on_session_open(self, reply: bytes, error: bytes | None) -> None:
        self.state = ConnectionState.AWAITING_REPLIES
        if error is not None:
            # Without a session, the command is not sent. It gets this error.
            self._answer_next_with(reply)
            return
        session = next(texts(reply))
        if self.is_saved and b"" in session.split(b","):
            # The id has no part for a group that is down. A write for that group would need a second session, which is not in the state
            # that the program has saved.
            self.to_server.append(encoded(b"SESSION", b"CLOSE", session))
            self.state = ConnectionState.AWAITING_PARTIAL_SESSION_CLOSE
        else:
            self.session, self.latest = session, 0

    def _on_session_use(self, reply: bytes, error: bytes | None) -> None:
        self.state = ConnectionState.AWAITING_REPLIES
        if error is None:
            self.is_counted, self.kept = True, 0
            if self.watch is Watch.LOST:
                self.watch = Watch.ACTIVE
            self.is_beginning = False
        elif not error.startswith(b"SESSIONEXPIRED") or self._has_perhaps_run(self.sent):
            self._answer_next_with(reply)
        else:
            self._forget_session()

    def _may_have_run(self, command: Command) -> bool:
        return command.sends > 0 or (command.number or self.latest + 1) <= self.latest_elsewhere

    def _has_perhaps_run(self, place: int) -> bool:
        """Whether the command at this place was sent before. Those of a transaction run with its end."""
        if place == len(self.commands):
            return self.latest_elsewhere > 0
        command = self.commands[place]
        if command.role is Role.MULTI:
            ends = [one for one in self.commands if one.role in (Role.EXEC, Role.DISCARD)]
            return any(self._may_have_run(end) for end in ends[:1])
        return self._may_have_run(command)

    def _answer_next_with(self, reply: bytes) -> None:
        """The next command gets this answer instead of being sent."""
        if self.sent == len(self.commands):
            # The client has asked for a session that it can save.
            self._forget_session()
            self.is_saved = self.is_beginning = False
            self.to_client.append(reply)
            return
        command = self.commands[self.sent]
        if command.count > 1:
            self.commands.insert(self.sent + 1, command.split(1))
        del self.commands[self.sent]
        if command.role is Role.MULTI:
            refuse_transaction(self, reply, command.is_answered)
        if not command.is_answered and not command.is_silent:
            self.to_client.append(reply)

    def _on_reply(self, reply: bytes, count: int, error: bytes | None) -> bytes | None:
        """Answers to commands."""
        while count and self.answered < self.sent:
            command = self.commands[self.answered]
            if error is not None and error.startswith(b"SESSIONEXPIRED"):
                command = self._next_to_answer()
                is_first = command.sends == 1 or error.startswith(NEVER_RUN)
                is_first &= command.number > self.latest_elsewhere
                has_not_run = is_first or self.is_queueing and command.role is not Role.EXEC
                if has_not_run and not command.names_session:
                    # The session had ended before this command was sent, or nothing of its transaction has run.
                    self._forget_session()
                    return error
            taken, others = min(count, command.count - self.partial_replies), b""
            if taken < count:
                reply, others = split_replies(reply, taken)
            if not command.is_answered and not command.is_silent:
                self.to_client.append(reply)
            self.partial_replies += taken
            count -= taken
            if self.partial_replies == command.count:
                self.partial_replies = 0
                command.is_answered = True
                self.answered += 1
                self._conclude(
                    command.role, error is not None, reply in (b"$-1\r\n", b"*-1\r\n", b"_\r\n")
                )
            reply = others
        return None

    def _conclude(self, role: Role, is_failed: bool, is_nil: bool) -> None:
        """A command is answered."""
        if role is not Role.ORDINARY:
            if role is Role.MULTI:
                self.is_queueing |= not is_failed
            elif role is Role.WATCH and not is_failed:
                self.watch = Watch.ACTIVE
            elif role is Role.UNWATCH and not self.is_queueing:
                self.watch = Watch.NONE
            elif role in (Role.EXEC, Role.DISCARD) and self.is_queueing:
                # Without `MULTI`, a server refuses both, and goes on watching its keys.
                self.watch, self.is_queueing = Watch.NONE, False
        if not self.is_queueing:
            self._retire_answered(not is_failed and not is_nil and role is not Role.DISCARD)
            if role is Role.MULTI and all(other.role is not Role.MULTI for other in self.commands):
                # The server has refused it, so no transaction has begun.
                self.client_transaction, self.sends_transaction = ClientTransaction.NONE, False

    def _retire_answered(self, has_run: bool) -> None:
        """Forgets the commands that never have to be sent again, and remembers what they have set."""
        self.sent -= self.answered
        is_transaction = self.answered > 1
        while self.answered:
            self.answered -= 1
            command = self.commands.popleft()
            if has_run and command.role is not Role.ORDINARY:
                self.remember(command, is_transaction)

    def _answer_locally(self) -> None:
        """Answers the next command itself."""
        command = self.commands[self.sent]
        del self.commands[self.sent]
        # The server would give the number of this command to the next one.
        self.is_counted &= command.number == 0
        answer = b"+OK\r\n"
        if command.role is Role.ANSWERED:
            answer = command.answer
        elif command.role is Role.QUIT:
            self.is_over = True
        elif command.role is Role.RESET:
            # The next connection begins without any settings.
            self.settings = Settings()
            self.commands = deque(list(self.commands)[self.sent :])
            self.sent = self.answered = 0
            self.watch = Watch.NONE
            self.is_queueing = self.is_counted = self.sends_transaction = False
            self.state = ConnectionState.DISCONNECTED
            answer = b"+RESET\r\n"
        if not command.is_silent:
            self.to_client.append(answer)
