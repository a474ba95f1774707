"""Libraries that create their own client get the connections of our client library, as docs/guides/applications.md says. Each count is right while servers die.

Argument: the addresses of all servers. Prints "now" when the servers should die.
"""

import sys

import django
import dramatiq
import limits
import redis_lock
from django.conf import settings
from dramatiq.brokers.redis import RedisBroker
from quorate import Redis

SERVERS = sys.argv[1]
ROUNDS = 150

settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": [f"redis://{SERVERS}/1"],
            "OPTIONS": {"pool_class": "quorate.ConnectionPool"},
        }
    }
)
django.setup()
from django.core.cache import cache

db = Redis(SERVERS)
storage = limits.storage.storage_from_string("redis://", connection_pool=db.connection_pool)
limiter = limits.strategies.FixedWindowRateLimiter(storage)
broker = RedisBroker(client=db)
dramatiq.set_broker(broker)


@dramatiq.actor
def note(number):
    db.rpush("noted", number)


def main():
    workers = dramatiq.Worker(broker, worker_threads=2, worker_timeout=50)
    workers.start()
    cache.set("visits", 0, timeout=None)
    hour = limits.parse("100/day")
    print("now", flush=True)
    for round in range(ROUNDS):
        assert cache.incr("visits") == round + 1
        assert limiter.hit(hour, "me") == (round < 100)
        with redis_lock.Lock(db, "door", expire=60):
            note.send(round)
    broker.join(note.queue_name, timeout=60_000)
    workers.stop()
    assert sorted(map(int, db.lrange("noted", 0, -1))) == list(range(ROUNDS))
    print("all applications ok", flush=True)


main()
