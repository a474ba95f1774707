"""Handles subscribers, like `crates/client/src/relay/subscriptions.rs`.

The commands of a subscriber pass through the queue like all others, so its writes run exactly once.
A command such as `SUBSCRIBE` is answered when the server has confirmed each of its channels.

A subscriber that loses its server may have missed messages. It gets the answers to its writes, and
is then disconnected, so that its Redis library subscribes again.
"""

from __future__ import annotations

from collections import deque
from itertools import islice

from .effect import Effect
from .frames import texts
from .reply import length_of
from .request import Role
from .state import ConnectionState, RelayState


def is_message(relay: RelayState, reply: bytes) -> bool:
    """Whether this is a message, which answers no command. In RESP2, a message is an array, and no
    reply to a subscriber has as many items.
    """
    return reply[:1] == b">" or relay.is_restricted and (length_of(reply) or 0) >= 3


def awaits_confirmation(relay: RelayState) -> bool:
    """Whether the next reply belongs to a command that begins or ends subscriptions."""
    return (
        relay.state is ConnectionState.AWAITING_REPLIES
        and relay.answered < relay.sent
        and relay.commands[relay.answered].role is Role.SUBSCRIPTION
        and not relay.is_queueing
    )


def confirm(relay: RelayState, count: int) -> bool:
    """Handles a confirmation, which says that the client has `count` subscriptions now. Channels and
    patterns are counted together, and sharded channels by themselves. Returns whether the command
    has all its confirmations.
    """
    name, *names = texts(relay.commands[relay.answered].data)
    if name.lower() in (b"subscribe", b"unsubscribe"):
        left = relay.channels = max(count - relay.patterns, 0)
    elif name.lower() in (b"psubscribe", b"punsubscribe"):
        left = relay.patterns = max(count - relay.channels, 0)
    else:
        left = relay.sharded_channels = max(count, 0)
    relay.is_subscribed = relay.channels + relay.patterns + relay.sharded_channels > 0
    relay.confirmations += 1
    # A command without names ends all subscriptions of its kind.
    is_complete = relay.confirmations == len(names) if names else left == 0
    if is_complete:
        relay.confirmations = 0
    return is_complete


def forget_subscriptions(relay: RelayState) -> None:
    relay.channels = relay.patterns = relay.sharded_channels = relay.confirmations = 0
    relay.is_subscribed = False


def lose_subscriptions(relay: RelayState) -> None:
    """Forgets the subscriptions of a connection that has ended. The queue of a subscriber keeps its
    writes up to the next subscription, whose messages would hide the gap.
    """
    if relay.is_subscribed:
        kept = 0
        # On the next connection, the commands of a restricted client would run.
        for count, command in enumerate(() if relay.is_restricted else relay.commands, 1):
            if command.role is Role.SUBSCRIPTION and not command.is_answered:
                break
            kept = count if command.effect >= Effect.WRITE else kept
        relay.commands = deque(islice(relay.commands, kept))
        relay.has_missed_messages = True
        relay.is_over |= not kept
    forget_subscriptions(relay)
