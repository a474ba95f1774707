"""Our client library behind a load balancer. It prints "now" when it is connected, and continues after a line on its input.

Arguments: the address of the load balancer, whose server freezes, and that of a server that stays healthy.
"""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import quorate.asyncio
import redis
from quorate import Redis
from redis.cache import CacheConfig

BALANCER, HEALTHY = sys.argv[1:]


def subscribed(address, **options):
    subscriber = Redis(address, **options).pubsub()
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=30)["type"] == "subscribe"
    return subscriber


def subscribe_again(subscriber):
    while True:
        with suppress(redis.ConnectionError):
            if message := subscriber.get_message(timeout=1):
                return message["type"]


def hear_nothing(subscriber):
    """A subscriber of a healthy server keeps its connection, and does not see the reply to the ping."""
    until = time.monotonic() + 45
    while time.monotonic() < until:
        assert subscriber.get_message(timeout=1) is None


def block_as_subscriber():
    connection = Redis(HEALTHY, protocol=3).connection_pool.get_connection()
    connection.send_command("SUBSCRIBE", "jobs-news")
    connection.read_response(push_request=True)
    connection.send_command("BLPOP", "jobs", 45)
    assert connection.read_response() is None
    connection.send_command("PUBSUB", "NUMSUB", "jobs-news")
    assert connection.read_response() in ([b"jobs-news", 1], {b"jobs-news": 1})


def keep_cache(db):
    """The cache of a healthy server's client keeps its entry."""
    db.get("cached")
    [entry], until = db.get_cache().collection.values(), time.monotonic() + 45
    while time.monotonic() < until:
        assert db.get("cached") == b"old"
        assert next(iter(db.get_cache().collection.values())) is entry, "the cache was dropped"
        time.sleep(0.01)


def await_new_value(db):
    while db.get("stale") != b"new":
        time.sleep(0.01)


loop = asyncio.new_event_loop()
db, worker, in_loop = Redis(BALANCER), Redis(BALANCER), quorate.asyncio.Redis(BALANCER)
assert [db.incr("python"), worker.incr("worker"), loop.run_until_complete(in_loop.incr("asyncio"))] == [1, 1, 1]
frozen, healthy = subscribed(BALANCER), [subscribed(HEALTHY, protocol=version) for version in (2, 3)]
stale, cache = [Redis(address, protocol=3, cache_config=CacheConfig()) for address in (BALANCER, HEALTHY)]
assert cache.mset({"cached": "old", "stale": "old"}) and stale.get("stale") == b"old"
print("now", flush=True)
sys.stdin.readline()
Redis(HEALTHY).set("stale", "new")
with ThreadPoolExecutor(16) as threads:
    running = [
        threads.submit(db.incr, "python"),
        threads.submit(loop.run_until_complete, in_loop.incr("asyncio")),
        threads.submit(worker.blpop, "jobs", 1),
        threads.submit(subscribe_again, frozen),
        # The replaced connection of a blocked client needs no time to retry.
        threads.submit(Redis(HEALTHY, retry_for=0).blpop, "jobs", 35),
        *[threads.submit(hear_nothing, subscriber) for subscriber in healthy],
        threads.submit(block_as_subscriber),
        threads.submit(await_new_value, stale),
        threads.submit(keep_cache, cache),
    ]
    print([it.result() for it in running], flush=True)
