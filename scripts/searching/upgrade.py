"""The indexes of an older binary: its snapshots and logs must give the same digests and hits, and then survive the new format level."""

import argparse
import json
import random
from typing import Any

from harness.client import Refused, encode
from harness.processes import Scope
from harness.quorate import Quorate
from harness.script import BINARY
from harness.servers import Server
from harness.steps import require, say, wait_until

DEFINITIONS = {
    "hashes": "SCHEMA g TAG n NUMERIC t TEXT",
    "vectors": "ON JSON SCHEMA $.v AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
    "dotless": "ON JSON SCHEMA $g AS g TAG",
}
KEYS = 5_000


def change() -> list[str]:
    key = random.randrange(KEYS)
    other = random.randrange(KEYS)
    document = json.dumps({"g": "red", "v": [other % 100, 0.5 * (key % 3)]}, separators=(",", ":"))
    tags = ",".join(f"Ä{at}" for at in range(12_000 if other == 0 else other % 5 + 1))
    return random.choice(
        [
            [f"HSET h{key} g {tags} n {other} t word{other}"],
            ["MULTI", f"EXPIRE h{key} 9000", f"HSET h{key} n 1", f"HSET h{other} unindexed 1", "EXEC"],
            [f"HSET h{key} n wrong", f"HPEXPIRE h{key} {other % 50 + 1} FIELDS 1 n"],
            [f"PEXPIRE h{key} {random.choice([20, 9_000_000])}"],
            [f"RENAME h{key} h{other}"],
            [f"JSON.SET j{key} $ {document}"],
        ]
    )


def write(server: Server) -> None:
    """Changes keys while one index is built again. The progress of a build depends on all charges."""
    with server.connect() as client:
        client.pipeline([encode("FT.DROPINDEX", "hashes"), *(encode("FT.CREATE", name, *it.split()) for name, it in DEFINITIONS.items())])
        for _ in range(100):
            client.pipeline([encode(*line.split()) for _ in range(200) for line in change()])


def hits(server: Server, index: str, query: str = "*") -> Any:
    return server.call("FT.SEARCH", index, query, "NOCONTENT", "LIMIT", 0, KEYS)


def compare(cluster: Quorate, when: str) -> None:
    cluster.await_equal()
    wait_until("equal hits", lambda: len({str([hits(server, name) for name in DEFINITIONS]) for server in cluster.servers}) == 1)
    say(f"{when}: equal digests, and {hits(cluster.leader(), 'hashes')[0]} hits in the same order")


def restart_from_snapshot_and_log(cluster: Quorate, server: Server) -> None:
    before = server.number("quorate_snapshot_index")
    server.call("BGSAVE")
    wait_until("a snapshot", lambda: server.number("quorate_snapshot_index") > before)
    write(cluster.leader())
    server.stop()
    server.command[0] = BINARY
    server.start().await_reply()


def run(options: argparse.Namespace) -> None:
    with Scope() as scope:
        cluster = Quorate(scope, program=options.old).start()
        write(cluster.leader())
        for server in cluster.servers:
            restart_from_snapshot_and_log(cluster, server)
            write(server)
            compare(cluster, f"server {server.node_id} is new")
        leader = cluster.leader()
        before = hits(leader, "hashes")
        with leader.connect() as client:
            [reply] = client.pipeline([encode("FT.AGGREGATE", "hashes", "*", "LIMIT", 0, 0)])
        require(reply == before[:1] or (isinstance(reply, Refused) and "upgrade" in str(reply)), f"an aggregation has returned {reply!r}")
        cluster.program = BINARY
        cluster.tool("upgrade", "finish")
        wait_until("fractions are refused", lambda: all(int(key[1:]) % 3 != 1 for key in hits(leader, "vectors")[1:]))
        require(hits(leader, "hashes") == before, "the new format level has changed the hits")
        require(hits(leader, "dotless", "@g:{red}") == hits(leader, "dotless"), "the path without a dot misses documents")
        restart_from_snapshot_and_log(cluster, cluster.servers[0])
        compare(cluster, "after the upgrade")
