"""Splits the Redis protocol into commands and replies, without decoding them.

Short frames that follow each other stay together as a *run*, because the relay only counts them.
That makes pipelines fast.
"""

from __future__ import annotations

import re
from collections.abc import Iterator


def _short_text() -> bytes:
    """Matches a bulk string of up to 99 bytes. A regular expression cannot count, so it lists each
    length.
    """
    tens = []
    for ten in range(1, 10):
        ones = b"|".join(b"%d\\r\\n.{%d}" % (one, 10 * ten + one) for one in range(10))
        tens.append(b"%d(?:\\r\\n.{%d}|%s)" % (ten, ten, ones))
    return b"\\$(?:0\\r\\n|" + b"|".join(tens) + b")\\r\\n"


TEXT = _short_text()
_command = re.compile(rb"\*\d+\r\n(?:" + TEXT + b")+", re.DOTALL)
# The first bytes of all kinds of replies. `b"" in KINDS` is true too, so the end of the input
# passes the test for a valid first byte.
KINDS = b"$=!*~>%|+-:_,#("
# A simple value: neither an error, nor a push message, nor an array.
VALUE = rb"(?:[:+_#,(][^\r]*\r\n|\$-1\r\n|" + TEXT + b")"
_value = re.compile(VALUE, re.DOTALL)
_values = re.compile(VALUE + b"+", re.DOTALL)
# Short strings, and the length of the long string that follows them.
_texts = re.compile(rb"(?:\*\d+\r\n)?(?:" + TEXT + rb")*(?:\$(\d+)\r\n)?", re.DOTALL)
_long = re.compile(rb"\$(\d+)\r\n")
# Commands that affect the connection. `request.Role` says how.
_special = re.compile(
    rb"\*\d+\r\n\$\d+\r\n(?i:multi|exec|discard|watch|unwatch|auth|hello|select|client|reset|quit|xread|session"
    rb"|acl|once|monitor|[ps]?subscribe|[ps]?unsubscribe)\r\n"
)
# Common read-only commands. A client that sends only these needs no session.
_read = re.compile(
    rb"\*\d+\r\n\$\d+\r\n(?i:ping|echo|time|info|dbsize|exists|type|ttl|pttl|scan|get|mget|strlen|getrange|hget|hmget|hgetall"
    rb"|hexists|hlen|lrange|llen|smembers|sismember|scard|zrange|zscore|zcard|xrange|xlen|group)\r\n"
)


class NotRedis(ValueError):
    """These bytes are not in the Redis protocol."""


def encoded(*words: bytes) -> bytes:
    """Encodes a command."""
    return b"*%d\r\n%s" % (len(words), b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words))


def texts(frame: bytes) -> Iterator[bytes]:
    """All strings in a command or a reply, in order."""
    at = 0
    while at < len(frame):
        end = frame.index(b"\r\n", at)
        kind, line = frame[at : at + 1], frame[at + 1 : end]
        at = end + 2
        if kind in (b"$", b"=", b"!") and line != b"-1":
            yield frame[at : at + int(line)]
            at += int(line) + 2
        elif kind == b"+":
            yield line


def is_special(command: bytes) -> bool:
    """Whether a command can affect the connection."""
    return _special.match(command) is not None


def leading_reads(commands: bytes) -> int:
    """How many commands at the beginning certainly change nothing."""
    if _read.match(commands) is None:
        return 0
    ends = _command_ends(commands)
    others = (at for at, begin in enumerate(ends[:-1], 1) if _read.match(commands, begin) is None)
    return next(others, len(ends))


def each_command(run: bytes) -> list[bytes]:
    """Splits a run into single commands."""
    ends = _command_ends(run)
    return [run[begin:end] for begin, end in zip([0, *ends], ends)]


def split_commands(run: bytes, count: int) -> tuple[bytes, bytes]:
    """Splits a run after its first `count` commands."""
    end = _command_ends(run)[count - 1] if count else 0
    return run[:end], run[end:]


def split_replies(run: bytes, count: int) -> tuple[bytes, bytes]:
    """Splits a run after its first `count` replies."""
    end = _value_ends(run, 0, count)[-1] if count else 0
    return run[:end], run[end:]


def _command_ends(source: bytes | bytearray) -> list[int]:
    """The offset at which each command ends. The last command can be incomplete."""
    ends: list[int] = []
    at = 0
    while at < len(source):
        found = _texts.match(source, at)
        assert found is not None
        if found.end() == at:
            break
        at = found.end()
        while found is not None and found[1]:
            at += int(found[1]) + 2
            if at > len(source):
                return ends
            # The rest of this command.
            found = _texts.match(source, at) if source[at : at + 1] == b"$" else None
            at = at if found is None else found.end()
        ends.append(at)
    return ends


def _value_ends(source: bytes | bytearray, at: int, count: int) -> list[int]:
    """The offsets at which the next `count` values end. Stops at an error, a push message or an
    array.
    """
    ends: list[int] = []
    while len(ends) < count:
        value = _value.match(source, at)
        if value is not None:
            at = value.end()
        else:
            text = _long.match(source, at)
            if text is None or text.end() + int(text[1]) + 2 > len(source):
                break
            at = text.end() + int(text[1]) + 2
        ends.append(at)
    return ends


class Frames:
    """Collects bytes until they form complete frames."""

    def __init__(self) -> None:
        self._rest = bytearray()
        # How many bytes of the first frame are scanned, and how many values the frame still lacks.
        self._at = 0
        self._missing = 1

    def _runs(self, source: bytes | bytearray, at: int) -> list[tuple[bytes, int]]:
        """The runs of simple frames that begin at this offset."""
        raise NotImplementedError

    def feed(self, data: bytes) -> list[tuple[bytes, int]]:
        """Adds bytes, and returns the complete frames and runs, each with its number of frames."""
        source: bytes | bytearray = data
        if self._rest:
            self._rest += data
            source = self._rest
        found: list[tuple[bytes, int]] = []
        start, at = 0, self._at
        while at < len(source):
            if at == start:
                runs = self._runs(source, at)
                if runs:
                    found += runs
                    start = at = at + sum([len(run) for run, _ in runs])
                    continue
            at = self._skip(source, at)
            if self._missing:
                break
            with memoryview(source) as view:
                found.append((bytes(view[start:at]), 1))
            start, self._missing = at, 1
        self._at = at - start
        if source is self._rest:
            del self._rest[:start]
        elif start < len(source):
            self._rest += memoryview(source)[start:]
        return found

    def _skip(self, source: bytes | bytearray, at: int) -> int:
        """Skips the remaining values of the current frame, as far as they have arrived."""
        while self._missing:
            run = _values.match(source, at)
            if run is not None:
                values = _value.findall(source, at, run.end())
                at += sum([len(value) for value in values[: self._missing]])
                self._missing -= min(self._missing, len(values))
                continue
            if source[at : at + 1] not in KINDS:
                raise NotRedis("the server does not speak the protocol of Redis")
            end = source.find(b"\r\n", at)
            if end < 0:
                break
            length, more = _size(source[at], bytes(source[at + 1 : end]))
            if end + 2 + length > len(source):
                break
            at = end + 2 + length
            self._missing += more - 1
        return at


def _size(kind: int, line: bytes) -> tuple[int, int]:
    """How many bytes and how many values follow the first line of a value."""
    try:
        if kind in b"$=!":
            return (int(line) + 2 if line != b"-1" else 0), 0
        if kind in b"*~>":
            return 0, max(int(line), 0)
        if kind in b"%|":
            # An attribute belongs to the value that follows it.
            return 0, 2 * int(line) + (kind == ord("|"))
        if kind in b"+-:_,#(":
            return 0, 0
    except ValueError:
        pass
    raise NotRedis("the server does not speak the protocol of Redis")


class Replies(Frames):
    """Splits what a server sends. Errors, push messages and arrays are never part of a run."""

    def _runs(self, source: bytes | bytearray, at: int) -> list[tuple[bytes, int]]:
        if at == 0 and isinstance(source, bytes):
            parts = _value.findall(source)
            if sum(map(len, parts)) == len(source):
                return [(source, len(parts))]
        ends = _value_ends(source, at, len(source))
        return [(bytes(source[at : ends[-1]]), len(ends))] if ends else []


class Commands(Frames):
    """Splits what a client sends. Commands that can affect the connection are never part of a
    run.
    """

    def _runs(self, source: bytes | bytearray, at: int) -> list[tuple[bytes, int]]:
        if at > 0:
            return []
        parts: list[bytes] = _command.findall(source)
        words = _value.findall(parts[-1]) if parts else []
        if sum(map(len, parts)) != len(source):
            ends = _command_ends(source)
            parts = [bytes(source[begin:end]) for begin, end in zip([0, *ends], ends)]
            words = list(texts(parts[-1])) if parts else []
        if parts and int(parts[-1][1 : parts[-1].index(b"\r")]) != len(words):
            # The rest of the last command is missing.
            parts.pop()
        run = b"".join(parts)
        if _special.search(run) is None:
            return [(run, len(parts))] if parts else []
        found: list[tuple[bytes, int]] = []
        ordinary: list[bytes] = []
        for part in [*parts, b""]:
            if part and not is_special(part):
                ordinary.append(part)
                continue
            if ordinary:
                found.append((b"".join(ordinary), len(ordinary)))
                ordinary = []
            if part:
                found.append((part, 1))
        return found
