"""The questions that show on a second connection whether a server is well. `crates/client/src/upstream.rs` is the same in Rust."""

from __future__ import annotations

from enum import IntEnum

from .crashes import waits
from .frames import encoded, split_commands, texts
from .relay import Relay
from .reply import TEMPORARY, error_of

# A server needs a majority for this read. It names no key, because a proxy would only ask the group of that key.
READ = encoded(b"DBSIZE")
# A server refuses a user without the permission for `READ` with or without a majority. This question needs no permission.
VERDICT = encoded(b"GROUP", b"VERDICT")
# How a proxy begins its answer to `READ` while one of its groups is down.
NEEDS_ALL_GROUPS = b"CLUSTERDOWN this command needs all groups"
# How a server without a majority begins its answer to `VERDICT`.
NOT_SERVING = b"Not serving"


class Condition(IntEnum):
    """The result of a health check, from the worst to the best."""

    # The server hangs, cannot be reached, or has no majority.
    UNWELL = 0
    # It is a proxy that works, but cannot reach all of its groups.
    LACKS_GROUPS = 1
    WELL = 2


def logins(relay: Relay) -> list[bytes]:
    """The commands that a second connection begins with. Each gets one answer."""
    return [data for data, is_login in relay.settings.values() if is_login]


def is_blocked(relay: Relay) -> bool:
    """Whether the client is waiting for an element or a message, so that a long silence says nothing about the server."""
    oldest = next((command for command in relay.commands if not command.is_answered), None)
    if oldest is None:
        return True
    # It can consist of several commands of a pipeline, and the first ones can have their answers.
    _, unanswered = split_commands(oldest.data, relay.partial_replies)
    return waits(split_commands(unanswered, 1)[0])


def condition_after_read(reply: bytes) -> Condition | None:
    """`None` if the user may not read. Then `VERDICT` decides."""
    if reply[:1] not in (b"-", b"!"):
        return Condition.WELL
    error = error_of(reply)
    if error.startswith(NEEDS_ALL_GROUPS):
        return Condition.LACKS_GROUPS
    return Condition.UNWELL if error.startswith(TEMPORARY) else None


def condition_after_verdict(reply: bytes) -> Condition:
    """An old server does not know the question, and counts as well because it answers."""
    if next(texts(reply), None) == NOT_SERVING or condition_after_read(reply) is Condition.UNWELL:
        return Condition.UNWELL
    return Condition.WELL
