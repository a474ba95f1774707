"""The largest commands that people send every day: how long each takes, and how long another client has to wait meanwhile."""

import time
from collections.abc import Callable, Iterable, Iterator

from harness.client import encode
from harness.load import Writer
from harness.servers import Server

MANY = 100_000
MILLION = 1_000_000
# Items in one command that prepares data.
PART = 10_000


def members(first: int, end: int) -> list[bytes]:
    """Different names."""
    return [b"member:%d" % number for number in range(first, end)]


def pairs(first: int, end: int) -> list[bytes]:
    """Names with values, or scores with names."""
    return [word for number in range(first, end) for word in (b"%d" % (number * 7 % 1_000_003), b"member:%d" % number)]


def add(name: bytes, key: bytes, items: Callable[[int, int], list[bytes]], first: int, end: int) -> Iterator[list[bytes]]:
    """Commands that fill a collection."""
    return ([name, key, *items(part, min(part + PART, end))] for part in range(first, end, PART))


def sets() -> Iterator[list[bytes]]:
    """Two sets with half of their members in common."""
    yield from add(b"sadd", b"a", members, 0, MANY)
    yield from add(b"sadd", b"b", members, MANY // 2, MANY + MANY // 2)


def keys(count: int) -> Iterator[list[bytes]]:
    """Keys with short values."""
    return ([b"mset", *pairs(part, part + PART)] for part in range(0, count, PART))


# Name, what comes before, and the command.
CASES: dict[str, tuple[Callable[[], Iterable[list[bytes]]], Callable[[], list[bytes]]]] = {
    "SUNIONSTORE of two sets with 100,000": (sets, lambda: [b"sunionstore", b"d", b"a", b"b"]),
    "SINTER of two sets with 100,000": (sets, lambda: [b"sinter", b"a", b"b"]),
    "ZREMRANGEBYRANK of 199,000 of 200,000": (
        lambda: add(b"zadd", b"k", pairs, 0, 2 * MANY),
        lambda: [b"zremrangebyrank", b"k", b"0", b"-1001"],
    ),
    "HSET with 100,000 fields": (list, lambda: [b"hset", b"k", *pairs(0, MANY)]),
    "ZADD with 100,000 members": (list, lambda: [b"zadd", b"k", *pairs(0, MANY)]),
    "SADD with 200,000 members": (list, lambda: [b"sadd", b"k", *members(0, 2 * MANY)]),
    "RPUSH with 200,000 elements": (list, lambda: [b"rpush", b"k", *members(0, 2 * MANY)]),
    "DEL of 200,000 keys": (lambda: keys(2 * MANY), lambda: [b"del", *pairs(0, 2 * MANY)[::2]]),
    "a script with 100,000 SETs": (
        list,
        lambda: [b"eval", b"for i = 1, 100000 do redis.call('set', 'key:' .. i, i) end", b"0"],
    ),
    "LREM in a list of a million": (
        lambda: add(b"rpush", b"k", members, 0, MILLION),
        lambda: [b"lrem", b"k", b"0", b"member:600000"],
    ),
    "SORT ALPHA LIMIT 0 10 of a million": (
        lambda: add(b"rpush", b"k", members, 0, MILLION),
        lambda: [b"sort", b"k", b"alpha", b"limit", b"0", b"10"],
    ),
    "SMEMBERS of a million": (lambda: add(b"sadd", b"k", members, 0, MILLION), lambda: [b"smembers", b"k"]),
}


def measure(server: Server, name: str) -> tuple[float, float]:
    """The seconds of a command, and the longest wait of another client."""
    prepare, command = CASES[name]
    with server.connect() as client:
        client.call("FLUSHALL")
        client.send_all(encode(*words) for words in prepare())
        words = command()
        with Writer(server, lambda other, _: other.call("SET", "other", "x")) as writer:
            time.sleep(0.2)
            begun = time.monotonic()
            client.send_all([encode(*words)])
            seconds = time.monotonic() - begun
    return seconds, writer.longest_seconds(since=begun)
