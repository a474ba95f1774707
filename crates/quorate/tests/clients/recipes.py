"""Runs the Python code of docs/guides/recipes.md while a server is killed. Arguments: the page, and the addresses of the servers."""

import re
import sys

import redis
from quorate import Redis


def main(page, servers):
    with open(page, encoding="utf-8") as file:
        blocks = re.findall(r"```python\n(.*?)```", file.read(), re.DOTALL)
    recipes = {"redis": redis}
    for block in blocks:
        exec(block, recipes)  # noqa: S102 (code of this repository)
    db = Redis.from_url(f"redis://{servers}/0", decode_responses=True)
    db.set("stock:book", 150)
    copy, position = {}, "0"
    print("now", flush=True)
    for turn in range(1, 201):
        assert recipes["acquire"](db, "door", "me", 60_000) == turn
        assert recipes["acquire"](db, "door", "you", 60_000) is None
        recipes["release"](db, "door", "me")
        assert recipes["pay"](db, turn, "mine", 3)
        assert not recipes["pay"](db, turn, "mine", 3)
        assert recipes["is_allowed"](db, "me", 150, 600) == (turn <= 150)
        assert recipes["sell"](db, "book", turn) == (turn <= 150)
        db.rpush("jobs", turn)
        job = recipes["next_job"](db, "worker")
        assert [job, recipes["next_job"](db, "worker")] == [str(turn), str(turn)]
        recipes["finish"](db, "worker", job)
        db.set(f"user:{turn % 7}", turn)
        if turn % 10 == 0:
            db.delete("user:3")
        position = recipes["follow"](db, copy, position)
        users = sorted(db.scan_iter("user:*", count=10_000))
        assert copy == dict(zip(users, db.mget(users), strict=True)), (copy, position)
    # The change feed leaves out a value of this size.
    db.set("user:1", "x" * 2_000_000)
    recipes["follow"](db, copy, position)
    assert len(copy["user:1"]) == 2_000_000
    assert db.get("account:mine") == "-600"
    assert db.lrange("orders", 0, -1) == [str(turn) for turn in range(1, 151)]
    print("all applications ok")


main(*sys.argv[1:])
