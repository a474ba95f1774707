"""A shop whose servers die: each order must be counted once. Prints "now" when the first server may die.

Arguments: the least number of orders, and the addresses of the servers. More orders follow until standard input ends, which says
that no more servers will die.
"""

import asyncio
import itertools
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import quorate.asyncio
from quorate import Redis
from redis import WatchError

WORKERS = 8
STOCK = 1_000_000_000
DATABASE = int(os.environ.get("FIRST_DATABASE", "0"))


def order(db, name):
    """Decrements the stock and adds to the log, in one of four ways."""
    way = int(name) % 4
    if way == 0:
        with db.pipeline() as pipeline:
            assert pipeline.decr("stock").rpush("log", name).execute()[0] >= 0
    elif way == 1:
        with db.pipeline(transaction=False) as pipeline:
            pipeline.decr("stock").rpush("log", name).execute()
    elif way == 2:
        db.decr("stock")
        db.eval("return redis.call('rpush', KEYS[1], ARGV[1])", 1, "log", name)
    else:
        while True:
            with db.pipeline() as pipeline:
                pipeline.watch("stock")
                stock = int(pipeline.get("stock"))
                pipeline.multi()
                pipeline.set("stock", stock - 1).rpush("log", name)
                try:
                    pipeline.execute()
                    return
                except WatchError:
                    pass


def work(db, worker, orders_min, calm):
    """Returns the number of its orders."""
    for taken, number in enumerate(itertools.count(worker, WORKERS)):
        if number >= orders_min and calm.is_set():
            return taken
        name = str(number)
        order(db, name)
        db.rpush("jobs", name)
        assert db.blmove("jobs", "done", 5) is not None


def close_session_of(db, connection):
    """It ends as it does when it is idle for long."""
    assert db.execute_command("SESSION", "CLOSE", connection.state().partition(":")[0])


def lose_session_while_watching(db):
    """Another client changes a watched key. The session ends before `EXEC`."""
    db.set("kept", 1)
    with db.pipeline() as pipeline:
        pipeline.watch("kept")
        db.set("kept", 2)
        close_session_of(db, pipeline.connection)
        pipeline.multi()
        pipeline.set("kept", 3)
        try:
            pipeline.execute()
        except WatchError:
            return
    raise AssertionError("an update was lost")


def lose_session_in_a_pipeline(db):
    """A command that has run before must not run again in the next session."""
    with db.pipeline() as pipeline:
        pipeline.watch("before")
        session = pipeline.connection.state().partition(":")[0]
    # This one gets the same connection.
    pipeline = db.pipeline(transaction=False)
    pipeline.incr("before").execute_command("SESSION", "CLOSE", session)
    assert pipeline.incr("after").execute() == [1, "OK", 1]
    assert [db.get("before"), db.get("after")] == ["1", "1"]


async def concurrently(servers):
    """The client for asyncio."""
    db = quorate.asyncio.Redis(servers, db=DATABASE, decode_responses=True)

    async def count(pipeline):
        value = int(await pipeline.get("count") or 0)
        pipeline.multi()
        pipeline.set("count", value + 1)

    await asyncio.gather(*[db.transaction(count, "count") for _ in range(10)])
    assert await db.get("count") == "10"
    assert await db.blpop("nothing", 0.1) is None
    steps = await db.continued()
    saved = steps.state()
    for client in (steps, await db.continued(saved)):
        assert await client.incr("count") == 11
        assert await client.pipeline().incr("count").execute() == [12]
        await client.aclose()
    await db.aclose()


class Stopped(BaseException):
    """The handler of a signal raises it, for example at a time limit."""


def stop_a_command(db):
    def stop(*_, **__):
        raise Stopped

    read, db.parse_response = db.parse_response, stop
    try:
        db.incr("stopped")
        raise AssertionError("it was not stopped")
    except Stopped:
        db.parse_response = read
    # This must not get the answer of the other command.
    assert db.set("after", "it") is True
    assert db.get("after") == "it"


def main():
    orders_min, servers = int(sys.argv[1]), sys.argv[2]
    db = Redis(servers, db=DATABASE, decode_responses=True)
    db.set("stock", STOCK)
    calm = threading.Event()
    with ThreadPoolExecutor(WORKERS) as workers:
        done = [workers.submit(work, db, worker, orders_min, calm) for worker in range(WORKERS)]
        print("now", flush=True)
        sys.stdin.read()
        calm.set()
        orders = sum(worker.result() for worker in done)
    log = db.lrange("log", 0, -1)
    counts = (db.get("stock"), len(log), len(set(log)), db.llen("jobs"), len(set(db.lrange("done", 0, -1))))
    assert counts == (str(STOCK - orders), orders, orders, 0, orders), counts

    # A program that has restarted continues where it was.
    steps = db.continued()
    saved = steps.state()
    assert [steps.incr("steps"), steps.incr("steps")] == [1, 2]
    again = db.continued(saved)
    assert [again.incr("steps"), again.incr("steps"), again.incr("steps")] == [1, 2, 3]
    steps = db.continued()
    saved = steps.state()
    for client in (steps, db.continued(saved)):
        assert client.incr("steps") == 4
        assert client.pipeline().incr("steps").execute() == [5]
        assert client.pipeline(transaction=False).incr("steps").get("steps").execute()[0] == 6
        try:
            client.pipeline().watch("steps")
        except ValueError:
            continue
        raise AssertionError("after a restart, the watched key would have changed")
    lose_session_while_watching(db)
    lose_session_in_a_pipeline(db)
    stop_a_command(db)
    asyncio.run(concurrently(servers))
    print("all applications ok", flush=True)


main()
