"""The properties of a reply that a relay inspects, and the answers for commands without a reply."""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import Union

from .frames import texts

# The error classes after which the relay retries on another connection.
TEMPORARY = (b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"INDOUBT")
# The beginning of a proxy's error for a command that the proxy has given up without sending it.
NOT_SENT = b"ERR the command was not sent"
# A proxy's error if the session was not opened in the command's group, so that no attempt can have
# run.
NEVER_RUN = b"SESSIONEXPIRED nothing has run from this command on"
# A proxy's error if the session has ended in the command's group, after later commands have gone to
# other groups. In a new session, those commands would run again.
OVERTAKEN = b"SESSIONEXPIRED later commands may have run"
# A server's error for a read that it cannot store. No later command has run.
NOT_STORED = b"TRYAGAIN the reply cannot be stored"
# The answer to `SESSION USE … PARALLEL` from a machine that runs no proxy yet.
UNKNOWN_WORD = b"ERR syntax error"
REFUSED_LOGIN = (b"WRONGPASS", b"NOAUTH", b"NOPERM")
# The client caches keys and may have missed invalidations, so it must empty its cache.
FORGET = b">2\r\n$10\r\ninvalidate\r\n_\r\n"
# The reply to a command that begins or ends a subscription: the command's name, the channel, and
# the number of subscriptions.
_confirmation = re.compile(rb"[*>]3\r\n\$\d+\r\n[ps]?(?:un)?subscribe\r\n(?:_|\$-1|\$(\d+))\r\n")


class NoReply(Enum):
    """No server has answered in time."""

    # The command may have run, or may still run.
    UNKNOWN = auto()
    # The command has not run, and never will.
    UNSENT = auto()


Answer = Union[bytes, NoReply]


def error_of(reply: bytes) -> bytes:
    """The text of an error."""
    return reply[1:-2] if reply[:1] == b"-" else next(texts(reply))


def length_of(reply: bytes) -> int | None:
    """The number of items, if the reply is an array."""
    length = int(reply[1 : reply.index(b"\r")]) if reply[:1] == b"*" else -1
    return length if length >= 0 else None


def subscriptions_in(reply: bytes) -> int | None:
    """For a confirmation that a subscription begins or ends: how many subscriptions the client has."""
    found = _confirmation.match(reply)
    if found is None:
        return None
    count = reply[found.end() + (int(found[1]) + 2 if found[1] else 0) :]
    return int(count[1:]) if count[:1] == b":" else None
