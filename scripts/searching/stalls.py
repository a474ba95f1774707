"""How much the build of an index, and KNN queries, delay the writes in a cluster of three servers."""

import argparse
import contextlib
import statistics
import time
from collections.abc import Iterator

from harness.client import encode
from harness.load import Writer
from harness.processes import Scope
from harness.quorate import Quorate
from harness.script import row
from harness.servers import Server
from harness.steps import require, wait_until

from searching import data

STATE_BYTES = 100
WRITES = 2_000
SEARCHERS = 8


@contextlib.contextmanager
def writing(leader: Server, name: str) -> Iterator[Writer]:
    term = leader.number("raft_term")
    with Writer(leader, lambda client, _: client.call("INCR", "probe"), 0.005) as writer:
        yield writer
    times = [1_000 * (end - begun) for begun, end in writer.periods]
    row(f"writes {name}", f"99th percentile {statistics.quantiles(times, n=100)[-1]:.1f} ms", f"longest {max(times):.0f} ms")
    require(leader.number("raft_term") == term, "there was an election")


def rest(cluster: Quorate) -> None:
    """Measures writes alone. Meanwhile, the allocator returns its free memory."""
    wait_until("the snapshots end", lambda: not any(it.number("quorate_snapshot_taking") for it in cluster.servers))
    with writing(cluster.leader(), "alone") as writer:
        writer.await_writes(WRITES)


def info(server: Server, name: str) -> int:
    reply = server.call("FT.INFO", "documents")
    return int(reply[reply.index(name) + 1])


def restart_seconds(cluster: Quorate) -> float:
    server = next(it for it in cluster.servers if it is not cluster.leader())
    applied = server.number("raft_applied")
    server.call("BGSAVE")
    wait_until("the snapshot", lambda: server.number("quorate_snapshot_index") >= applied)
    server.kill()
    begun = time.monotonic()
    server.start().await_reply()
    return time.monotonic() - begun


def build(options: argparse.Namespace) -> None:
    few, many = options.documents // 25, options.documents
    with Scope() as scope:
        cluster = Quorate(scope).start()
        leader = cluster.leader()
        leader.send_all([encode(*data.CREATE), *data.documents(range(few), STATE_BYTES)])
        among_few = data.microseconds(leader, data.queries(5_000, few), 10)
        leader.call("FT.DROPINDEX", "documents")
        leader.send_all(data.documents(range(few, many), STATE_BYTES))
        without_index = restart_seconds(cluster)
        rest(cluster)
        leader = cluster.leader()
        accounted, resident, begun = leader.number("used_memory"), leader.memory("RssAnon"), time.monotonic()
        with writing(leader, "during the build"):
            leader.call(*data.CREATE)
            wait_until("the index is built", lambda: not info(leader, "indexing"), 60 + many / 1_000, 0.5)
        row(f"build of {many:,} documents", f"{time.monotonic() - begun:.0f} s")
        require(info(leader, "num_docs") == many, "the index lacks documents")
        rest(cluster)
        accounted, resident = leader.number("used_memory") - accounted, leader.memory("RssAnon") - resident
        row("memory of the index for each document", f"{accounted / many:.0f} bytes accounted", f"{resident / many:.0f} resident")
        among_many = data.microseconds(leader, data.queries(5_000, many), 10)
        row(f"query for {data.OF_THREAD} documents", f"{among_few:.0f} µs among {few:,}", f"{among_many:.0f} µs among {many:,}")
        row("restart", f"{without_index:.1f} s without the index", f"{restart_seconds(cluster):.1f} s with it")
        cluster.await_equal()


def load(options: argparse.Namespace) -> None:
    with Scope() as scope:
        cluster = Quorate(scope).start()
        leader, query = cluster.leader(), data.nearest(data.vector())
        leader.call(*data.CREATE_VECTORS)
        leader.send_all(data.hashes([data.vector() for _ in range(options.vectors)]))
        rest(cluster)
        begun = time.monotonic()
        with writing(leader, f"beside {SEARCHERS} clients with KNN") as writer, contextlib.ExitStack() as stack:
            searchers = [stack.enter_context(Writer(leader, lambda client, _: client.call(*query))) for _ in range(SEARCHERS)]
            writer.await_writes(WRITES)
        row(f"KNN among {options.vectors:,} vectors", f"{sum(len(it.periods) for it in searchers) / (time.monotonic() - begun):.0f} a second")
        require(all(it.call(*query) == leader.call(*query) for it in cluster.servers), "the servers have different replies")
