"""Handles subscribers, like `crates/client/src/relay/listening.rs`.

While a client is subscribed, its commands and the server's replies pass unchanged. The relay only
watches for the end of the last subscription, because from then on it numbers the commands again.
"""

from __future__ import annotations

from itertools import islice

from .effect import Effect
from .frames import encoded, texts
from .reply import NOT_SENT, TEMPORARY, subscriptions_in
from .request import Command, Role, ends_subscription
from .state import ConnectionState, RelayState

# The relay sends this text with `PING` after the last subscription has ended. No Pub/Sub message
# can follow the reply to that `PING`.
MARK = b"no more messages"
# A server that has accepted `SESSION USE` goes on numbering the commands of a subscriber, and stores
# the replies to its writes. A later write with one of these numbers would count as a duplicate, and
# would not run. So the relay leaves out this many numbers, which is more than a subscriber can use
# before its session is old.
NUMBERS_OF_SUBSCRIBER = 1 << 32
# These errors can answer either the `PING` or a command of the client, so later replies could be
# matched to the wrong commands.
UNCLEAR = (*TEMPORARY, b"NOAUTH", NOT_SENT)
# These commands change the connection's state. A subscriber that sends one cannot move to another
# connection.
BINDING = (Role.SETTING, Role.LOGIN, Role.RESET, Role.MULTI, Role.WATCH, Role.CLIENT_REPLY)


def subscriptions(relay: RelayState) -> int:
    """How many commands at the beginning of the queue are subscriptions."""
    others = (at for at, command in enumerate(relay.commands) if command.role is not Role.LISTEN)
    return next(others, len(relay.commands))


def pass_on(relay: RelayState, command: Command) -> None:
    """Sends a command without a sequence number."""
    relay.to_server.append(command.data)
    relay.is_pinned |= command.role in BINDING
    relay.is_unsubscribing = ends_subscription(command)
    if command.effect >= Effect.WRITE and not relay.has_written:
        relay.has_written = True
        relay.latest += NUMBERS_OF_SUBSCRIBER


def note(relay: RelayState, reply: bytes) -> int | None:
    """If the reply confirms that a subscription begins or ends, returns how many subscriptions of
    that kind the client has.
    """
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
    """Sends the subscriptions at the beginning of the queue.

    They stay in the queue until the first reply, so that they can be retried.
    """
    relay.has_channels = relay.has_shards = relay.is_pinned = relay.has_written = False
    for command in islice(relay.commands, subscriptions(relay)):
        pass_on(relay, command)
    relay.state, relay.has_first_reply = ConnectionState.AWAITING_MESSAGES, False


def _keep_listening(relay: RelayState) -> None:
    """Sends the rest of the queue without sequence numbers, and waits for messages."""
    while relay.commands:
        pass_on(relay, relay.commands.popleft())
    relay.state = ConnectionState.AWAITING_MESSAGES


def _stop_listening(relay: RelayState) -> None:
    relay.state = ConnectionState.AWAITING_REPLIES
    relay.is_subscribing = any(command.role is Role.LISTEN for command in relay.commands)


def on_message(relay: RelayState, reply: bytes, error: bytes | None) -> None:
    """Handles a reply or a message for a subscriber."""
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
        # Several commands may have unsubscribed, and each gets confirmations. The reply to `PING`
        # marks the end of the confirmations.
        relay.to_server.append(encoded(b"PING", MARK))
        relay.state, relay.is_unsubscribing = ConnectionState.AWAITING_PONG, False
    else:
        _keep_listening(relay)
    relay.to_client.append(reply)


def on_pong_or_message(relay: RelayState, reply: bytes, error: bytes | None) -> None:
    """Handles what arrives while the relay waits for the reply to its `PING`."""
    if not _is_answer_to_mark(reply, error):
        note(relay, reply)
        relay.is_over |= error is not None and error.startswith(UNCLEAR)
        relay.to_client.append(reply)
    elif relay.has_channels or relay.has_shards:
        # A command that was already in flight has subscribed again.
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
