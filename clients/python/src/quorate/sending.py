"""Decides what happens to the next command in the queue of a relay, and sends it."""

from __future__ import annotations

from collections import deque

from .crashes import STOPPED, ask_for_outcome, refuse
from .frames import encoded, leading_reads
from .listening import begin_listening
from .read_order import (
    must_renew,
    must_stop_storing,
    note_sent,
    waits_for_reads,
    wants_storing,
)
from .request import FOR_RELAY, Command, Role, Settings
from .state import ConnectionState, RelayState, Watch
from .subscriptions import forget_subscriptions

# The TTL of a session that another process may continue: one day.
SAVED_TTL_MS = 86_400_000


def send(relay: RelayState) -> None:
    """Sends commands until the queue is sent, or the relay must wait for a reply or a
    connection.
    """
    while (
        relay.state is ConnectionState.AWAITING_REPLIES
        or relay.state is ConnectionState.DISCONNECTED
    ):
        is_quiet = relay.answered == relay.sent
        if relay.sent == len(relay.commands):
            relay.is_over |= relay.has_missed_messages and not relay.commands
            if relay.is_beginning and relay.state is ConnectionState.AWAITING_REPLIES and is_quiet:
                _ask_for_session(relay)
            return
        command = relay.commands[relay.sent]
        role = command.role
        if not is_quiet and waits_behind(relay, relay.commands[relay.sent - 1], command):
            return
        if role in FOR_RELAY:
            if not is_quiet:
                return
            _answer_locally(relay)
            continue
        if role in (Role.STOPPED, Role.STOPPED_EXEC) and not command.number:
            refuse(command, STOPPED)
            continue
        if relay.state is ConnectionState.DISCONNECTED:
            return
        if role in (Role.STOPPED, Role.STOPPED_EXEC):
            if is_quiet:
                ask_for_outcome(relay)
            return
        if role is Role.SUBSCRIPTION or relay.is_restricted:
            send_next(relay, command)
            continue
        if relay.stores_reads and must_stop_storing(relay, command):
            if is_quiet:
                _ask_for_session(relay)
            return
        if role is Role.LISTEN and not relay.sends_transaction:
            if is_quiet:
                begin_listening(relay)
            return
        if relay.has_old_session and _may_replace_session(relay, command):
            if command.count > 1 and leading_reads(command.data):
                # The reads at the beginning of these commands can use the old session.
                relay.commands.insert(relay.sent + 1, command.split(leading_reads(command.data)))
                continue
            if is_quiet:
                _replace_session(relay)
            return
        has_room = relay.kept < relay.kept_max or relay.sends_transaction
        if not has_room if relay.is_counted else _needs_session(relay, command):
            if is_quiet:
                _ask_for_session(relay)
            return
        if role is Role.READ_NEW and not relay.sends_transaction:
            start = command.unknown_start()
            if start is not None:
                if is_quiet:
                    relay.to_server.append(
                        encoded(b"XREAD", b"COUNT", b"1", b"STREAMS", start[0], b"+")
                    )
                    relay.latest += 1
                    relay.kept += 1
                    relay.state = ConnectionState.AWAITING_LAST_ENTRY
                return
        if relay.is_counted and not is_quiet and waits_for_reads(relay, command):
            return
        if relay.is_counted and is_quiet and must_renew(relay, command):
            _renew(relay)
        send_next(relay, command)


def waits_behind(relay: RelayState, previous: Command, command: Command) -> bool:
    """Whether the command must wait for the reply to the previous command, which is in flight.

    A login ends the session. A retried `MULTI` can be refused. `ONCE` has no place in the order of
    the session's commands. The subscriptions decide what a server accepts. A change of the users
    must not share the fate of an earlier command, because it is not retried.
    """
    return (
        (previous.role is Role.LOGIN and relay.is_counted)
        or (previous.role is Role.MULTI and previous.sends > 1)
        or previous.is_once != command.is_once
        or (previous.role is Role.SUBSCRIPTION) != (command.role is Role.SUBSCRIPTION)
        or command.role is Role.CHANGE_OF_USERS
    )


def _renew(relay: RelayState) -> None:
    """Begins or ends the storing of reads, without waiting for the reply."""
    # If the server refuses `SESSION USE`, it counts that command. With one number left out, the
    # next command gets the same number in both cases.
    relay.latest += 1
    _use_session(relay)
    relay.kept, relay.skips_reply = 0, True


def _needs_session(relay: RelayState, command: Command) -> bool:
    """Whether the command must wait for a session.

    Settings, such as `AUTH`, do not wait, because opening a session may need the login. A client
    that only reads has no session.
    """
    if command.role in (Role.SETTING, Role.LOGIN):
        return relay.is_saved
    is_last = relay.sent + 1 == len(relay.commands)
    is_alone = relay.session is None and not relay.stores_reads and is_last
    return relay.is_saved or not is_alone or command.count > 1 or not command.only_reads


def _may_replace_session(relay: RelayState, command: Command) -> bool:
    """Whether the session may be replaced before this command. A retry stays in its session, and a
    transaction stays in the session of its `WATCH`.
    """
    is_setup = command.role in (Role.SETTING, Role.LOGIN) and not relay.is_counted
    if (
        is_setup
        or relay.sends_transaction
        or relay.watch is not Watch.NONE
        or command.number
        or command.only_reads
    ):
        return False
    return relay.answered < relay.sent or not any(other.number for other in relay.commands)


def _replace_session(relay: RelayState) -> None:
    """Closes the session, all of whose commands are answered, and opens another session."""
    relay.to_server.append(encoded(b"SESSION", b"CLOSE", relay.session or b""))
    relay.replaced, relay.session = relay.session, None
    forget_session(relay)
    _ask_for_session(relay)
    relay.state = ConnectionState.AWAITING_SESSION_CLOSE


def send_next(relay: RelayState, command: Command) -> None:
    room = relay.kept_max - relay.kept
    if relay.is_counted and not relay.sends_transaction and command.count > room > 0:
        relay.commands.insert(relay.sent + 1, command.split(room))
    relay.to_server += [data for data, _ in command.parts]
    relay.sent += 1
    if not relay.is_counted:
        return
    if command.number == 0:
        command.number = relay.latest + 1
        relay.latest += command.count
    command.sends += 1
    if command.timeout is not None:
        command.timeout.is_sent = True
    note_sent(relay, command.effect, relay.answered + 1 == relay.sent)
    relay.kept += command.count
    if command.role is Role.MULTI:
        relay.sends_transaction = True
    elif command.role in (Role.EXEC, Role.DISCARD):
        relay.sends_transaction = False


def _ask_for_session(relay: RelayState) -> None:
    if relay.session is None:
        ttl = SAVED_TTL_MS if relay.is_saved else relay.ttl_ms
        relay.to_server.append(encoded(b"SESSION", b"OPEN", b"TTL", b"%d" % ttl))
        relay.state, relay.session_since_ms = ConnectionState.AWAITING_SESSION_OPEN, relay.now_ms
        return
    relay.state = ConnectionState.AWAITING_SESSION_USE
    _use_session(relay)


def _use_session(relay: RelayState) -> None:
    """Sends `SESSION USE` for the next command."""
    relay.stores_reads = wants_storing(relay)
    number = relay.commands[relay.sent].number if relay.sent < len(relay.commands) else 0
    first = number or relay.latest + 1
    latest = max(relay.latest, relay.latest_elsewhere)
    options = [b"WATCHED"] if relay.watch is Watch.LOST else []
    if relay.stores_reads:
        options.append(b"STORED")
    if relay.is_parallel:
        options.append(b"PARALLEL")
    session = relay.session or b""
    words = b"SESSION", b"USE", session, b"%d" % first, b"%d" % latest
    relay.to_server.append(encoded(*words, *options))


def forget_session(relay: RelayState) -> None:
    relay.end_session()
    relay.latest_elsewhere = 0
    for command in relay.commands:
        command.number = command.sends = 0


def _answer_locally(relay: RelayState) -> None:
    """Answers the next command without sending it."""
    command = relay.commands[relay.sent]
    del relay.commands[relay.sent]
    # If this command has a sequence number, the server would give that number to the following
    # command. Another `SESSION USE` corrects the count.
    relay.is_counted &= command.number == 0
    answer = b"+OK\r\n"
    if command.role is Role.ANSWERED:
        answer = command.answer
    elif command.role is Role.QUIT:
        relay.is_over = True
    elif command.role is Role.RESET:
        # The next connection begins without any settings, so its user may be another one.
        if not relay.is_saved and relay.settings.logins:
            relay.end_session()
        relay.settings, relay.caches_next = Settings(), False
        forget_subscriptions(relay)
        relay.commands = deque(list(relay.commands)[relay.sent :])
        relay.sent = relay.answered = 0
        relay.watch = Watch.NONE
        relay.is_queueing = relay.is_counted = relay.sends_transaction = False
        relay.state = ConnectionState.DISCONNECTED
        answer = b"+RESET\r\n"
    if not command.is_silent:
        relay.to_client.append(answer)
