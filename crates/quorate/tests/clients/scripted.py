"""Libraries whose locks, limits and queues are scripts. They are connected to a follower, and the leader dies while they run.

Argument: the port. Prints "now" when the leader should die. No call may fail, and no result may be wrong.
"""

import os
import subprocess
import sys
import threading
import time

import django
import dramatiq
import dramatiq.brokers.redis
import limits
import redis
import redis_lock
from celery import Celery, chord, group
from django.conf import settings

PORT = sys.argv[1]
URL = f"redis://127.0.0.1:{PORT}"
FIRST = f"{URL}/{os.environ.get('FIRST_DATABASE', '0')}"
ROUNDS = 12

settings.configure(
    CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{URL}/1"}}
)
django.setup()
from django.core.cache import cache

client = redis.Redis.from_url(FIRST)

# --- locks ---


def count_under(lock, name):
    """Several threads read a counter and write it back. Without the lock, they would lose counts."""

    def work():
        for _ in range(3):
            with lock():
                client.set(name, int(client.get(name) or 0) + 1)

    before = int(client.get(name) or 0)
    threads = [threading.Thread(target=work) for _ in range(4)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    assert int(client.get(name)) == before + 12


def redis_py_lock(_):
    count_under(lambda: client.lock("a lock", timeout=30, sleep=0.01), "counted")
    lock = client.lock("another lock", timeout=30)
    assert lock.acquire() and lock.owned()
    assert lock.extend(10) and lock.reacquire()
    lock.release()
    assert not lock.locked()


def python_redis_lock(_):
    count_under(lambda: redis_lock.Lock(client, "third lock", expire=30), "counted too")


# --- limits ---


def rate_limits(round):
    storage = limits.storage.RedisStorage(FIRST)
    five = limits.parse("5/minute")
    for limiter in (
        limits.strategies.FixedWindowRateLimiter(storage),
        limits.strategies.MovingWindowRateLimiter(storage),
        limits.strategies.SlidingWindowCounterRateLimiter(storage),
    ):
        name = f"{type(limiter).__name__} {round}"
        allowed = [limiter.hit(five, name) for _ in range(8)]
        # A minute may begin in between.
        assert allowed[:5] == [True] * 5 and sum(allowed) <= 8, allowed
        assert limiter.get_window_stats(five, name).remaining <= 5


def django_cache(round):
    if round == 0:
        cache.set("visits", 0, timeout=None)
    assert cache.incr("visits") == round + 1
    assert cache.incr("visits", 5) == round + 6
    assert cache.decr("visits", 5) == round + 1
    with cache.lock("a lock", timeout=30):
        assert cache.get("visits") == round + 1


# --- queues ---

app = Celery("scripted", broker=f"{URL}/2", backend=f"{URL}/3")
app.conf.worker_hijack_root_logger = False


@app.task
def square(number):
    return number * number


@app.task
def total(numbers):
    return sum(numbers)


def answer(result):
    """Asks until there is a result. When Celery connects again, it reads the results first and subscribes then, so `get` can miss one."""
    deadline = time.monotonic() + 60
    while not result.ready():
        assert time.monotonic() < deadline, f"no result of {result.id}"
        time.sleep(0.01)
    return result.get()


def celery(round):
    """The workers finish a chord together: a counter says who is the last one."""
    result = chord(group(square.s(number) for number in range(10)), total.s()).delay()
    assert answer(result) == 285
    assert answer(square.delay(round)) == round * round


broker = dramatiq.brokers.redis.RedisBroker(url=f"{URL}/4")
dramatiq.set_broker(broker)


@dramatiq.actor
def note(number):
    client.sadd("noted", number)


def dramatiq_queue(round):
    for number in range(10):
        note.send(10 * round + number)
    deadline = time.monotonic() + 60
    while client.scard("noted") < 10 * (round + 1):
        assert time.monotonic() < deadline, f"{client.scard('noted')} messages arrived"
        time.sleep(0.01)


def main():
    workers = dramatiq.Worker(broker, worker_threads=2, worker_timeout=50)
    workers.start()
    command = [sys.executable, __file__, PORT, "worker"]
    celery_worker = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=sys.stderr)
    try:
        for round in range(ROUNDS):
            if round == 2:
                print("now", flush=True)
            for application in (
                redis_py_lock,
                python_redis_lock,
                rate_limits,
                django_cache,
                celery,
                dramatiq_queue,
            ):
                application(round)
    finally:
        celery_worker.terminate()
        celery_worker.wait()
        workers.stop()
    print("all applications ok")


if sys.argv[2:] == ["worker"]:
    app.worker_main(["worker", "--pool=threads", "--concurrency=2", "--loglevel=ERROR"])
else:
    main()
