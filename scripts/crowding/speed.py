"""The speed of busy applications, and of pipelines that cause no overload, in pairs with an older binary."""

import argparse
import statistics
import time

from harness.load import Bench
from harness.network import start_relay
from harness.processes import Scope
from harness.quorate import OFFSETS, Quorate, beside
from harness.script import BINARY, row
from harness.servers import Server
from harness.steps import run as run_command

from crowding.loads import LOADS, Load

# For each round trip in milliseconds: the connections, and the commands that each has in flight.
CLIENTS = {0: (64, 16), 30: (8, 1_000)}


def start(scope: Scope, name: str, program: str, round_trip_ms: int) -> Quorate:
    cluster = Quorate(scope, name=name, program=program)
    if round_trip_ms:
        for server in cluster.servers:
            server.command += ["--peer-listen", beside(server, "hidden")]
        start_relay(scope, [(it.port + OFFSETS["peer"], it.port + OFFSETS["hidden"], round_trip_ms / 2, round_trip_ms / 2) for it in cluster.servers])
    Bench(cluster.start(), "fill", "--keys", 1_000, "--pipeline", 16).result()
    return cluster


def run(options: argparse.Namespace) -> None:
    for round_trip_ms, (connections, pipeline) in CLIENTS.items():
        with Scope() as scope:
            clusters = [start(scope, name, program, round_trip_ms) for name, program in (("new", BINARY), ("old", options.old))]
            for workload in ("set", "get"):
                flags = ["--keys", 1_000, "--connections", connections, "--pipeline", pipeline, "--duration", "700ms"]
                ratios = []
                for _ in range(options.pairs):
                    clusters.reverse()
                    speeds = {it.name: Bench(it, workload, *flags, warm_up="200ms").result()["requests_per_second"] for it in clusters}
                    ratios.append(speeds["new"] / speeds["old"])
                row(f"{round_trip_ms} ms", f"{connections} × {pipeline} `{workload.upper()}`", f"{statistics.median(ratios):.2f} of the older speed")


def seconds_of(load: Load, cluster: Quorate, entrance: Server) -> tuple[float, float]:
    """The time until the last reply, and until all servers have applied the load."""
    begun = time.monotonic()
    run_command(*load.program(entrance, load.count))
    answered = time.monotonic()
    for server in cluster.servers:
        server.call("DBSIZE")
    return answered - begun, time.monotonic() - begun


def throughput(options: argparse.Namespace) -> None:
    print("The speed of the busy application, as a part of its speed with the older binary.")
    row("the busy application", "way", "until the last reply", "until all servers have applied it")
    for load in (load for load in LOADS if load.count and options.load in load.name):
        with Scope() as scope:
            clusters = [start(scope, name, program, 0) for name, program in (("new", BINARY), ("old", options.old))]
            leaders: dict[str, Server] = {it.name: it.leader() for it in clusters}
            # Left to themselves, the proxy of one cluster could use the leader, and the other proxy a follower.
            proxies: dict[str, Server] = {
                it.name: it.proxy("--no-discovery", servers=leaders[it.name].address).start().await_reply() for it in clusters
            }
            followers: dict[str, Server] = {it.name: next(server for server in it.servers if server is not leaders[it.name]) for it in clusters}
            for leader in leaders.values():
                load.prepare(leader)
            for way, entrances in (("direct", leaders), ("proxy", proxies), ("at a follower", followers)):
                pairs = []
                for _ in range(options.pairs):
                    clusters.reverse()
                    pairs.append({it.name: seconds_of(load, it, entrances[it.name]) for it in clusters})
                row(load.name, way, *(f"{statistics.median(pair['old'][end] / pair['new'][end] for pair in pairs):.2f}" for end in (0, 1)))
