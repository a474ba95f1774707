"""The processor time in one server. Redis with `--module`, or the binary of `--old`, gets the same commands in turn, and also syncs each write."""

import argparse
import math
import operator
import random
import statistics

from harness.client import encode
from harness.others import Redis
from harness.processes import Scope
from harness.quorate import Quorate
from harness.script import row
from harness.servers import Server
from harness.steps import require

from searching import data

PAIRS = 50
PROBES = 5
STATE_BYTES = 900
SHOPS = 100


def compare(name: str, servers: list[Server], commands: list[bytes], depth: int) -> None:
    parts = [commands[at * len(commands) // PAIRS : (at + 1) * len(commands) // PAIRS] for at in range(PAIRS)]
    rounds = [[data.microseconds(server, part, depth) for server in servers] for part in parts]
    ratio = [f"{statistics.median(ours / theirs for ours, theirs in rounds):.2f}"] if len(servers) > 1 else []
    row(name, *(f"{statistics.median(times):,.0f} µs" for times in zip(*rounds, strict=True)), *ratio)


def check_recall(server: Server, vectors: list[list[int]]) -> None:
    for probe in (data.vector() for _ in range(PROBES)):
        by_cosine = sorted((-sum(map(operator.mul, probe, it)) / math.hypot(*it), f"v:{at}") for at, it in enumerate(vectors))
        require(set(server.call(*data.nearest(probe))[1:]) == {key for _, key in by_cosine[: data.NEAREST]}, "KNN has missed a vector")
    print(f"{PROBES} queries have found exactly their {data.NEAREST} nearest vectors")


def compare_grouping(servers: list[Server], count: int) -> None:
    """Redis groups much faster if the fields are SORTABLE, because it then reads no keys."""
    create = "FT.CREATE sales PREFIX 1 s: SCHEMA shop TAG SORTABLE price NUMERIC SORTABLE"
    group = "FT.AGGREGATE sales * TIMEOUT 0 GROUPBY 1 @shop REDUCE COUNT 0 REDUCE AVG 1 @price"
    for server in servers:
        server.send_all([encode("FLUSHALL"), encode(*create.split())])
        server.send_all(encode("HSET", f"s:{at}", "shop", f"t{at % SHOPS}", "price", at % 997) for at in range(count))
        require(sum(int(it[3]) for it in server.call(*group.split())[1:]) == count, "an aggregation has missed documents")
    compare(f"GROUPBY of {count:,} hashes into {SHOPS} groups", servers, [encode(*group.split())] * 200, 1)


def run(options: argparse.Namespace) -> None:
    count, vectors = options.documents // 25, [data.vector() for _ in range(options.vectors)]
    with Scope() as scope:
        servers: list[Server] = [Quorate(scope, size=1).start().leader()]
        if options.module:
            servers.append(Redis(scope, "appendonly yes", "appendfsync always", *(f"loadmodule {it}" for it in options.module)).start().leader())
        elif options.old:
            servers.append(Quorate(scope, name="old", program=options.old, size=1).start().leader())
        for server in servers:
            server.send_all([encode(*data.CREATE), encode(*data.CREATE_VECTORS)])
        row("command", "Quorate", *(["Redis" if options.module else "older Quorate", "ratio"] if len(servers) > 1 else []))
        compare("JSON.SET of 1 KB with five indexed fields", servers, list(data.documents(range(count), STATE_BYTES)), 100)
        compare(f"{data.OF_THREAD} of {count:,} documents by a tag, sorted", servers, data.queries(5_000, count), 10)
        compare("HSET of two tags and a vector", servers, list(data.hashes(vectors)), 100)
        for field in ("user", "batch"):
            conditions = (f"@{field}:{{t{it // data.OF_TAG}}}" for it in random.choices(range(len(vectors)), k=5_000))
            compare(f"KNN among the {data.OF_TAG} vectors of a {field}", servers, [encode(*data.nearest(data.vector(), it)) for it in conditions], 10)
        compare(f"KNN among {len(vectors):,} vectors", servers, [encode(*data.nearest(data.vector())) for _ in range(200)], 1)
        check_recall(servers[0], vectors)
        compare_grouping(servers if options.module else servers[:1], options.documents // 10)
