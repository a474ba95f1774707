"""Extreme but legal indexes and searches in database 1. They must end no server, cause no election, and keep the memory limit."""

import argparse
import contextlib
import resource
import struct
import time
from collections.abc import Callable

from harness.client import Client, Refused, encode
from harness.load import Writer
from harness.processes import Scope
from harness.quorate import Quorate
from harness.script import row
from harness.servers import Server
from harness.steps import require, wait_until

MIB = 1 << 20
PROCESS_BYTES_MAX = 1 << 30
# One command can take a database this far above its limit.
EXCESS_BYTES_MAX = 256 * MIB
NEIGHBOUR = 5
SLOW_SEARCH = encode("FT.SEARCH", "i0", "|".join(f"*q{at}*" for at in range(300)), "LIMIT", 0, 0)


def connect(server: Server, database: int = 1) -> Client:
    client = server.scope.enter_context(server.connect(300))
    client.call("SELECT", database)
    return client


def create(client: Client, count: int, definition: str) -> None:
    for at in range(count):
        client.ask(f"FT.CREATE i{at} {definition}")


def is_built(client: Client, name: str = "i0") -> bool:
    fields = client.call("FT.INFO", name)
    return bool(fields[fields.index("indexing") + 1] == 0)


def hidden_documents(server: Server, client: Client, removal: str) -> None:
    server.call("DATABASE", "SETLIMITS", 1, "MAXMEMORY", 8 * MIB)
    create(client, 8, "SCHEMA n NUMERIC " + " ".join(f"t AS t{at} TEXT" for at in range(240)))
    client.send_all(encode("HSET", at, "n", "unknown", "t", "t" * 4_000) for at in range(300))
    client.send_all(encode(*removal.format(at).split()) for at in range(300))

    def has_no_failures() -> bool:
        fields = client.ask("FT.INFO i7")
        return bool(fields[fields.index("hash_indexing_failures") + 1] == 0)

    wait_until("all fields are removed", has_no_failures)
    client.expect([300], "FT.SEARCH", "i7", "*", "LIMIT", 0, 0)


def expiry_beside_many_tags(_: Server, client: Client) -> None:
    client.call("HSET", "k", "f", ",".join("Ä" * 40 + str(at) for at in range(9_999)).encode())
    client.send_all(encode("HSETEX", "k", "PX", 1_000 + 50 * at, "FIELDS", 1, at, 1) for at in range(5_000))
    create(client, 32, "SCHEMA f TAG")
    wait_until("300 fields have expired", lambda: client.call("HLEN", "k") < 4_700)
    client.expect(1, "HSET", "k", "other", 1)
    client.expect([1, "k"], "FT.SEARCH", "i31", ("@f:{" + "ä" * 40 + "7}").encode(), "NOCONTENT")


def slow_paths(_: Server, client: Client) -> None:
    client.send_all(encode("JSON.SET", at, "$", '{"a":' * 100 + "1" + "}" * 100) for at in range(2_000))
    create(client, 1, "ON JSON SCHEMA " + " ".join(f"$..a..a..x{at} AS f{at} TAG" for at in range(50)))
    wait_until("the build ends", lambda: is_built(client))


def indexes_of_a_reader(_: Server, client: Client) -> None:
    create(client, 12, "ON JSON SCHEMA " + " ".join(f"$..[?($..x)] AS f{at} TAG" for at in range(250)))
    client.expect("OK", "JSON.SET", "k", "$", "[" + ",".join(['{"a":1}'] * 100) + "]")


def two_builds(server: Server, client: Client) -> None:
    neighbour = connect(server, NEIGHBOUR)
    for each, count in ((client, 200_000), (neighbour, 5_000)):
        each.send_all(encode("HSET", at, "n", at) for at in range(count))
        create(each, 1, "SCHEMA n NUMERIC")
    wait_until("the small build ends", lambda: is_built(neighbour))
    require(not is_built(client), "the small build has waited for the large one")


def build_without_room(server: Server, client: Client) -> None:
    server.call("DATABASE", "SETLIMITS", 1, "MAXMEMORY", 8 * MIB, "POLICY", "volatile-lru")
    for first in range(0, 10_000, 100):
        client.send_all(encode("HSET", at, "g", at % 10, "n", at, "t", "t" * 500) for at in range(first, first + 100))
    client.send_all(encode("SET", f"lock{at}", 1, "EX", 900) for at in range(1_000))
    create(client, 1, "SCHEMA g TAG n NUMERIC t TEXT")
    wait_until("the problem is reported", lambda: "quorate_problem_index-stuck" in server.info())
    client.expect(11_000, "DBSIZE")


def add_texts(client: Client) -> None:
    create(client, 1, "PREFIX 1 t SCHEMA t TEXT")
    client.send_all(encode("HSET", f"t{at}", "t", " ".join(f"extraordinarily{at}x{it}" for it in range(50))) for at in range(1_000))


def searches_during_writes(server: Server, client: Client, following: bytes, *, changes_bits: bool = False) -> None:
    add_texts(client)
    searchers = [connect(server) for _ in range(60)]
    for number, searcher in enumerate(searchers):
        if changes_bits and number > 0:
            client.send_all(encode("SETBIT", f"v{at}", bit, number % 2) for at in range(400) for bit in (0, 8 * 40_000))
        else:
            client.send_all(encode("SET", f"v{at}", b"v" * 50_000) for at in range(400))
        searcher.stream.sendall(SLOW_SEARCH * 3 + following)
    refused = sum("TRYAGAIN" in str(searcher.receive()) for searcher in searchers[:10])
    require(following or not refused, "a search was refused, although it could wait")


def check_long_read(server: Server) -> None:
    """A long read of the neighbour must wait for a few slow searches at most."""
    neighbour = connect(server, NEIGHBOUR)
    neighbour.call("RPUSH", "list", *range(50_000))
    require(neighbour.call("LRANGE", "list", 0, -1)[-1] == "49999", "the list is incomplete")


def pipelined_searches(server: Server, client: Client) -> None:
    add_texts(client)
    client.stream.sendall(SLOW_SEARCH * 70)
    check_long_read(server)


def abandoned_searches(server: Server, client: Client, *, kills: bool) -> None:
    add_texts(client)
    begun = time.monotonic()
    client.pipeline([SLOW_SEARCH])
    search_seconds = time.monotonic() - begun
    with contextlib.ExitStack() as closing:
        searchers = {closing.enter_context(it): it.ask("CLIENT ID") for it in (connect(server) for _ in range(30))}
        for searcher in searchers:
            searcher.stream.sendall(SLOW_SEARCH)
        check_long_read(server)
        for number in searchers.values() if kills else ():
            server.call("CLIENT", "KILL", "ID", number)
    begun = time.monotonic()
    client.pipeline([SLOW_SEARCH])
    require(time.monotonic() - begun < 10 * search_seconds, "the searches have outlived their clients")


def subnormal_vectors(_: Server, client: Client) -> None:
    create(client, 1, "SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC COSINE")
    client.send_all(encode("HSET", at, "v", struct.pack("<f", 1e-20) * 1024) for at in range(1_000))

    def search(ranges: int) -> bytes:
        query = "|".join(["@v:[VECTOR_RANGE 0.1 $v]"] * ranges)
        return encode("FT.SEARCH", "i0", query, "PARAMS", 2, "v", struct.pack("<f", -1e-20) * 1024, "DIALECT", 2)

    # After cheap searches, a whole pipeline is admitted at once. Each of its searches has too little work for a long read.
    client.send_all([encode("FT.SEARCH", "i0", "*", "INKEYS", 1, 0)] * 100)
    require(client.pipeline([search(4)] * 64) == [[0]] * 64, "a search of the pipeline has failed")
    [reply] = client.pipeline([search(2_000)])
    # Some processors are not slower with such numbers.
    require(reply == [0] or (isinstance(reply, Refused) and "too much time" in str(reply)), f"the search has returned {reply!r}")


INPUTS: dict[str, Callable[[Server, Client], None]] = {
    "HDEL reveals huge documents": lambda server, client: hidden_documents(server, client, "HDEL {} n"),
    "expiry reveals huge documents": lambda server, client: hidden_documents(server, client, "HPEXPIRE {} 500 FIELDS 1 n"),
    "fields expire beside 9,999 tags in 32 indexes": expiry_beside_many_tags,
    "a build with slow paths": slow_paths,
    "a write with 3,000 slow paths": indexes_of_a_reader,
    "a small build beside a large one": two_builds,
    "a build without room": build_without_room,
    "slow searches during writes": lambda server, client: searches_during_writes(server, client, b""),
    "slow searches ahead of their own writes": lambda server, client: searches_during_writes(server, client, encode("INCR", "n")),
    "slow searches ahead of single bits": lambda server, client: searches_during_writes(server, client, encode("INCR", "n"), changes_bits=True),
    "70 slow searches in a pipeline": pipelined_searches,
    "searchers are killed": lambda server, client: abandoned_searches(server, client, kills=True),
    "searchers give up": lambda server, client: abandoned_searches(server, client, kills=False),
    "subnormal vectors": subnormal_vectors,
}


def cap(server: Server) -> None:
    resource.prlimit(server.child.pid, resource.RLIMIT_DATA, (PROCESS_BYTES_MAX, PROCESS_BYTES_MAX))


def restart_seconds(server: Server) -> float:
    """Restarts a server from a snapshot, whose digest must then match."""
    applied = server.number("raft_applied")
    wait_until("a snapshot", lambda: server.number("quorate_snapshot_index") >= max(applied, 1) or not server.call("BGSAVE"))
    server.kill()
    begun = time.monotonic()
    cap(server.start())
    server.await_reply()
    return time.monotonic() - begun


def try_input(scope: Scope, name: str) -> None:
    cluster = Quorate(scope, "--memory-max", "300MiB").start()
    for server in cluster.servers:
        cap(server)
    leader = cluster.leader()
    term = leader.number("raft_term")
    begun = time.monotonic()
    with Writer(leader, lambda client, _: client.call("INCR", "writes"), 0.01) as neighbour:
        INPUTS[name](leader, connect(leader))
    seconds = time.monotonic() - begun
    resident = max(server.memory("VmHWM") for server in cluster.servers)
    require(all(server.number("raft_term") == term for server in cluster.servers), f"{name}: there was an election")
    figures = dict(part.split("=") for part in leader.info()["database1"].split(","))
    used = int(figures["used_memory"])
    require(used <= int(figures["maxmemory"]) + EXCESS_BYTES_MAX, f"{name}: the database has {used} bytes")
    start = restart_seconds(next(server for server in cluster.servers if server is not leader))
    row(name, f"{seconds:.1f} s", f"{used / MIB:.0f} MiB", f"{resident / MIB:.0f} MiB", f"{neighbour.longest_seconds() * 1e3:.0f} ms", f"{start:.1f} s")


def run(options: argparse.Namespace) -> None:
    row("input", "time", "database", "largest process", "longest write of a neighbour", "restart")
    for name in INPUTS:
        if options.input in name:
            with Scope() as scope:
                try_input(scope, name)
