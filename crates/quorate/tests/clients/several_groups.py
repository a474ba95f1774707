"""A shop, its queues and a leaderboard in each of three groups, until standard input ends. Argument: the addresses of the proxies.

Only what belongs to group 2 may get errors, because that one dies.
"""

import itertools
import os
import sys
import threading
import traceback

from quorate import Redis
from redis import RedisError

TAGS = ["b", "c", "a"]
# One in each group.
DATABASES = [2, 1, 3]
MORTAL = "c"
SERVERS = sys.argv[1]

db = Redis(SERVERS, decode_responses=True)
boards = {tag: Redis(SERVERS, db=number, decode_responses=True) for tag, number in zip(TAGS, DATABASES, strict=True)}
ends = threading.Event()
done, doubtful = {}, {}


def pay(tag, number):
    db.pipeline().incr(f"{{{tag}}}paid").rpush(f"{{{tag}}}payments", number).execute()


def work(tag, number):
    db.rpush(f"{{{tag}}}jobs", number)
    assert db.blmove(f"{{{tag}}}jobs", f"{{{tag}}}finished", 5) is not None
    db.incr(f"{{{tag}}}worked")


def score(tag, number):
    # No tags are needed here.
    boards[tag].pipeline().zincrby("board", 1, f"player {number % 7}").rpush("games", number).execute()
    db.incr(f"{{{tag}}}scored")


def spread(_, number):
    """One connection for two groups."""
    db.pipeline(transaction=False).rpush("{b}spread", number).rpush("{a}spread", number).execute()


def repeat(step, tag):
    done[step, tag], doubtful[step, tag] = [], []
    for number in itertools.takewhile(lambda _: not ends.wait(0.02), itertools.count()):
        try:
            step(tag, number)
            done[step, tag].append(str(number))
        except Exception as error:  # noqa: BLE001
            if tag != MORTAL or not isinstance(error, RedisError):
                traceback.print_exc()
                os._exit(1)
            doubtful[step, tag].append(str(number))


def check(step, tag, found):
    """Each confirmed number is there once, and the others at most once."""
    assert len(set(found)) == len(found), (step, tag, "a number is there twice")
    assert [number for number in found if number not in doubtful[step, tag]] == done[step, tag], (step, tag)


steps = [*itertools.product([pay, work, score], TAGS), (spread, "a")]
threads = [threading.Thread(target=repeat, args=step) for step in steps]
for thread in threads:
    thread.start()
sys.stdin.read()
ends.set()
for thread in threads:
    thread.join()
for tag in TAGS:
    payments, games = db.lrange(f"{{{tag}}}payments", 0, -1), boards[tag].lrange("games", 0, -1)
    check(pay, tag, payments)
    check(work, tag, db.lrange(f"{{{tag}}}finished", 0, -1) + db.lrange(f"{{{tag}}}jobs", 0, -1))
    check(score, tag, games)
    assert int(db.get(f"{{{tag}}}paid")) == len(payments)
    assert sum(points for _, points in boards[tag].zrange("board", 0, -1, withscores=True)) == len(games)
for tag in "ba":
    check(spread, "a", db.lrange(f"{{{tag}}}spread", 0, -1))
print(sum(map(len, done.values())), "steps,", sum(map(len, doubtful.values())), "errors in the group that has died")
print("all applications ok")
