"""While a client listens to messages, its commands and the server's replies pass unchanged.

The relay only looks for the moment at which the last subscription has ended, because it numbers the commands again from then on.
`crates/client/src/relay/listening.rs` is the same in Rust.
"""

from __future__ import annotations

from itertools import islice

from .frames import encoded, texts
from .reply import NOT_SENT, TEMPORARY, subscriptions_in
from .request import Command, Role, ends_subscription
from .state import ConnectionState, RelayState

# The relay sends this text with `PING` after the last subscription has ended. No message can follow the answer.
MARK = b"no more messages"
# These errors can answer that `PING` or a command of the client, so later replies could go to the wrong commands.
UNCLEAR = (*TEMPORARY, b"NOAUTH", NOT_SENT)
# These commands change the connection.
BINDING = (Role.SETTING, Role.LOGIN, Role.RESET, Role.MULTI, Role.WATCH, Role.CLIENT_REPLY)


def subscriptions(relay: RelayState) -> int:
    """How many commands at the beginning of the queue are subscriptions."""
    others = (at for at, command in enumerate(relay.commands) if command.role is not Role.LISTEN)
    return next(others, len(relay.commands))


def pass_on(relay: RelayState, command: Command) -> None:
    """Sends a command without a number."""
    relay.to_server.append(command.data)
    relay.is_pinned |= command.role in BINDING
    relay.is_unsubscribing = ends_subscription(command)


def note(relay: RelayState, reply: bytes) -> int | None:
    """If this reply confirms that a subscription begins or ends, returns how many of its kind the client has."""
    found = subscriptions_in(reply)
    if found is None:
        return None
    is_sharded, count = found
    if is_sharded:
        relay.has_shards = count > 0
    else:
        relay.has_channels = count > 0
    return count


def send_subscriptions(relay: RelayState) -> None:
    """Sends the subscriptions at the beginning of the queue. They stay there until the first reply, so that they can be sent again."""
    relay.has_channels = relay.has_shards = relay.is_pinned = False
    for command in islice(relay.commands, subscriptions(relay)):
        pass_on(relay, command)
    relay.state, relay.has_first_reply = ConnectionState.AWAITING_MESSAGES, False


def _keep_listening(relay: RelayState) -> None:
    """Sends the commands that have waited, and goes on listening."""
    while relay.commands:
        pass_on(relay, relay.commands.popleft())
    relay.state = ConnectionState.AWAITING_MESSAGES


def _stop_listening(relay: RelayState) -> None:
    relay.state = ConnectionState.AWAITING_REPLIES
    relay.is_subscribing = any(command.role is Role.LISTEN for command in relay.commands)


def on_message(relay: RelayState, reply: bytes, error: bytes | None) -> None:
    """A reply or a message for a client that listens."""
    left, is_refused = note(relay, reply), False
    if not relay.has_first_reply:
        count = subscriptions(relay)
        is_refused = count == 1 and error is not None
        for _ in range(count):
            relay.commands.popleft()
        relay.has_first_reply, relay.is_counted = True, False
    is_free = not (relay.has_channels or relay.has_shards or relay.is_pinned)
    if is_refused:
        _stop_listening(relay)
    elif relay.is_unsubscribing and is_free and left == 0:
        # More than one command may have ended subscriptions, and each gets messages.
        relay.to_server.append(encoded(b"PING", MARK))
        relay.state, relay.is_unsubscribing = ConnectionState.AWAITING_PONG, False
    else:
        _keep_listening(relay)
    relay.to_client.append(reply)


def on_pong_or_message(relay: RelayState, reply: bytes, error: bytes | None) -> None:
    """A reply that comes while the relay waits for the answer to its `PING`."""
    if not _is_answer_to_mark(reply, error):
        note(relay, reply)
        relay.is_over |= error is not None and error.startswith(UNCLEAR)
        relay.to_client.append(reply)
    elif relay.has_channels or relay.has_shards:
        # A command that was already on its way has subscribed again.
        _keep_listening(relay)
    else:
        _stop_listening(relay)


def _is_answer_to_mark(reply: bytes, error: bytes | None) -> bool:
    if error is not None:
        return error.startswith(b"NOPERM") and b"'ping' command" in error
    # In RESP2, a subscriber gets a list of `pong` and the text.
    if reply.startswith(b"*2\r\n"):
        return list(islice(texts(reply), 1, 2)) == [MARK]
    return reply[:1] in (b"$", b"+") and next(texts(reply), None) == MARK
