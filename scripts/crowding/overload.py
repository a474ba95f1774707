"""What the other clients notice of a busy application."""

import argparse
import contextlib
import json
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from harness.client import Client
from harness.load import Writer
from harness.others import DURABLE, Redis
from harness.processes import Scope
from harness.quorate import Quorate
from harness.script import row
from harness.servers import Server
from harness.steps import require, run, wait_until

from crowding.loads import LOADS, PIPED_SCRIPTS, Load, scripts

QUIET_DATABASE = 5
PAUSE_SECONDS = 0.005
RECOVERY_SECONDS_MAX = 2


@dataclass(frozen=True)
class Figures:
    # For each quiet client: the medians of `SET` and `GET`, in milliseconds.
    medians: list[list[float]]
    per_second: float

    def cells(self) -> list[str]:
        return ["; ".join(f"{median:.0f}" for median in client) for client in self.medians]


@contextlib.contextmanager
def quiet_client(entrance: Server) -> Iterator[Writer]:
    """Sends a `SET` and a `GET` by turns."""

    def send(client: Client, number: int) -> None:
        client.ask("SET quiet 1" if number % 2 else "GET quiet")

    writer = Writer(entrance, send, PAUSE_SECONDS)
    writer.client.call("SELECT", QUIET_DATABASE)
    with writer:
        yield writer
        writer.await_writes(2)


def measure(load: Load, entrances: Sequence[Server], servers: Sequence[Server], seconds: float) -> Figures:
    """The load uses the first entrance, and each entrance has a quiet client."""
    with load.running(entrances[0], servers), contextlib.ExitStack() as stack:
        writers = [stack.enter_context(quiet_client(entrance)) for entrance in entrances]

        def calls() -> int:
            return load.calls(servers) - (load.command == "set") * sum(len(writer.periods) // 2 for writer in writers)

        before = calls()
        begun = time.monotonic()
        time.sleep(seconds)
        per_second = (calls() - before) / (time.monotonic() - begun)
    medians = [[1_000 * statistics.median(end - start for start, end in writer.periods[first::2]) for first in (0, 1)] for writer in writers]
    return Figures(medians, per_second)


def in_quorate(load: Load, seconds: float, has_proxies: bool) -> Figures:
    with Scope() as scope:
        cluster = Quorate(scope).start()
        leader = cluster.leader()
        load.prepare(leader)
        term = leader.number("raft_term")
        entrances: list[Server] = [leader, next(server for server in cluster.servers if server is not leader)]
        if has_proxies:
            entrances = [cluster.proxy("--no-discovery", servers=server.address).start().await_reply() for server in entrances]
        figures = measure(load, entrances, cluster.servers, seconds)
        require(leader.number("raft_term") == term, "there was an election")
        return figures


def table(options: argparse.Namespace) -> None:
    print("The quiet client's median `SET`; `GET`, in ms, and the commands of the busy application in a second.")
    row("the busy application", "way", "same server", "other server", "commands", "on Redis")
    for load in (load for load in LOADS if options.load in load.name):
        with Scope() as scope:
            redis = Redis(scope, *DURABLE, "auto-aof-rewrite-percentage 0").start()
            load.prepare(redis.leader())
            reference = measure(load, redis.servers, redis.servers, options.seconds)
        for has_proxies in (False, True):
            figures = in_quorate(load, options.seconds, has_proxies)
            row(load.name, "proxy" if has_proxies else "direct", *figures.cells(), f"{figures.per_second:,.0f}", *reference.cells())


def shares(options: argparse.Namespace) -> None:
    with Scope() as scope:
        cluster = Quorate(scope).start()
        leader = cluster.leader()
        with scripts("", 200, 1).running(leader, [leader]), scripts("", 1, 500).running(leader, [leader], database=2):
            calls = {"1": 0, "2": 0}
            for _ in range(max(2, round(options.seconds))):
                time.sleep(1)
                for database in json.loads(cluster.tool("top", "--json"))["databases"]:
                    calls[database["name"]] = calls.get(database["name"], 0) + database["commands"]
        percent = 100 * calls["2"] / (calls["1"] + calls["2"])
        row("one pipeline beside 200 connections", f"{percent:.0f} % of the scripts")
        require(40 <= percent <= 60, "the databases do not get equal shares")


def recovery(options: argparse.Namespace) -> None:
    """The busy clients, at the leader and at a proxy, end after their last reply. Then others are killed while their pipelines wait."""
    connections, pipeline = 4, round(25 * options.seconds)
    with Scope() as scope:
        cluster = Quorate(scope).start()
        leader = cluster.leader()
        proxy = cluster.proxy().start().await_reply()
        term = leader.number("raft_term")
        with quiet_client(leader) as writer:

            def latest_ms() -> float:
                return 1_000 * statistics.median(end - begun for begun, end in writer.periods[::2][-9:])

            def recover(event: str) -> float:
                busy_ms, ended = latest_ms(), time.monotonic()
                wait_until("a normal latency", lambda: latest_ms() < 2 * normal_ms + 1)
                seconds = time.monotonic() - ended
                row(f"`SET` takes {normal_ms:.1f} ms", f"{busy_ms:.0f} ms before {event}", f"normal again after {seconds:.1f} s")
                return seconds

            def overload(entrance: Server) -> None:
                while time.monotonic() < deadline:
                    run(*scripts("", connections, pipeline).program(entrance, connections * pipeline))

            writer.await_writes(100)
            normal_ms = latest_ms()
            deadline = time.monotonic() + 7.5 * options.seconds
            with ThreadPoolExecutor() as pool:
                list(pool.map(overload, [leader, proxy]))
            require(recover("the last reply") <= RECOVERY_SECONDS_MAX, "the latency stays high after the overload")
            with PIPED_SCRIPTS.running(leader, cluster.servers):
                writer.await_writes(20)
            recover("the clients were killed")
        require(leader.number("raft_term") == term, "there was an election")
