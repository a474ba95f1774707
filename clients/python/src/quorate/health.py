"""The health check of a server on a second connection, like `crates/client/src/upstream.rs`."""

from __future__ import annotations

from enum import IntEnum

from .crashes import waits
from .frames import encoded, split_commands, texts
from .relay import Relay
from .reply import TEMPORARY, error_of

# The command of a health check. A server needs a majority for this read. The read names no key,
# because a proxy would ask only the group of that key.
READ = encoded(b"DBSIZE")
# The fallback check for a user who may not run `READ`. A server refuses `READ` for such a user even
# without a majority, so the refusal shows nothing. `VERDICT` needs no permission.
VERDICT = encoded(b"GROUP", b"VERDICT")
# How a proxy begins its answer to `READ` while one of its groups is down.
NEEDS_ALL_GROUPS = b"CLUSTERDOWN this command needs all groups"
# How a server without a majority begins its answer to `VERDICT`.
NOT_SERVING = b"Not serving"


class Condition(IntEnum):
    """The result of a health check, from the worst to the best."""

    # The server hangs, cannot be reached, or has no majority.
    UNWELL = 0
    # The server is a proxy that works, but cannot reach all of its groups.
    LACKS_GROUPS = 1
    WELL = 2


def is_blocked(relay: Relay) -> bool:
    """Whether the client waits in a blocking command or for messages, so that a long silence is no
    sign of a failed server.
    """
    oldest = next((command for command in relay.commands if not command.is_answered), None)
    if oldest is None:
        return True
    # `oldest` can be a run of pipelined commands, some of which have their replies.
    _, unanswered = split_commands(oldest.data, relay.partial_replies)
    return waits(split_commands(unanswered, 1)[0])


def condition_after_read(reply: bytes) -> Condition | None:
    """The condition that the reply to `READ` shows. `None` if the user may not read: `VERDICT`
    decides.
    """
    if reply[:1] not in (b"-", b"!"):
        return Condition.WELL
    error = error_of(reply)
    if error.startswith(NEEDS_ALL_GROUPS):
        return Condition.LACKS_GROUPS
    return Condition.UNWELL if error.startswith(TEMPORARY) else None


def condition_after_verdict(reply: bytes) -> Condition:
    """The condition that the reply to `VERDICT` shows."""
    if next(texts(reply), None) == NOT_SERVING or condition_after_read(reply) is Condition.UNWELL:
        return Condition.UNWELL
    return Condition.WELL
