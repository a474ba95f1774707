"""Handles a client that listens, like `crates/client/src/relay/listening.rs`.

After `MONITOR` or its own `SESSION USE`, the client's commands and the server's replies pass
unchanged for the rest of the connection. The relay no longer matches replies to commands, so it
cannot retry, and disconnects the client when the server fails.
"""

from __future__ import annotations

from itertools import islice

from .request import Role
from .state import ConnectionState, RelayState


def listening_commands(relay: RelayState) -> int:
    """How many commands at the beginning of the queue make the client listen."""
    others = (at for at, command in enumerate(relay.commands) if command.role is not Role.LISTEN)
    return next(others, len(relay.commands))


def begin_listening(relay: RelayState) -> None:
    """Sends these commands. They stay in the queue until the first reply, so that they can be
    retried.
    """
    relay.to_server += [one.data for one in islice(relay.commands, listening_commands(relay))]
    relay.state, relay.has_first_reply = ConnectionState.AWAITING_MESSAGES, False


def on_message(relay: RelayState, reply: bytes, error: bytes | None) -> None:
    """Handles a reply or a message for a client that listens."""
    if not relay.has_first_reply:
        count = listening_commands(relay)
        for _ in range(count):
            relay.commands.popleft()
        relay.has_first_reply, relay.is_counted = True, False
        if count == 1 and error is not None:
            relay.state = ConnectionState.AWAITING_REPLIES
        else:
            relay.to_server += [command.data for command in relay.commands]
            relay.commands.clear()
    relay.to_client.append(reply)
