"""Kinds of data. Keys have 13 bytes, and so do most members."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

MILLION = 1_000_000
# A large collection has at most this many elements, so that none exceeds the limit of one key.
LARGE = 2 * MILLION
# Elements of a large collection in one command.
PART = 50

Command = list[bytes]


@dataclass(frozen=True)
class Kind:
    """Elements have numbers. A measurement goes from `count` of them to twice as many."""

    name: str
    count: int
    add: Callable[[range], Iterable[Command]]
    # Removes as many elements as the range has: these, or the oldest.
    remove: Callable[[range], Iterable[Command]]


def key(number: int) -> bytes:
    """The name of a key."""
    return b"key:%09d" % number


def member(number: int) -> bytes:
    """The name of a field or member."""
    return b"user:%08d" % number


def score(number: int) -> bytes:
    """Points in no order."""
    return b"%d" % (number * 7_919 % 1_000_003)


def parts(numbers: range) -> Iterator[range]:
    """Ranges of at most `PART` numbers."""
    return (numbers[at : at + PART] for at in range(0, len(numbers), PART))


def keys(name: str, count: int, command: Callable[[int], Command]) -> Kind:
    """Each element is a key."""
    return Kind(name, count, lambda numbers: map(command, numbers), lambda numbers: ([b"del", *map(key, part)] for part in parts(numbers)))


def strings(size: int, count: int, *options: bytes) -> Kind:
    """Strings of this many bytes."""
    value = b"v" * size
    name = f"string of {size:,} bytes" + (", with a lifetime" if options else "")
    return keys(name, count, lambda number: [b"set", key(number), value, *options])


def small(name: str, count: int, command: bytes, items: Iterable[Command]) -> Kind:
    """Collections that all have the same content."""
    words = [word for item in items for word in item]
    return keys(name, count, lambda number: [command, key(number), *words])


def large(name: str, add: bytes, item: Callable[[int], Command], remove: Callable[[range], Command]) -> Kind:
    """Elements of one collection."""

    def adding(numbers: range) -> Iterator[Command]:
        for part in parts(numbers):
            yield [add, collection(part), *(word for number in part for word in item(number))]

    def removing(numbers: range) -> Iterator[Command]:
        for part in parts(numbers):
            command, *words = remove(part)
            yield [command, collection(part), *words]

    return Kind(name, MILLION, adding, removing)


def collection(part: range) -> bytes:
    """The large collection to which these elements belong. Those that random changes add are far away from the first ones."""
    return b"large:%d" % (part.start % (50 * MILLION) // LARGE)


def stream() -> Kind:
    """Entries with one field."""

    def adding(numbers: range) -> Iterator[Command]:
        return ([b"xadd", collection(range(number, 0)), b"*", b"value", b"%07d" % (number % MILLION)] for number in numbers)

    def removing(_: range) -> Iterator[Command]:
        yield [b"xtrim", b"large:0", b"maxlen", b"%d" % LARGE]

    return Kind("entry of a large stream", MILLION, adding, removing)


def shop(number: int) -> Command:
    """Of each twenty keys: sessions, cached pages, counters, profiles, carts, tags and queues, in different sizes."""
    name, size = key(number), number * 2_654_435_761 % 97
    match number % 20:
        case 0 | 1 | 2 | 3 | 4 | 5:
            return [b"set", name, b"s" * (40 + 2 * size), b"ex", b"%d" % (80_000 + size)]
        case 6:
            return [b"set", name, b"p" * (300 + 30 * size), b"ex", b"80000"]
        case 7 | 8 | 9 | 10 | 11 | 12:
            return [b"incrby", name, b"%d" % (size * size * size)]
        case 13 | 14 | 15 | 16:
            return [b"hset", name, *(word for at in range(3 + size % 12) for word in (b"field%d" % at, b"t" * (4 + (size + at) % 20)))]
        case 17:
            return [b"zadd", name, *(word for at in range(1 + size % 30) for word in (score(at), member(at)))]
        case 18:
            return [b"sadd", name, *(b"tag:%d" % (size + at) for at in range(1 + size % 15))]
        case _:
            return [b"rpush", name, *(b"job:%020d" % at for at in range(1 + size % 25))]


def fields(count: int, size: int) -> Iterator[Command]:
    """Fields with values of this many bytes."""
    return ([b"field%03d" % at, b"v" * size] for at in range(count))


def by_name(command: bytes, name: Callable[[int], bytes] = member) -> Callable[[range], Command]:
    """Removes members by their names."""
    return lambda part: [command, *map(name, part)]


def uuid(number: int) -> bytes:
    """A long name."""
    return b"%08x-0000-4000-8000-%012x" % (number * 2_654_435_761 % 2**32, number)


KINDS = [
    keys("counter", MILLION, lambda number: [b"incrby", key(number), b"%d" % (MILLION + number % MILLION)]),
    strings(16, MILLION),
    strings(16, MILLION, b"ex", b"80000"),
    strings(100, MILLION),
    strings(1_000, 50_000),
    strings(100_000, 1_000),
    small("hash with 10 short fields", 125_000, b"hset", fields(10, 8)),
    small("set with 10 short members", 125_000, b"sadd", ([member(at)[1:]] for at in range(10))),
    small("sorted set with 10 short members", 125_000, b"zadd", ([score(at), member(at)[1:]] for at in range(10))),
    small("list with 10 short items", 125_000, b"rpush", ([member(at)[3:]] for at in range(10))),
    small("hash with 20 fields of 20 bytes", 60_000, b"hset", fields(20, 20)),
    small("hash with 200 fields", 10_000, b"hset", fields(200, 10)),
    large("field of a large hash", b"hset", lambda number: [member(number), b"v" * 13], by_name(b"hdel")),
    large("member of a large set", b"sadd", lambda number: [member(number)], by_name(b"srem")),
    large("member of a large sorted set", b"zadd", lambda number: [score(number), member(number)], by_name(b"zrem")),
    large("the same, if it is a UUID", b"zadd", lambda number: [score(number), uuid(number)], by_name(b"zrem", uuid)),
    large("item of a large list", b"lpush", lambda number: [member(number)[1:]], lambda part: [b"rpop", b"%d" % len(part)]),
    stream(),
    keys("key of a mix", 300_000, shop),
]
