"""The hit rates of a cache whose keys have a Zipf distribution. Each miss is followed by a SET."""

import argparse
import itertools
import random
import time

from harness import script
from harness.client import Client, encode
from harness.others import Redis
from harness.processes import Scope
from harness.quorate import Quorate
from harness.steps import require

SKEW = 0.99
VALUE = "v" * 500
PIPELINE = 1_000
POINTS_MAX = 3
# The requests of each phase, for each key.
PHASES = {"warming up": 3, "steady": 2, "after a failover": 0.3}


def ask(client: Client, keys: list[int]) -> tuple[float, float]:
    """Returns the hit rate in percent, and the reads a second. STRLEN leaves the values out of the replies."""
    hits, begun = 0, time.monotonic()
    for at in range(0, len(keys), PIPELINE):
        asked = keys[at : at + PIPELINE]
        lengths = client.pipeline([b"STRLEN %08d\r\n" % key for key in asked])
        missed = [key for key, length in zip(asked, lengths, strict=True) if not length]
        hits += len(asked) - len(missed)
        client.pipeline([encode("SET", f"{key:08d}", VALUE) for key in missed])
    return 100 * hits / len(keys), len(keys) / (time.monotonic() - begun)


def of_quorate(scope: Scope, policy: str, trace: list[list[int]], limit: int) -> tuple[list[tuple[float, float]], int]:
    """Returns the results of the phases, and the number of keys in memory."""
    cluster = Quorate(scope).start()
    leader = cluster.leader()
    leader.call("DATABASE", "SETLIMITS", 0, "MAXMEMORY", limit, "POLICY", policy)
    with next(server for server in cluster.servers if server is not leader).connect() as client:
        results = [ask(client, trace[0]), ask(client, trace[1])]
        require(cluster.leader() is leader, "the reads have not gone to a follower")
    leader.kill()
    cluster.servers.remove(leader)
    leader = cluster.leader()
    with next(server for server in cluster.servers if server is not leader).await_reply().connect() as client:
        return [*results, ask(client, trace[2])], client.call("DBSIZE")


def of_redis(scope: Scope, policy: str, trace: list[list[int]], keys: int) -> tuple[list[tuple[float, float]], int]:
    """The limit of Redis includes its own overhead, so it is adjusted while the cache warms up."""
    with Redis(scope, f"maxmemory-policy {policy}").start().leader().connect() as client:
        limit = 0
        for at in range(0, len(trace[0]), 2 * PIPELINE):
            ask(client, trace[0][at : at + 2 * PIPELINE])
            if (surplus := client.call("DBSIZE") - keys) > 0 or limit:
                limit = (limit or int(client.info("memory")["used_memory"])) - surplus * len(VALUE) // 2
                client.call("CONFIG", "SET", "maxmemory", limit)
        return [(0, 0), ask(client, trace[1]), ask(client, trace[2])], client.call("DBSIZE")


def run(options: argparse.Namespace) -> None:
    script.needs_programs("redis-server")
    weights = list(itertools.accumulate(rank**-SKEW for rank in range(1, options.keys + 1)))
    trace = [random.choices(range(options.keys), cum_weights=weights, k=int(options.keys * share)) for share in PHASES.values()]
    script.row("policy", "phase", "hit rate of Quorate", "of Redis", "keys in Quorate", "in Redis", "reads a second at the follower")
    for policy in ("allkeys-lru", "allkeys-lfu"):
        with Scope() as scope:
            ours, keys = of_quorate(scope, policy, trace, options.keys * len(VALUE) // 9)
            theirs, their_keys = of_redis(scope, policy, trace, keys)
        require(abs(their_keys / keys - 1) < 0.03, f"Redis has {their_keys} keys instead of {keys}")
        for phase, (rate, speed), (their_rate, _) in list(zip(PHASES, ours, theirs, strict=True))[1:]:
            script.row(policy, phase, f"{rate:.1f} %", f"{their_rate:.1f} %", f"{keys:,}", f"{their_keys:,}", f"{speed:,.0f}")
            require(rate >= their_rate - POINTS_MAX, f"the hit rate is more than {POINTS_MAX} points below that of Redis")
