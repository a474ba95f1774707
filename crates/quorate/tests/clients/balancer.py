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


loop = asyncio.new_event_loop()
db, worker, in_loop = Redis(BALANCER), Redis(BALANCER), quorate.asyncio.Redis(BALANCER)
assert [db.incr("python"), worker.incr("worker"), loop.run_until_complete(in_loop.incr("asyncio"))] == [1, 1, 1]
frozen, healthy = subscribed(BALANCER), [subscribed(HEALTHY, protocol=version) for version in (2, 3)]
print("now", flush=True)
sys.stdin.readline()
with ThreadPoolExecutor(8) as threads:
    running = [
        threads.submit(db.incr, "python"),
        threads.submit(loop.run_until_complete, in_loop.incr("asyncio")),
        threads.submit(worker.blpop, "jobs", 1),
        threads.submit(subscribe_again, frozen),
        # The replaced connection of a blocked client needs no time to retry.
        threads.submit(Redis(HEALTHY, retry_for=0).blpop, "jobs", 35),
        *[threads.submit(hear_nothing, subscriber) for subscriber in healthy],
    ]
    print([it.result() for it in running], flush=True)
