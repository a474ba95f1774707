"""What a relay does so that an idle or departed client costs the cluster nothing, like
`acknowledgements.rs` and `released_sessions.rs` in `crates/client/src/relay`.
"""

from __future__ import annotations

from .effect import Effect
from .frames import encoded
from .request import Role
from .state import ConnectionState, RelayState, Watch

# An idle client keeps at most this many bytes for each reply that a busy client may keep: 64,000
# bytes by default.
IDLE_BYTES_PER_ANSWER = 64


def acknowledge(relay: RelayState) -> None:
    """Lets the servers forget the large replies of an idle client.

    They forget stored replies only when a later log entry of the session acknowledges them. So the
    relay uses up the next sequence number with `ONCE … DISCARD`. The client does not wait for that.
    """
    is_idle = relay.state is ConnectionState.AWAITING_REPLIES and not relay.commands
    is_free = is_idle and relay.is_counted and relay.watch is Watch.NONE and not relay.caches_next
    # Another process needs the replies of a saved session.
    if not is_free or relay.session is None or relay.is_saved:
        return
    numbers = b"%d" % (relay.latest + 1), b"%d" % relay.latest
    relay.to_server.append(encoded(b"ONCE", relay.session, *numbers, b"DISCARD"))
    relay.latest, relay.stored_bytes, relay.awaits_acknowledgement = relay.latest + 1, 0, True
    # A proxy may halt the session if the acknowledgement fails. `SESSION USE` continues it.
    relay.kept = max(relay.kept, relay.kept_max)


def close_session(relay: RelayState) -> list[bytes] | None:
    """Ends the session, because the client leaves. The caller sends the output, and then closes the
    connection for good. If this connection cannot close the session, the relay releases it.

    On another connection, the closing could overtake a write. In that case, this returns the commands
    that close the session, and the caller sends them after the server has ended this connection.
    """
    if relay.is_saved:
        return None
    in_flight = list(relay.commands)[relay.answered : relay.sent]
    is_held = any(command.blocks or command.role is Role.SUBSCRIPTION for command in in_flight)
    is_usable = not (is_held or relay.sends_transaction or relay.is_restricted)
    is_open = relay.state is not ConnectionState.DISCONNECTED
    if relay.session is not None and is_open and is_usable:
        relay.to_server.append(encoded(b"SESSION", b"CLOSE", relay.session))
        relay.session = None
    has_write = is_open and any(command.effect is Effect.WRITE for command in in_flight)
    relay.end_session()
    return relay.released.pop() if has_write and not is_usable and relay.released else None
