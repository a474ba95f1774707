"""Kinds of data. Keys have 13 bytes, and so do most members.

Numbers have a fixed width, so one template makes all commands of a kind. Encoding each command would take longer than the servers need.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

MILLION = 1_000_000
# A large collection has at most this many elements, so that none exceeds the limit of one key.
LARGE = 2 * MILLION
# Random changes add the element with a number that is this much higher. It belongs to the same collection.
FAR = 500 * MILLION
# Elements of a large collection in one command.
PART = 50

KEY = b"key:%09d"
MEMBER = b"usr:%09d"
COLLECTION = b"large:%03d"
UUID = b"%08x-0000-4000-8000-%012x"

# Encoded commands for the elements with these numbers.
Commands = Callable[[range], Iterable[bytes]]
Numbers = Callable[[int], tuple[int, ...]]


@dataclass(frozen=True)
class Kind:
    """Elements have numbers. A measurement goes from `count` of them to twice as many."""

    name: str
    count: int
    add: Commands
    # Removes as many elements as the range has: these, or the oldest.
    remove: Commands


def encode(*words: bytes) -> bytes:
    """A command as clients send it. Words can have places for numbers of a fixed width."""
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word % ((0,) * word.count(b"%"))), word) for word in words)


def score(number: int) -> int:
    """Points in no order."""
    return number * 7_919 % 1_000_003


def parts(numbers: range) -> Iterator[range]:
    """Ranges of at most `PART` numbers."""
    return (numbers[at : at + PART] for at in range(0, len(numbers), PART))


def delete(numbers: range) -> Iterator[bytes]:
    """Removes keys."""
    head = b"*%d\r\n$3\r\ndel\r\n"
    key = encode(KEY).removeprefix(b"*1\r\n")
    return ((head + key * len(part)) % (1 + len(part), *part) for part in parts(numbers))


def keys(name: str, count: int, command: bytes, *words: bytes) -> Kind:
    """Each element is a key, and all have the same value."""
    template = encode(command, KEY, *words)
    return Kind(name, count, lambda numbers: map(template.__mod__, numbers), delete)


def strings(size: int, count: int, *options: bytes) -> Kind:
    """Strings of this many bytes."""
    return keys(f"string of {size:,} bytes" + (", with a lifetime" if options else ""), count, b"set", b"v" * size, *options)


def small(name: str, count: int, command: bytes, items: Iterable[list[bytes]]) -> Kind:
    """Collections that all have the same content."""
    return keys(name, count, command, *(word for item in items for word in item))


def each(command: bytes, item: list[bytes], numbers_of: Numbers) -> Commands:
    """Commands with `PART` items of a large collection. The elements must be a multiple of that."""
    template = encode(command, COLLECTION, *item * PART)
    return lambda numbers: (template % (collection(part.start), *(it for at in part for it in numbers_of(at))) for part in parts(numbers))


def collection(number: int) -> int:
    """The large collection to which an element belongs."""
    return number % FAR // LARGE


def alone(number: int) -> tuple[int]:
    """The place in a `MEMBER`."""
    return (number,)


def uuid(number: int) -> tuple[int, int]:
    """The places in a `UUID`."""
    return number * 2_654_435_761 % 2**32, number


def sorted_set(name: str, member: bytes, numbers_of: Numbers) -> Kind:
    """Members with scores in no order."""
    add = each(b"zadd", [b"%07d", member], lambda number: (score(number), *numbers_of(number)))
    return Kind(name, MILLION, add, each(b"zrem", [member], numbers_of))


def queue() -> Kind:
    """Items leave at the other end."""
    pop = encode(b"rpop", COLLECTION, b"%d" % PART)
    add = each(b"lpush", [MEMBER[1:]], alone)
    return Kind("item of a large list", 2 * MILLION, add, lambda numbers: (pop % collection(part.start) for part in parts(numbers)))


def stream() -> Kind:
    """Entries with one field."""
    add, trim = encode(b"xadd", COLLECTION, b"*", b"value", b"%07d"), encode(b"xtrim", COLLECTION, b"maxlen", b"%07d")

    def adding(numbers: range) -> Iterator[bytes]:
        return (add % (collection(number), number % MILLION) for number in numbers)

    return Kind("entry of a large stream", MILLION, adding, lambda numbers: [trim % (collection(numbers.start), LARGE - len(numbers))])


def shop(number: int) -> list[bytes]:
    """Of each twenty keys: sessions, cached pages, counters, profiles, carts, tags and queues, in 97 sizes."""
    size = number * 2_654_435_761 % 97
    match number % 20:
        case 0 | 1 | 2 | 3 | 4 | 5:
            return [b"set", KEY, b"s" * (40 + 2 * size), b"ex", b"%d" % (80_000 + size)]
        case 6:
            return [b"set", KEY, b"p" * (300 + 30 * size), b"ex", b"80000"]
        case 7 | 8 | 9 | 10 | 11 | 12:
            return [b"incrby", KEY, b"%d" % (size * size * size)]
        case 13 | 14 | 15 | 16:
            return [b"hset", KEY, *(word for at in range(3 + size % 12) for word in (b"field%d" % at, b"t" * (4 + (size + at) % 20)))]
        case 17:
            return [b"zadd", KEY, *(word for at in range(1 + size % 30) for word in (b"%d" % score(at), MEMBER % at))]
        case 18:
            return [b"sadd", KEY, *(b"tag:%d" % (size + at) for at in range(1 + size % 15))]
        case _:
            return [b"rpush", KEY, *(b"job:%020d" % at for at in range(1 + size % 25))]


def mix() -> Kind:
    """The keys of a shop."""
    templates = [encode(*shop(number)) for number in range(20 * 97)]
    return Kind("key of a mix", 300_000, lambda numbers: (templates[number % len(templates)] % number for number in numbers), delete)


def fields(count: int, size: int) -> Iterator[list[bytes]]:
    """Fields with values of this many bytes."""
    return ([b"field%03d" % at, b"v" * size] for at in range(count))


KINDS = [
    keys("counter", MILLION, b"incrby", b"1234567"),
    strings(16, MILLION),
    strings(16, MILLION, b"ex", b"80000"),
    strings(100, MILLION),
    strings(1_000, 100_000),
    strings(100_000, 1_000),
    small("hash with 10 short fields", 250_000, b"hset", fields(10, 8)),
    small("set with 10 short members", 250_000, b"sadd", ([MEMBER[1:] % at] for at in range(10))),
    small("sorted set with 10 short members", 250_000, b"zadd", ([b"%d" % score(at), MEMBER[1:] % at] for at in range(10))),
    small("list with 10 short items", 250_000, b"rpush", ([MEMBER[3:] % at] for at in range(10))),
    small("hash with 20 fields of 20 bytes", 100_000, b"hset", fields(20, 20)),
    small("hash with 200 fields", 10_000, b"hset", fields(200, 10)),
    Kind("field of a large hash", MILLION, each(b"hset", [MEMBER, b"v" * 13], alone), each(b"hdel", [MEMBER], alone)),
    Kind("member of a large set", MILLION, each(b"sadd", [MEMBER], alone), each(b"srem", [MEMBER], alone)),
    sorted_set("member of a large sorted set", MEMBER, alone),
    sorted_set("the same, if it is a UUID", UUID, uuid),
    queue(),
    stream(),
    mix(),
]
