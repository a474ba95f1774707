"""Pipelines and commands over three groups, until standard input ends. Each write must run once.

Arguments: the addresses of proxies with --parallel-groups.
"""

import itertools
import sys
import threading

from quorate import Redis

# One in each group.
LISTS = [f"{{{tag}}}python" for tag in "bca"]
PIPELINE = 10

db = Redis(sys.argv[1], decode_responses=True)
reader = threading.Thread(target=sys.stdin.read, daemon=True)
reader.start()
for turn in itertools.takewhile(lambda _: reader.is_alive(), itertools.count()):
    numbers = range(turn * PIPELINE, (turn + 1) * PIPELINE)
    pipeline = db.pipeline(transaction=False)
    for number, name in itertools.product(numbers, LISTS):
        pipeline.rpush(name, number)
    values = {f"python:{number}": str(number) for number in numbers}
    pipeline.mset(values).delete(*values).mset(values)
    *lengths, stored, deleted, _ = pipeline.execute(raise_on_error=False)
    assert lengths == [number + 1 for number in numbers for _ in LISTS], (turn, lengths)
    assert (stored, deleted, db.mget(values)) == (True, PIPELINE, list(values.values())), (stored, deleted)
for name in LISTS:
    assert db.lrange(name, 0, -1) == [str(number) for number in range(numbers.stop)], name
print("all applications ok")
