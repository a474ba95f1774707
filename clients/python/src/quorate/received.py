"""Handles what a server sends to a relay. Each connection state has its own handler. A run is a
series of ordinary commands, or of short replies, that is handled as one element.
"""

from __future__ import annotations

from .crashes import on_outcome, refuse_transaction
from .doubts import RETRY_REFUSED, doubt_refusal, note_temporary_error
from .effect import Effect
from .frames import encoded, split_replies, texts
from .leaving import IDLE_BYTES_PER_ANSWER, acknowledge
from .listening import on_message
from .reply import (
    NEVER_RUN,
    NOT_SENT,
    NOT_STORED,
    OVERTAKEN,
    REFUSED_LOGIN,
    TEMPORARY,
    UNKNOWN_WORD,
    error_of,
    subscriptions_in,
)
from .request import Command, Role
from .sending import forget_session, send
from .state import ClientTransaction, ConnectionState, RelayState, Watch
from .subscriptions import awaits_confirmation, confirm, is_message
from .timeouts import begin_next_timeout, try_earlier_timeout

NEEDS_ALL_GROUPS = b"a session that can be saved needs all groups, and one of them cannot serve"


def receive(relay: RelayState, reply: bytes, count: int = 1) -> bytes | None:
    """Handles replies, and returns the reason if the relay must leave this server."""
    kind = reply[0]
    if kind in b">*":
        if _on_confirmation(relay, reply):
            return None
        if is_message(relay, reply) and relay.state is not ConnectionState.AWAITING_MESSAGES:
            if relay.state is not ConnectionState.AWAITING_SETUP:
                relay.to_client.append(reply)
            return None
    if relay.awaits_acknowledgement and kind != ord(">"):
        # After an error, the replies stay until the next write acknowledges them.
        relay.awaits_acknowledgement = False
        return receive(relay, split_replies(reply, 1)[1], count - 1) if count > 1 else None
    error = error_of(reply) if kind in b"-!" else None
    if relay.skips_reply and relay.state is ConnectionState.AWAITING_REPLIES:
        return _on_renewal(relay, reply, count, error)
    if error is not None and _tries_again(relay, error):
        if error.startswith(NOT_STORED):
            relay.is_storing_refused = True
        note_temporary_error(relay, error)
        return error
    while count > 1 and relay.state is not ConnectionState.AWAITING_REPLIES:
        first, reply = split_replies(reply, 1)
        count -= 1
        receive(relay, first)
    reason = None
    if relay.state is ConnectionState.AWAITING_REPLIES:
        reason = _on_reply(relay, reply, count, error)
    elif relay.state is ConnectionState.AWAITING_SETUP:
        # The server has refused a login: either the caller's login, or a login of the client that
        # was accepted on an earlier connection.
        if error is not None and error.startswith(REFUSED_LOGIN):
            return error
        relay.setup_replies_missing -= 1
        if not relay.setup_replies_missing:
            relay.state = ConnectionState.AWAITING_REPLIES
    elif relay.state is ConnectionState.AWAITING_SESSION_CLOSE:
        # If the server refuses to close the session, it expires.
        relay.replaced, relay.state = None, ConnectionState.AWAITING_SESSION_OPEN
    elif relay.state is ConnectionState.AWAITING_SESSION_OPEN:
        _on_session_open(relay, reply, error)
    elif relay.state is ConnectionState.AWAITING_PARTIAL_SESSION_CLOSE:
        return NEEDS_ALL_GROUPS
    elif relay.state is ConnectionState.AWAITING_SESSION_USE:
        reason = _on_session_use(relay, reply, error)
    elif relay.state is ConnectionState.AWAITING_LAST_ENTRY:
        relay.commands[relay.sent].start_after(reply)
        relay.state = ConnectionState.AWAITING_REPLIES
    elif relay.state is ConnectionState.AWAITING_OUTCOME:
        answer = on_outcome(relay, reply, error)
        if answer is not None:
            relay.state = ConnectionState.AWAITING_REPLIES
            _answer_next_with(relay, answer)
    elif relay.state is ConnectionState.AWAITING_MESSAGES:
        on_message(relay, reply, error)
    if reason is None:
        send(relay)
        if relay.stored_bytes > relay.kept_max * IDLE_BYTES_PER_ANSWER:
            acknowledge(relay)
    return reason


def _on_confirmation(relay: RelayState, reply: bytes) -> bool:
    """Handles the reply if it confirms that a subscription begins or ends, and returns whether it
    does.
    """
    count = subscriptions_in(reply) if awaits_confirmation(relay) else None
    if count is None:
        return False
    relay.to_client.append(reply)
    if confirm(relay, count):
        relay.answered += 1
        _retire_answered(relay, True)
    send(relay)
    return True


def _on_renewal(relay: RelayState, reply: bytes, count: int, error: bytes | None) -> bytes | None:
    """Handles the reply to a `SESSION USE` for which the relay has not waited, and the other
    replies of its run.
    """
    relay.skips_reply = False
    if error is not None and error.startswith((*TEMPORARY, NOT_SENT)):
        return error
    if error is not None:
        relay.is_storing_refused = True
    return receive(relay, split_replies(reply, 1)[1], count - 1) if count > 1 else None


def _tries_again(relay: RelayState, error: bytes) -> bool:
    """Whether the relay retries the command that gets this error."""
    if relay.passes_everything or not error.startswith((*TEMPORARY, NOT_SENT)):
        return False
    if (
        error.startswith(NOT_SENT)
        and relay.state is ConnectionState.AWAITING_REPLIES
        and relay.answered < relay.sent
        and relay.is_counted
    ):
        command = _next_to_answer(relay)
        if relay.answered + 1 == relay.sent:
            # This attempt has not reached a server.
            command.sends -= 1
    return True


def _next_to_answer(relay: RelayState) -> Command:
    """Splits the command that gets the next reply off its run, and returns that command."""
    divide(relay)
    command = relay.commands[relay.answered]
    if command.count > 1:
        relay.commands.insert(relay.answered + 1, command.split(1))
        relay.sent += 1
    return command


def _on_session_open(relay: RelayState, reply: bytes, error: bytes | None) -> None:
    relay.state = ConnectionState.AWAITING_REPLIES
    if error is not None:
        # Without a session, the command is not sent. The client gets this error as the answer.
        _answer_next_with(relay, reply)
        return
    session = next(texts(reply))
    if relay.is_saved and b"" in session.split(b","):
        # The session id has no part for a group that is down. A write for that group would need a
        # second session, which the saved state would not contain.
        relay.to_server.append(encoded(b"SESSION", b"CLOSE", session))
        relay.state = ConnectionState.AWAITING_PARTIAL_SESSION_CLOSE
    else:
        relay.session, relay.latest, relay.is_storing_refused = session, 0, False


def _on_session_use(relay: RelayState, reply: bytes, error: bytes | None) -> bytes | None:
    relay.state = ConnectionState.AWAITING_REPLIES
    if error is None:
        relay.is_counted, relay.kept = True, 0
        if relay.watch is Watch.LOST:
            relay.watch = Watch.ACTIVE
        relay.is_beginning = False
    elif relay.stores_reads and error.startswith(b"ERR"):
        # The user may only read. The relay asks again without `STORED`.
        relay.is_storing_refused, relay.stores_reads, relay.is_counted = True, False, False
    elif relay.is_parallel and error.startswith(UNKNOWN_WORD):
        # Only a proxy can tell which parts of the unanswered commands have run.
        return error
    elif not error.startswith(b"SESSIONEXPIRED") or _has_perhaps_run(relay, relay.sent):
        _answer_next_with(relay, reply)
    else:
        forget_session(relay)
    return None


def may_have_run(relay: RelayState, command: Command) -> bool:
    return command.sends > 0 or (command.number or relay.latest + 1) <= relay.latest_elsewhere


def _has_perhaps_run(relay: RelayState, place: int) -> bool:
    """Whether the command at this place was sent before. For `MULTI`, the transaction's end
    decides.
    """
    if place == len(relay.commands):
        return relay.latest_elsewhere > 0
    command = relay.commands[place]
    if command.role is Role.MULTI:
        ends = [one for one in relay.commands if one.role in (Role.EXEC, Role.DISCARD)]
        return any(may_have_run(relay, end) for end in ends[:1])
    return may_have_run(relay, command)


def _answer_next_with(relay: RelayState, reply: bytes) -> None:
    """Removes the next command from the queue unsent, and gives this reply to the client as its
    answer.
    """
    if relay.sent == len(relay.commands):
        # No command waits: the error answers the request for a session that can be saved.
        forget_session(relay)
        relay.is_saved = relay.is_beginning = False
        relay.to_client.append(reply)
        return
    command = relay.commands[relay.sent]
    if command.count > 1:
        relay.commands.insert(relay.sent + 1, command.split(1))
    del relay.commands[relay.sent]
    if command.role is Role.MULTI:
        refuse_transaction(relay, reply, command.is_answered)
    if not command.is_answered and not command.is_silent:
        relay.to_client.append(reply)


def _on_reply(relay: RelayState, reply: bytes, count: int, error: bytes | None) -> bytes | None:
    """Handles the replies to the oldest `count` commands in flight."""
    while count and relay.answered < relay.sent:
        command = relay.commands[relay.answered]
        if error is not None and error.startswith(b"SESSIONEXPIRED"):
            command = _next_to_answer(relay)
            is_first = command.sends == 1 or error.startswith(NEVER_RUN)
            is_first &= command.number > relay.latest_elsewhere
            has_not_run = is_first or relay.is_queueing and command.role is not Role.EXEC
            if has_not_run and not command.names_session and not error.startswith(OVERTAKEN):
                # The session had expired before this command was sent, or nothing of its
                # transaction has run. A retry in a new session is safe.
                forget_session(relay)
                return error
        taken, others = min(count, command.count - relay.partial_replies), b""
        if taken < count:
            reply, others = split_replies(reply, taken)
        is_nil = reply in (b"$-1\r\n", b"*-1\r\n", b"_\r\n")
        is_stored = command.effect >= Effect.WRITE or relay.stores_reads and command.effect is Effect.READ
        size = len(reply) if command.number and is_stored else 0
        if error is not None and (command.sends > 1 or 0 < command.number <= relay.latest_elsewhere):
            if try_earlier_timeout(command, error):
                return error
            is_beginning = command.role is Role.MULTI and not relay.is_queueing
            if is_beginning and command.sends > 1 and error.startswith(b"NOPERM"):
                # The commands of the transaction would run one by one, although it may have run.
                # Nothing is in flight behind a retried `MULTI`.
                relay.sent, relay.sends_transaction, relay.is_counted = 0, False, False
                _answer_next_with(relay, RETRY_REFUSED % error)
                return None
            reply = doubt_refusal(relay, command, error) or reply
        relay.stored_bytes += size
        if not command.is_answered and not command.is_silent:
            relay.to_client.append(reply)
        relay.partial_replies += taken
        count -= taken
        if relay.partial_replies == command.count:
            relay.partial_replies = 0
            command.is_answered = True
            relay.answered += 1
            _conclude(relay, command.role, error is not None, is_nil)
            if count and relay.answered < relay.sent < len(relay.commands):
                # The next step must not depend on whether the replies have arrived together.
                send(relay)
        reply = others
    return None


def _conclude(relay: RelayState, role: Role, is_failed: bool, is_nil: bool) -> None:
    """Updates the transaction and the watched keys after a command has received its reply."""
    if role is not Role.ORDINARY:
        if role is Role.MULTI:
            relay.is_queueing |= not is_failed
            relay.has_refused_retry = False
        elif role is Role.WATCH and not is_failed:
            relay.watch = Watch.ACTIVE
        elif role is Role.WATCH and not relay.is_queueing and relay.answered < len(relay.commands):
            # A transaction behind it must not run unwatched on the next connection.
            relay.watch = Watch.LOST
        elif role is Role.UNWATCH and not relay.is_queueing:
            relay.watch = Watch.NONE
        elif role in (Role.EXEC, Role.DISCARD) and relay.is_queueing:
            # Without `MULTI`, a server refuses `EXEC` and `DISCARD`, and goes on watching its keys.
            relay.watch, relay.is_queueing = Watch.NONE, False
    if not relay.is_queueing:
        _retire_answered(relay, not is_failed and not is_nil and role is not Role.DISCARD)
        if role is Role.MULTI and all(other.role is not Role.MULTI for other in relay.commands):
            # The server has refused `MULTI`, so no transaction has begun.
            relay.client_transaction, relay.sends_transaction = ClientTransaction.NONE, False


def _retire_answered(relay: RelayState, has_run: bool) -> None:
    """Removes the answered commands from the queue. If they have run, remembers the settings among
    them.
    """
    relay.sent -= relay.answered
    is_transaction = relay.answered > 1
    while relay.answered:
        relay.answered -= 1
        command = relay.commands.popleft()
        if command.blocks:
            begin_next_timeout(relay)
        relay.caches_next = has_run and command.role is Role.CACHING
        if has_run and command.role is not Role.ORDINARY:
            relay.remember(command, is_transaction)


def divide(relay: RelayState) -> None:
    """Splits a partly answered run of commands into its answered and its unanswered part."""
    if relay.partial_replies:
        command = relay.commands[relay.answered]
        rest = command.split(relay.partial_replies)
        command.is_answered = True
        relay.answered += 1
        relay.commands.insert(relay.answered, rest)
        relay.sent += 1
        relay.partial_replies = 0
        if not relay.is_queueing:
            _retire_answered(relay, True)
