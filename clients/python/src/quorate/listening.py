"""While a client listens to messages, its commands and the server's replies pass unchanged.

The relay only looks for the moment at which the last subscription has ended, because it numbers the commands again from then on.
`crates/client/src/relay/listening.rs` is the same in Rust.
"""

from __future__ import annotations

from itertools import islice

from .frames import encoded, texts
from .order import Command, Role, ends_subscription
from .reply import NOT_SENT, TEMPORARY, Link, subscriptions_in
from .state import State

# The relay sends this text with `PING` after the last subscription has ended. No message can follow the answer.
MARK = b"no more messages"
# These errors can answer that `PING` or a command of the client, so later replies could go to the wrong commands.
UNCLEAR = (*TEMPORARY, b"NOAUTH", NOT_SENT)
# These commands change the connection.
BINDING = (Role.SETTING, Role.LOGIN, Role.RESET, Role.MULTI, Role.WATCH, Role.SILENCE)


def subscriptions(relay: State) -> int:
    """How many commands at the beginning of the queue are subscriptions."""
    others = (at for at, command in enumerate(relay.commands) if command.role is not Role.LISTEN)
    return next(others, len(relay.commands))


def pass_on(relay: State, command: Command) -> None:
    """Sends a command without a number."""
    relay.to_server.append(command.data)
    relay.is_bound |= command.role in BINDING
    relay.is_ending = ends_subscription(command)


def note(relay: State, reply: bytes) -> int | None:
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


def listen(relay: State) -> None:
    """Sends the subscriptions at the beginning of the queue. They stay there until the first reply, so that they can be sent again."""
    relay.has_channels = relay.has_shards = relay.is_bound = False
    for command in islice(relay.commands, subscriptions(relay)):
        pass_on(relay, command)
    relay.link, relay.has_begun = Link.LISTENING, False


def _listen_on(relay: State) -> None:
    """Sends the commands that have waited, and goes on listening."""
    while relay.commands:
        pass_on(relay, relay.commands.popleft())
    relay.link = Link.LISTENING


def _talk_again(relay: State) -> None:
    relay.link = Link.TALKING
    relay.is_subscribing = any(command.role is Role.LISTEN for command in relay.commands)


def heard(relay: State, reply: bytes, error: bytes | None) -> None:
    """A reply or a message for a client that listens."""
    left, is_refused = note(relay, reply), False
    if not relay.has_begun:
        count = subscriptions(relay)
        is_refused = count == 1 and error is not None
        for _ in range(count):
            relay.commands.popleft()
        relay.has_begun, relay.is_counted = True, False
    is_free = not (relay.has_channels or relay.has_shards or relay.is_bound)
    if is_refused:
        _talk_again(relay)
    elif relay.is_ending and is_free and left == 0:
        # More than one command may have ended subscriptions, and each gets messages.
        relay.to_server.append(encoded(b"PING", MARK))
        relay.link, relay.is_ending = Link.ENDING, False
    else:
        _listen_on(relay)
    relay.to_client.append(reply)


def heard_last(relay: State, reply: bytes, error: bytes | None) -> None:
    """A reply that comes while the relay waits for the answer to its `PING`."""
    if not _is_answer_to_mark(reply, error):
        note(relay, reply)
        relay.is_over |= error is not None and error.startswith(UNCLEAR)
        relay.to_client.append(reply)
    elif relay.has_channels or relay.has_shards:
        # A command that was already on its way has subscribed again.
        _listen_on(relay)
    else:
        _talk_again(relay)


def _is_answer_to_mark(reply: bytes, error: bytes | None) -> bool:
    if error is not None:
        return error.startswith(b"NOPERM") and b"'ping' command" in error
    # In RESP2, a subscriber gets a list of `pong` and the text.
    if reply.startswith(b"*2\r\n"):
        return list(islice(texts(reply), 1, 2)) == [MARK]
    return reply[:1] in (b"$", b"+") and next(texts(reply), None) == MARK
