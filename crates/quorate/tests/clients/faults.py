"""Whatever breaks between our client library and the servers, the program does not notice it, and each write runs once.

Each function is a scenario with its own servers. They run at the same time, because many of them wait. Arguments: names of some.
"""

import asyncio
import contextlib
import os
import signal
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor, as_completed
from unittest import TestCase

import quorate.asyncio
from fake_cluster import Cluster, tls_with_new_certificate
from quorate import NoAnswer, Redis, SessionExpired
from redis import ConnectionPool
from redis.backoff import NoBackoff
from redis.exceptions import ResponseError
from redis.retry import Retry

try:
    from redis.cache import CacheConfig
except ImportError:
    CacheConfig = None

expect = TestCase()


def a_lost_answer(cluster):
    db = Redis(cluster.addresses)
    for fault in ("cut", "silent"):
        cluster.break_at("INCRBY", fault)
        assert db.incr("n") == int(db.get("n"))
    assert db.get("n") == b"2"


def a_retry_of_the_library(cluster):
    db = Redis(cluster.addresses)
    db.get("n")
    db.set_retry(Retry(NoBackoff(), 3))
    cluster.break_at("INCRBY", "cut")
    assert [db.incr("n"), db.incr("n")] == [1, 2]


def an_idle_connection_breaks(cluster):
    db = Redis(cluster.addresses)
    for turn in range(1, 4):
        assert db.incr("n") == turn
        cluster.cut()


def pipelines(cluster):
    db = Redis(cluster.addresses)
    for _ in range(2):
        cluster.break_at("INCRBY", "cut")
        pipeline = db.pipeline(transaction=False)
        for _ in range(5000):
            pipeline.incr("n")
        before = int(db.get("n") or 0)
        assert pipeline.execute() == list(range(before + 1, before + 5001))


def reading_a_stream(cluster):
    """Entries that are added while no connection waits must not be missed."""
    db = Redis(cluster.addresses)
    db.xadd("s", {"old": 1})
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(db.xread, {"s": "$"}, block=0)
        cluster.wait_until(lambda: any("BLOCK" in words for words in cluster.received))
        time.sleep(1.5)
        with cluster.changed:
            cluster.cut()
            cluster.streams["s"].append((2, ("new", "1")))
        found = answer.result()
    entries = found[b"s"][0] if isinstance(found, dict) else found[0][1]
    assert entries == [(b"2-0", {b"new": b"1"})], found
    assert sum("BLOCK" in words for words in cluster.received) == 2


def waiting_on_a_silent_server(cluster):
    db = Redis(cluster.addresses, single_connection_client=True)
    db.get("n")
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(db.blpop, "q", 0)
        cluster.wait_until(lambda: cluster.count("BLPOP"))
        for server in cluster.servers:
            server.is_silent = any(other.session for other in server.connections)
        Redis(cluster.addresses).rpush("q", "job")
        started = time.monotonic()
        assert answer.result() == (b"q", b"job")
        assert time.monotonic() - started < 5
    assert db.get("n") is None


def waiting_on_a_silent_server_with_asyncio(cluster):
    async def run():
        db = quorate.asyncio.Redis(cluster.addresses)
        cluster.lists["q"] = ["job"]
        cluster.break_at("BLPOP", "silent")
        assert await db.blpop("q", 1) == (b"q", b"job")
        assert await db.get("n") is None
        cluster.break_at("INCRBY", "cut")
        assert [await db.incr("n"), await db.incr("n")] == [1, 2]
        # A cancelled command: the next one must not get its answer.
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(db.blpop("q", 0), 0.1)
        assert await db.incr("n") == 3
        await close(db)

    asyncio.run(run())


def reading_a_stream_with_asyncio(cluster):
    async def run():
        db = quorate.asyncio.Redis(cluster.addresses)
        reading = asyncio.create_task(db.xread({"s": "$"}, block=0))
        while not any("BLOCK" in words for words in cluster.received):
            await asyncio.sleep(0.01)
        await asyncio.sleep(1.5)
        with cluster.changed:
            cluster.cut()
            cluster.streams["s"].append((1, ("new", "1")))
        found = await reading
        entries = found[b"s"][0] if isinstance(found, dict) else found[0][1]
        assert entries == [(b"1-0", {b"new": b"1"})], found
        await close(db)

    asyncio.run(run())


async def close(db):
    # Its name until 5.0.1 of redis-py.
    await getattr(db, "aclose", db.close)()


def cached_keys(cluster):
    if CacheConfig is None:
        return
    db = Redis(cluster.addresses, protocol=3, cache_config=CacheConfig())
    other = Redis(cluster.addresses)
    for turn in range(3):
        other.set("key", f"{turn}")
        assert db.get("key") == f"{turn}".encode()
        cluster.break_at(["INCRBY", "GET", "INCRBY"][turn], "cut")
        assert db.incr("n") == turn + 1
        assert db.get("n") == f"{turn + 1}".encode()
        other.set("key", "new")
        assert db.get("key") == b"new"


def administration(cluster):
    """These commands would harm others if they were repeated on each connection."""
    db = Redis(cluster.addresses)
    db.execute_command("CLIENT", "PAUSE", 1, "WRITE")
    db.execute_command("CLIENT", "KILL", "TYPE", "pubsub")
    for _ in range(3):
        cluster.cut()
        db.get("n")
    assert cluster.count("CLIENT", "PAUSE") == cluster.count("CLIENT", "KILL") == 1


def subscribers(cluster):
    """They wait longer than the time-out of the library, and come back after a broken connection."""
    db = Redis(cluster.addresses, socket_timeout=0.3)
    subscriber = db.pubsub(ignore_subscribe_messages=True)
    subscriber.subscribe("news")
    started = time.monotonic()
    while time.monotonic() - started < 1.5:
        before = time.monotonic()
        assert subscriber.get_message(timeout=0.2) is None
        assert time.monotonic() - before < 1
    threading.Timer(1.5, db.publish, ("news", "first")).start()
    messages = subscriber.listen()
    assert next(messages)["data"] == b"first"
    assert cluster.count("SUBSCRIBE") == 1
    threading.Timer(0.3, cluster.cut).start()
    with ThreadPoolExecutor() as pool:
        second = pool.submit(next, messages)
        cluster.wait_until(lambda: sum(words[0] == "SUBSCRIBE" for words in cluster.received) == 2)
        # Another thread can subscribe meanwhile.
        subscriber.subscribe("more")
        cluster.wait_until(lambda: ["SUBSCRIBE", "more"] in cluster.received)
        db.publish("more", "second")
        assert second.result()["data"] == b"second"


def with_tls(_):
    """Large values, because what is decrypted already no longer wakes who waits for the socket."""
    with tempfile.TemporaryDirectory() as folder:
        key, certificate = f"{folder}/key", f"{folder}/certificate"
        cluster = Cluster(tls_with_new_certificate(key, certificate, "IP:127.0.0.1"))
        value = b"v" * 3_000_000
        options = {"ssl": True, "ssl_ca_certs": certificate, "password": "secret"}
        db = Redis(cluster.addresses, **options)
        for turn, fault in enumerate(("cut", "silent"), 1):
            cluster.break_at("INCRBY", fault)
            assert db.incr("n") == turn
            assert db.set("key", value) is True
            assert db.get("key") == value
        cluster.set_silent(False)

        async def run():
            db = quorate.asyncio.Redis(cluster.addresses, **options)
            for turn, fault in enumerate(("cut", "silent"), 3):
                cluster.break_at("INCRBY", fault)
                assert await db.incr("n") == turn
                assert await db.get("key") == value
            await close(db)

        asyncio.run(run())


def nobody_answers(cluster):
    db = Redis(cluster.addresses, retry_for=1)
    assert db.incr("n") == 1
    cluster.set_silent(True)
    with expect.assertRaisesRegex(NoAnswer, "may have run"):
        db.incr("n")
    cluster.set_silent(False)
    assert db.incr("n") == 3


def splits_in_a_row(cluster):
    """The pauses between the attempts add up to more than `retry_for`."""
    db = Redis(cluster.addresses, retry_for=2)
    refusal = "TRYAGAIN the number of groups has grown to {} since this connection began"
    cluster.errors["INCRBY"] = [refusal.format(groups) for groups in range(2, 17)]
    assert db.incr("n") == 1
    cluster.errors["INCRBY"] = [refusal.format(16)] * 1_000
    with expect.assertRaises(NoAnswer):
        db.incr("n")


def a_command_that_closes_connections(cluster):
    """It is not repeated forever, because no server wants it. Only connections that end within a second count."""

    async def run():
        db = quorate.asyncio.Redis(cluster.addresses)
        with expect.assertRaisesRegex(NoAnswer, "have closed the connection"):
            await db.set("key", "bad")
        assert await db.incr("n") == 2
        await close(db)

    db = Redis(cluster.addresses)
    cluster.break_at("SET", "always cut")
    with expect.assertRaisesRegex(NoAnswer, "have closed the connection") as failure:
        db.set("key", "bad")
    assert f"127.0.0.1:{cluster.last_cutter.port}." in str(failure.exception), failure.exception
    assert cluster.count("SET") == 3
    assert db.incr("n") == 1
    asyncio.run(run())


def a_session_ends_before_the_answer(cluster):
    """A laptop sleeps for longer than a session lives. Each command of a pipeline gets its error."""

    def check(answers):
        assert [type(answer) for answer in answers] == [SessionExpired] * 2, answers
        assert "SESSIONEXPIRED the session has ended" in str(answers[0])
        cluster.expired = 0

    async def run():
        db = quorate.asyncio.Redis(cluster.addresses)
        await db.incr("n")
        cluster.break_at("INCRBY", "cut")
        cluster.expired = cluster.sessions
        check(await db.pipeline(transaction=False).incr("n").incr("n").execute(raise_on_error=False))
        assert await db.incr("n") == 6
        await close(db)

    db = Redis(cluster.addresses)
    db.incr("n")
    cluster.break_at("INCRBY", "cut")
    cluster.expired = cluster.sessions
    check(db.pipeline(transaction=False).incr("n").incr("n").execute(raise_on_error=False))
    assert db.incr("n") == 3
    asyncio.run(run())


def a_command_that_ends_servers(_):
    """It is not sent to the third one, and the next command is."""

    refusal = "two servers have crashed during this command"

    async def run(cluster):
        db = quorate.asyncio.Redis(cluster.addresses)
        assert await db.incr("n") == 1
        with expect.assertRaisesRegex(ResponseError, refusal):
            await db.set("key", "bad")
        assert cluster.count("SET") == 2
        assert await db.incr("n") == 2
        await close(db)

    clusters = [Cluster(servers=3), Cluster(servers=3)]
    for cluster in clusters:
        cluster.break_at("SET", "crash")
    db = Redis(clusters[0].addresses)
    assert db.incr("n") == 1
    with expect.assertRaisesRegex(ResponseError, refusal):
        db.set("key", "bad")
    assert clusters[0].count("SET") == 2
    assert db.incr("n") == 2
    asyncio.run(run(clusters[1]))


def a_killed_process_leaves_its_session_not_for_long(cluster):
    for retry_for, ttl in ((30, "120000"), (3600, "7260000"), (1e9, "86400000")):
        Redis(cluster.addresses, retry_for=retry_for).incr("n")
        assert ["SESSION", "OPEN", "TTL", ttl] in cluster.received


def other_ways_to_a_client(cluster):
    db = Redis(cluster.addresses)
    pool = ConnectionPool(host="127.0.0.1", port=cluster.servers[0].port)
    clients = [db.client(), Redis(connection_pool=db.connection_pool), Redis.from_pool(pool)]
    for turn, client in enumerate(clients, 1):
        cluster.break_at("INCRBY", "cut")
        assert client.incr("n") == turn
    url = f"redis://{cluster.addresses}?db=2"
    assert Redis.from_url(url).connection_pool.connection_kwargs["db"] == 2
    with expect.assertRaisesRegex(ValueError, "redis://"):
        Redis.from_url("unix:///tmp/redis")


def a_saved_session(cluster):
    """A program that has received no answer sends the command again."""
    steps = Redis(cluster.addresses, retry_for=0.5).continued()
    saved = steps.state()
    assert steps.incr("n") == 1
    cluster.set_silent(True)
    with contextlib.suppress(NoAnswer):
        steps.incr("n")
    cluster.set_silent(False)
    assert [steps.incr("n"), steps.incr("n")] == [2, 3]
    again = Redis(cluster.addresses).continued(saved)
    assert [again.incr("n") for _ in range(4)] == [1, 2, 3, 4]


def a_process_continues_after_fork(cluster):
    for db in (Redis(cluster.addresses), Redis(cluster.addresses, single_connection_client=True)):
        before = db.incr("n")
        child = os.fork()
        if child == 0:
            status = 1
            try:
                status = 0 if db.incr("child") > 0 else 1
            finally:
                os._exit(status)
        assert [db.incr("n"), db.incr("n")] == [before + 1, before + 2]
        assert os.waitpid(child, 0)[1] == 0
    assert db.get("child") == b"2"


class Stopped(Exception):
    """The handler of a signal raises it, for example at a time limit."""


def signals(cluster):
    """Signals come at any time. The next command must not get the answer of the one that was stopped."""

    def stop(*_):
        raise Stopped

    signal.signal(signal.SIGALRM, stop)
    for is_single in (False, True):
        db = Redis(cluster.addresses, single_connection_client=is_single)
        for turn in range(300):
            try:
                signal.setitimer(signal.ITIMER_REAL, 1e-5 + turn % 50 * 1e-5)
                for _ in range(20):
                    db.get("never")
            except Stopped:
                pass
            finally:
                signal.setitimer(signal.ITIMER_REAL, 0)
            assert db.set("key", f"{turn}") is True
            assert db.get("key") == f"{turn}".encode()


# Only the first thread gets signals, and no other one should run during a fork.
# The last scenario counts attempts by the clock, and other threads would delay them.
ALONE = [a_process_continues_after_fork, signals, a_command_that_closes_connections]
SCENARIOS = [
    a_lost_answer,
    a_retry_of_the_library,
    an_idle_connection_breaks,
    pipelines,
    reading_a_stream,
    waiting_on_a_silent_server,
    waiting_on_a_silent_server_with_asyncio,
    reading_a_stream_with_asyncio,
    cached_keys,
    administration,
    subscribers,
    with_tls,
    nobody_answers,
    splits_in_a_row,
    a_command_that_ends_servers,
    a_session_ends_before_the_answer,
    a_killed_process_leaves_its_session_not_for_long,
    other_ways_to_a_client,
    a_saved_session,
]


def main(names):
    def chosen(scenarios):
        return [scenario for scenario in scenarios if not names or scenario.__name__ in names]

    for scenario in chosen(ALONE):
        scenario(Cluster())
    threads = ThreadPoolExecutor(len(SCENARIOS))
    running = [threads.submit(scenario, Cluster()) for scenario in chosen(SCENARIOS)]
    failures = [scenario.exception() for scenario in as_completed(running)]
    for failure in filter(None, failures):
        traceback.print_exception(failure)
    print("all faults ok" if not any(failures) else "some failed", flush=True)
    # Without waiting for the threads of the servers.
    os._exit(any(failures))


if __name__ == "__main__":
    main(sys.argv[1:])
