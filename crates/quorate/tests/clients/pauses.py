"""What happens to the servers while a connection of our client library is idle, or while its command gets no further.

Each function is a scenario with its own servers. They run at the same time, because all of them wait.
"""

import asyncio
import os
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

import fake_cluster
import quorate.asyncio
from fake_cluster import Cluster
from quorate import NoAnswer, Redis
from redis.cache import CacheConfig

# Longer than the pause after which the client library confirms its session.
LONG_PAUSE = 5.2


def restart_and_expire(cluster: Cluster) -> None:
    cluster.expired = cluster.sessions
    cluster.cut()


def freeze_the_server_in_use(cluster: Cluster) -> None:
    for server in cluster.servers:
        server.is_silent = bool(server.connections)


def a_write_after_a_rolling_restart(cluster: Cluster) -> None:
    db = Redis(cluster.addresses)
    assert db.incr("n") == 1
    for expected, pause in ((2, 0.1), (3, LONG_PAUSE)):
        restart_and_expire(cluster)
        time.sleep(pause)
        assert db.incr("n") == expected


def a_write_after_a_rolling_restart_that_the_event_loop_has_missed(cluster: Cluster) -> None:
    loop = asyncio.new_event_loop()
    db = quorate.asyncio.Redis(cluster.addresses, single_connection_client=True)
    assert loop.run_until_complete(db.incr("n")) == 1
    restart_and_expire(cluster)
    time.sleep(LONG_PAUSE)
    assert loop.run_until_complete(db.incr("n")) == 2
    loop.run_until_complete(db.aclose())
    loop.close()


def a_write_after_the_server_has_frozen(cluster: Cluster) -> None:
    db = Redis(cluster.addresses)
    assert db.incr("n") == 1
    freeze_the_server_in_use(cluster)
    cluster.expired = cluster.sessions
    time.sleep(LONG_PAUSE)
    assert db.incr("n") == 2


def a_cache_whose_server_has_frozen(cluster: Cluster) -> None:
    db = Redis(cluster.addresses, protocol=3, cache_config=CacheConfig())
    assert db.set("key", "old") and db.get("key") == b"old"
    freeze_the_server_in_use(cluster)
    Redis(cluster.addresses).set("key", "new")
    deadline = time.monotonic() + 20
    while db.get("key") != b"new":
        assert time.monotonic() < deadline, "the cache keeps the old value"
        time.sleep(0.01)


def a_subscriber_whose_server_has_frozen(cluster: Cluster) -> None:
    """It polls, which redis-py does in another way if hiredis is installed."""
    subscriber = Redis(cluster.addresses).pubsub()
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=20)["type"] == "subscribe"
    assert subscriber.get_message() is None
    freeze_the_server_in_use(cluster)
    assert subscriber.get_message(timeout=20)["type"] == "subscribe"
    Redis(cluster.addresses).publish("news", "first")
    assert subscriber.get_message(timeout=20)["data"] == b"first"


def servers_that_are_well_but_refuse_each_write(cluster: Cluster) -> None:
    async def write() -> None:
        await quorate.asyncio.Redis(cluster.addresses, retry_for=1).decr("n")

    for call in (lambda: Redis(cluster.addresses, retry_for=1).decr("n"), lambda: asyncio.run(write())):
        with TestCase().assertRaisesRegex(NoAnswer, "CLUSTERDOWN"):
            call()


def refuse_late(connection: fake_cluster.Connection, *_: object) -> bytes:
    """Lets a health check pass first."""
    connection.cluster.changed.wait_for(lambda: False, 1.5)
    return b"-CLUSTERDOWN no majority has stored it\r\n"


fake_cluster.Connection.run_decrby = refuse_late

SCENARIOS = [
    a_write_after_a_rolling_restart,
    a_write_after_a_rolling_restart_that_the_event_loop_has_missed,
    a_write_after_the_server_has_frozen,
    a_cache_whose_server_has_frozen,
    a_subscriber_whose_server_has_frozen,
    servers_that_are_well_but_refuse_each_write,
]


def main() -> None:
    threads = ThreadPoolExecutor(len(SCENARIOS))
    running = [threads.submit(scenario, Cluster()) for scenario in SCENARIOS]
    deadline, has_failed = time.monotonic() + 30, False
    for scenario, result in zip(SCENARIOS, running):
        try:
            result.result(max(0, deadline - time.monotonic()))
        except Exception:  # noqa: BLE001
            print(f"{scenario.__name__}: {traceback.format_exc()}")
            has_failed = True
    print("some failed" if has_failed else "all pauses ok", flush=True)
    # Without waiting for the threads of the servers.
    os._exit(has_failed)


main()
