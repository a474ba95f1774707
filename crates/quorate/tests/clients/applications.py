"""Applications in Python. They are connected to a follower, and the leader dies while they run.

Arguments: the port, and for encrypted connections with a password the file of the authority. Prints "now" when the leader
should die. No call may fail, and no result may be wrong.
"""

import asyncio
import os
import sys
import uuid

import django
import flask
import flask_session
import redis
import redis.asyncio
from django.conf import settings

PORT, *CA = sys.argv[1:]
ROUNDS = 30

if CA:
    # Otherwise redis-py loads all authorities of the system for each connection. That blocks the event loop, so
    # ten connections at once can exceed the connect timeout on a busy machine.
    os.environ["SSL_CERT_FILE"] = CA[0]


def url(database):
    database = database or os.environ.get("FIRST_DATABASE", "0")
    if CA:
        return f"rediss://shop:secret@127.0.0.1:{PORT}/{database}?ssl_ca_certs={CA[0]}"
    return f"redis://127.0.0.1:{PORT}/{database}"


settings.configure(
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": url(1),
        }
    }
)
django.setup()
from django.core.cache import cache

client = redis.Redis.from_url(url(0), decode_responses=True)


def counters(round):
    assert client.incr("round") == round + 1
    with client.pipeline() as pipe:
        pipe.incr("a").incr("b").mget("a", "b")
        a, b, both = pipe.execute()
    assert a == b == round + 1 and both == [str(a), str(b)]


def optimistic_transaction(_):
    def double(pipe):
        balance = int(pipe.get("balance") or 1)
        pipe.multi()
        pipe.set("balance", balance * 2 % 1_000_003)

    assert client.transaction(double, "balance") == [True]


def lock(_):
    """A lock without scripts."""
    token = uuid.uuid4().hex
    assert client.set("lock", token, nx=True, px=60_000)
    assert client.set("lock", "other", nx=True, px=60_000) is None
    assert client.execute_command("DELIFEQ", "lock", "other") == 0
    assert client.execute_command("DELIFEQ", "lock", token) == 1


def rate_limiter(round):
    """At most five requests per user and window."""

    def is_allowed(user):
        key = f"rate:{user}"
        with client.pipeline() as pipe:
            pipe.incr(key).expire(key, 100, nx=True).ttl(key)
            count, _, left = pipe.execute()
        assert 90 < left <= 100
        return count <= 5

    assert [is_allowed(round) for _ in range(7)] == [True] * 5 + [False] * 2


def scan(round):
    keys = {f"scan:{round}:{number}" for number in range(40)}
    client.mset(dict.fromkeys(keys, "x"))
    assert set(client.scan_iter(f"scan:{round}:*")) == keys
    assert client.unlink(*keys) == 40


def django_cache(round):
    key = f"page:{round}"
    assert cache.add(key, {"title": "Ümläut"}, timeout=100)
    assert not cache.add(key, "other")
    assert cache.get(key) == {"title": "Ümläut"}
    assert cache.get_or_set("hits", 0) == round
    assert cache.incr("hits") == round + 1
    assert cache.touch(key, 200)
    cache.set_many({"x": 1, "y": 2}, timeout=100)
    assert cache.get_many(["x", "y", "z"]) == {"x": 1, "y": 2}
    assert cache.delete(key) and cache.get(key) is None


app = flask.Flask("test")
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(url(2)))
flask_session.Session(app)


@app.get("/")
def visit():
    flask.session["visits"] = flask.session.get("visits", 0) + 1
    return str(flask.session["visits"])


browser = app.test_client()


def flask_sessions(round):
    assert browser.get("/").text == str(round + 1)


async def many_tasks(round):
    """Ten tasks increment one value, each with WATCH."""
    async with redis.asyncio.Redis.from_url(url(0)) as shared:

        async def increment():
            async with shared.pipeline() as pipe:
                while True:
                    try:
                        await pipe.watch("shared")
                        value = int(await pipe.get("shared") or 0)
                        pipe.multi()
                        pipe.set("shared", value + 1)
                        return await pipe.execute()
                    except redis.WatchError:
                        continue

        await asyncio.gather(*(increment() for _ in range(10)))
        assert int(await shared.get("shared")) == 10 * (round + 1)


for round in range(ROUNDS):
    if round == 3:
        print("now", flush=True)
    for check in [counters, optimistic_transaction, lock, rate_limiter, scan, django_cache, flask_sessions]:
        check(round)
    asyncio.run(many_tasks(round))
print("all applications ok")
