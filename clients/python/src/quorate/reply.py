"""What a relay must know about a reply, and what the client gets without one."""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import Union

from .frames import texts

# The first words of errors after which commands are sent again.
TEMPORARY = (b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"INDOUBT")
# A proxy has given up a command before it was sent.
NOT_SENT = b"ERR the command was not sent"
# A proxy knows that no attempt has run, because the session has no part in the group of the command.
NEVER_RUN = b"SESSIONEXPIRED nothing has run from this command on"
REFUSED_LOGIN = (b"WRONGPASS", b"NOAUTH", b"NOPERM")
# The client caches keys, and may have missed changes: it must forget all of them.
FORGET = b">2\r\n$10\r\ninvalidate\r\n_\r\n"
# The answer to a command that begins or ends a subscription: its name, the channel, and the number of subscriptions.
_confirmation = re.compile(rb"[*>]3\r\n\$\d+\r\n([ps]?)(?:un)?subscribe\r\n(?:_|\$-1|\$(\d+))\r\n")


class NoReply(Enum):
    """No server has answered in time."""

    # The command may have run, or may still run.
    UNKNOWN = auto()
    # It never runs.
    UNSENT = auto()


Answer = Union[bytes, NoReply]


def error_of(reply: bytes) -> bytes:
    """The text of an error."""
    return reply[1:-2] if reply[:1] == b"-" else next(texts(reply))


def length_of(reply: bytes) -> int | None:
    """The number of its items, if it is a list."""
    length = int(reply[1 : reply.index(b"\r")]) if reply[:1] == b"*" else -1
    return length if length >= 0 else None


def subscriptions_in(reply: bytes) -> tuple[bool, int] | None:
    """If it confirms that a subscription begins or ends: whether the channel is sharded, and how many subscriptions the client has."""
    found = _confirmation.match(reply)
    if found is None:
        return None
    count = reply[found.end() + (int(found[2]) + 2 if found[2] else 0) :]
    return (found[1] == b"s", int(count[1:])) if count[:1] == b":" else None
