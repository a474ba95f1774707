"""The documents, vectors and queries of the measurements."""

import math
import random
import struct
from collections.abc import Iterable, Iterator

from harness.client import encode
from harness.processes import processor_seconds
from harness.servers import Server

OF_THREAD = 20
OF_TAG = 100
DIMENSIONS = 384
NEAREST = 10
TAGS = " ".join(f"$.{name} AS {name} TAG" for name in ("thread", "id", "parent", "source"))
CREATE = f"FT.CREATE documents ON JSON PREFIX 1 d: SCHEMA {TAGS} $.step AS step NUMERIC".split()
CREATE_VECTORS = f"FT.CREATE vectors PREFIX 1 v: SCHEMA user TAG batch TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE".split()


def documents(numbers: range, state_bytes: int) -> Iterator[bytes]:
    """Commands that set documents like the checkpoints of an agent."""
    for number in numbers:
        fields = f'"thread":"t{number // OF_THREAD}","id":"{number + 1:026}","parent":"{number:026}","source":"loop","step":{number % OF_THREAD}'
        yield encode("JSON.SET", f"d:{number}", "$", f'{{{fields},"state":"{"s" * state_bytes}"}}')


def queries(count: int, documents: int) -> list[bytes]:
    """Each query returns the documents of one thread, sorted."""
    threads = random.choices(range(documents // OF_THREAD), k=count)
    return [encode("FT.SEARCH", "documents", f"@thread:{{t{it}}}", "SORTBY", "id", "DESC", "LIMIT", 0, OF_THREAD, "DIALECT", 2) for it in threads]


def vector() -> list[int]:
    return [byte - 128 for byte in random.randbytes(DIMENSIONS)]


def packed(elements: list[int]) -> bytes:
    return struct.pack(f"<{DIMENSIONS}f", *elements)


def hashes(vectors: list[list[int]]) -> Iterator[bytes]:
    """Commands that set a hash for each vector. Users write in turn, and a batch is written at once: Redis's speed depends on that order."""
    users = math.ceil(len(vectors) / OF_TAG)
    return (encode("HSET", f"v:{at}", "user", f"t{at % users}", "batch", f"t{at // OF_TAG}", "v", packed(it)) for at, it in enumerate(vectors))


def nearest(elements: list[int], condition: str = "*") -> list[object]:
    query = f"{condition}=>[KNN {NEAREST} @v $v AS d]"
    return ["FT.SEARCH", "vectors", query, "PARAMS", 2, "v", packed(elements), "SORTBY", "d", "NOCONTENT", "DIALECT", 2]


def microseconds(server: Server, commands: Iterable[bytes], depth: int) -> float:
    """The server's processor time for one of these commands, which are sent in pipelines of this depth."""
    commands = list(commands)
    with server.connect() as client:
        before = processor_seconds([server])
        for first in range(0, len(commands), depth):
            client.send_all(commands[first : first + depth])
        return (processor_seconds([server]) - before) / len(commands) * 1e6
