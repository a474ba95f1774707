"""RQ with our client library: connections are cut and servers die, and each job runs once.

Argument: the addresses of all servers. Prints "now" when the servers should die.
"""

import sys

import rq
from quorate import Redis

ROUNDS = 25
JOBS = 20

db = Redis(sys.argv[1])


def square(number):
    db.rpush("runs", number)
    return number**2


queue = rq.Queue(connection=db)
worker = rq.SimpleWorker([queue], connection=Redis(sys.argv[1]))
for round in range(ROUNDS):
    if round == 2:
        print("now", flush=True)
    numbers = range(round * JOBS, (round + 1) * JOBS)
    jobs = [queue.enqueue("__main__.square", number) for number in numbers]
    worker.work(burst=True, logging_level="ERROR")
    assert [job.latest_result().return_value for job in jobs] == [number**2 for number in numbers]
assert [int(run) for run in db.lrange("runs", 0, -1)] == list(range(ROUNDS * JOBS))
print("all applications ok")
