"""What the clients notice of splits without faults. The new groups are on other machines."""

import argparse
import contextlib
import time
from collections.abc import Iterator

from guide.shops import PROGRAMS, Shop
from harness import builds
from harness.client import Client, Refused, encode
from harness.load import Writer
from harness.processes import BLOCK, Scope
from harness.script import CLIENTS, RELEASED, ROOT, row
from harness.servers import Server
from harness.steps import require, wait_until

from splitting.fleet import CLUSTER_OFFSET, Fleet, counting

KEYS = {f"key:{number}" for number in range(5_000)}
WORKERS = 100
QUEUES = 10
TTL_SECONDS = 2


def scan(client: Client, _number: int) -> None:
    cursor, found = "", set()
    while cursor != "0":
        cursor, keys = client.call("SCAN", cursor or 0, "MATCH", "key:*", "COUNT", 200)
        found.update(keys)
    require(found == KEYS, f"a scan has missed {len(KEYS - found)} keys")


def expire(client: Client, number: int) -> None:
    keys, begun = [f"ttl:{number}:{at}" for at in range(8)], time.monotonic()
    client.send_all(encode("SET", key, 1, "EX", TTL_SECONDS) for key in keys)
    wait_until("a TTL ends", lambda: not all(client.call("EXISTS", key) for key in keys), 2 * TTL_SECONDS, 0.01)
    require(time.monotonic() - begun >= TTL_SECONDS, "a TTL has ended early")


@contextlib.contextmanager
def working(entrance: Server) -> Iterator[None]:
    """Blocked workers, which must get each job once."""
    jobs: list[int] = []

    def start(queue: str) -> Writer:
        return Writer(entrance, lambda client, _: jobs.append(int(client.call("BLPOP", queue, 0)[1])))

    with contextlib.ExitStack() as stack:
        workers = [stack.enter_context(start(f"jobs:{number % QUEUES}")) for number in range(WORKERS)]
        with Writer(entrance, lambda client, job: client.call("RPUSH", f"jobs:{job % QUEUES}", job), 0.02) as producer:
            yield
        wait_until("all jobs arrive", lambda: len(jobs) >= len(producer.periods))
        for worker in workers:
            worker.is_over.set()
        entrance.send_all(encode("RPUSH", f"jobs:{number % QUEUES}", 0) for number in range(WORKERS))
    require(sorted(filter(None, jobs)) == list(range(1, len(producer.periods) + 1)), "a job is lost or duplicated")
    print(f"{WORKERS} blocked workers have got {len(producer.periods)} jobs once each")


def open_shops(fleet: Fleet) -> list[Shop]:
    scope, shops = fleet.scope, []
    builds.unpack(RELEASED, released := scope.directory / "released", "clients", str(CLIENTS.relative_to(ROOT)))
    for language in PROGRAMS:
        for name, kind, offset, source in [("library", "library", 0, ROOT), ("released-library", "library", 0, released), ("cluster", "cluster", CLUSTER_OFFSET, ROOT)]:
            machines = [f"{it.host}:{it.port + offset}" for it in fleet.servers[:3]]
            shops.append(Shop(language, kind, f"{language}-{name}", machines, scope.directory, scope.logs / "shops.log", source))
            scope.callback(shops[-1].process.kill)
            shops[-1].goes_on()
    return shops


def run(_options: argparse.Namespace) -> None:
    for groups in (1, 2):
        with Scope() as scope:
            fleet = Fleet(scope, groups, spare=3)
            fleet.restart("sharded = true", 'cluster-listen = "{cluster}"', "spread-leaders = false")
            entrance, shops = fleet.first, open_shops(fleet)
            entrance.send_all(encode("SET", key, 1) for key in KEYS)
            with Writer(entrance, scan) as scans, Writer(entrance, expire) as ttls, working(entrance), counting([entrance, fleet.sidecar("--groups", groups)], 4) as writers:
                print(fleet.split(4, *(it.host for it in fleet.servers[3:])), end="")
            print(f"{len(scans.periods)} scans have missed no key, and no TTL has ended early in {len(ttls.periods)} rounds")
            row("plain clients", f"no error, the longest pause was {max(it.longest_seconds() for it in writers):.2f} s")
            # A client of Redis Cluster gets MOVED until it asks the new master.
            with Server(scope, "node", [], entrance.port + CLUSTER_OFFSET + BLOCK, entrance.host).connect() as node:
                node.expect(Refused("MOVED"), "GET", "{c}")
            for shop in shops:
                shop.goes_on()
                row(shop.name, f"no error, the longest pause was {shop.close().pause:.2f} s")
