"""A small client for the Redis protocol, version 2. Replies are text in Latin-1, so that any bytes fit."""

import binascii
import itertools
import socket
from collections.abc import Callable, Iterable
from typing import Any, Self

from harness.steps import require

SLOTS = 16_384
# `send_all` sends pipelines of about this many bytes.
PIPELINE_BYTES = 256 << 10
END_OF_PIPELINE = b"$4\r\nend.\r\n"


class Refused(OSError):
    """An error reply."""


def encode(*words: object) -> bytes:
    parts = [word if isinstance(word, bytes) else str(word).encode("latin-1") for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


def slot(key: str) -> int:
    """The slot of a key without a tag."""
    return binascii.crc_hqx(key.encode(), 0) % SLOTS


def key_in(slots: Callable[[int], bool]) -> str:
    """A key that begins with `probe:`, in one of these slots."""
    return next(key for number in itertools.count() if slots(slot(key := f"probe:{number}")))


class Client:
    """One connection, which sends no command twice."""

    def __init__(self, stream: socket.socket) -> None:
        self.stream, self.replies = stream, stream.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.replies.close()
        self.stream.close()

    def receive(self) -> Any:
        """The next reply. An error reply is returned, not raised."""
        line = self.replies.readline()
        kind, rest = line[:1], line[1:-2].decode("latin-1")
        match kind:
            case b"+":
                return rest
            case b"-":
                return Refused(rest)
            case b":":
                return int(rest)
            case b"$":
                return None if rest == "-1" else self.replies.read(int(rest) + 2)[:-2].decode("latin-1")
            case b"*":
                return None if rest == "-1" else [self.receive() for _ in range(int(rest))]
        raise ConnectionError(f"the server has sent {line[:100]!r}" if line else "the server has closed the connection")

    def pipeline(self, commands: list[bytes]) -> list[Any]:
        """Sends encoded commands at once, and returns their replies."""
        self.stream.sendall(b"".join(commands))
        return [self.receive() for _ in commands]

    def call(self, *words: object) -> Any:
        """Runs one command, and raises an error reply."""
        [reply] = self.pipeline([encode(*words)])
        if isinstance(reply, Refused):
            raise reply
        return reply

    def ask(self, command: str) -> Any:
        """Runs a command whose words are separated by spaces."""
        return self.call(*command.split())

    def expect(self, expected: object, *words: object) -> None:
        """Runs one command, and checks its reply. An expected error stands for all errors that contain its text."""
        [reply] = self.pipeline([encode(*words)])
        is_expected_error = isinstance(expected, Refused) and isinstance(reply, Refused) and str(expected) in str(reply)
        require(is_expected_error or reply == expected, f"{words[0]} was answered with {str(reply)[:200]!r}")

    def info(self, section: str = "all") -> dict[str, str]:
        return dict(line.split(":", 1) for line in self.call("INFO", section).splitlines() if ":" in line)

    def send_all(self, commands: Iterable[bytes]) -> None:
        """Runs many encoded commands, and raises the first error reply at the end of its pipeline.

        Parsing the replies would take longer than the servers need. So no value in them may begin with a minus.
        """
        pipeline = bytearray()
        for command in itertools.chain(commands, [b""]):
            pipeline += command
            if command and len(pipeline) < PIPELINE_BYTES:
                continue
            self.stream.sendall(pipeline + encode("ECHO", "end."))
            pipeline, replies = bytearray(), bytearray(b"\r\n")
            while not replies.endswith(END_OF_PIPELINE):
                if not (received := self.replies.read1(1 << 20)):
                    raise ConnectionError("the server has closed the connection")
                replies += received
            if (error := replies.find(b"\r\n-")) >= 0:
                raise Refused(replies[error + 3 :].partition(b"\r\n")[0].decode())
