"""A consumer group, and a queue that keeps its results in streams. They are connected to a follower, and the leader dies while
they run.

Argument: the port. Prints "now" when the leader should die. No call may fail, and no job may be lost or done twice.
"""

import operator
import os
import sys
import threading
import time

import redis
import rq

ROUNDS = 12
JOBS = 20

DATABASE = int(os.environ.get("FIRST_DATABASE", "0"))
client = redis.Redis(port=int(sys.argv[1]), db=DATABASE, decode_responses=True)


def consume(name, done):
    # Until all jobs are done. While there is no leader, none arrive.
    end = time.monotonic() + 30
    while len(done) < JOBS and time.monotonic() < end:
        streams = client.xreadgroup("group", name, {"jobs": ">"}, count=3, block=300)
        for entry, fields in streams[0][1] if streams else []:
            done.append(int(fields["job"]))
            assert client.xack("jobs", "group", entry) == 1


def group(round):
    done = []
    consumers = [threading.Thread(target=consume, args=(f"consumer {number}", done)) for number in range(3)]
    for consumer in consumers:
        consumer.start()
    for job in range(JOBS):
        client.xadd("jobs", {"job": round * JOBS + job}, maxlen=1000)
    for consumer in consumers:
        consumer.join()
    assert sorted(done) == list(range(round * JOBS, (round + 1) * JOBS)), done
    assert client.xpending("jobs", "group")["pending"] == 0


connection = redis.Redis(port=int(sys.argv[1]), db=DATABASE)
queue = rq.Queue(connection=connection)
worker = rq.SimpleWorker([queue], connection=connection)


def results(round):
    jobs = [queue.enqueue(operator.add, number, round) for number in range(JOBS)]
    worker.work(burst=True, logging_level="ERROR")
    assert [job.latest_result().return_value for job in jobs] == [number + round for number in range(JOBS)]


client.xgroup_create("jobs", "group", mkstream=True)
for round in range(ROUNDS):
    if round == 2:
        print("now", flush=True)
    group(round)
    results(round)
print("all applications ok")
