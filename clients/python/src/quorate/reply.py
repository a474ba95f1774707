"""What a relay must know about a reply, and what the client gets without one."""

from __future__ import annotations

from enum import Enum, auto
from typing import Union

from .frames import texts

# The first words of errors after which commands are sent again.
TEMPORARY = (b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"INDOUBT")
# A proxy has given up a command before it was sent.
NOT_SENT = b"ERR the command was not sent"
REFUSED_LOGIN = (b"WRONGPASS", b"NOAUTH", b"NOPERM")
# The client caches keys, and may have missed changes: it must forget all of them.
FORGET = b">2\r\n$10\r\ninvalidate\r\n_\r\n"


class NoReply(Enum):
    """No server has answered in time."""

    # The command may have run, or may still run.
    UNKNOWN = auto()
    # It never runs.
    UNSENT = auto()


Answer = Union[bytes, NoReply]


# The text of the question after which no message can follow.
MARK = b"no more messages"


class Link(Enum):
    """What the next answer on this connection belongs to."""

    CLOSED = auto()
    # Commands that describe the connection.
    PREPARING = auto()
    # `SESSION OPEN`
    OPENING = auto()
    # `SESSION USE`
    USING = auto()
    # The question which entry of a stream is the last one.
    LOOKING = auto()
    # The question whether a command has run that must not be sent again.
    SETTLING = auto()
    # The oldest command without an answer.
    TALKING = auto()
    # None: the server sends messages, and commands pass as they are.
    LISTENING = auto()
    # The last subscription has ended. Messages can follow until the relay's own question is answered.
    ENDING = auto()


def error_of(reply: bytes) -> bytes:
    """The text of an error."""
    return reply[1:-2] if reply[:1] == b"-" else next(texts(reply))


def is_sent_again(error: bytes, link: Link) -> bool:
    """A proxy's refusal is an answer only for the client: the relay cannot go on without its own commands."""
    is_own = link not in (Link.TALKING, Link.LISTENING)
    return error.startswith(TEMPORARY) or (is_own and error.startswith(NOT_SENT))


def ends_listening(reply: bytes) -> bool:
    """Whether the client has no subscriptions left."""
    return reply.endswith(b":0\r\n") and next(texts(reply), b"").endswith(b"unsubscribe")
