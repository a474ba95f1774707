"""Celery with our client library as its broker: servers and workers are killed, and each job runs as its settings promise.

Argument: the addresses of all servers. Prints "now" when the servers should die.
"""

import collections
import os
import signal
import subprocess
import sys
import time

from celery import Celery, chord
from quorate import Redis

SERVERS = os.environ.setdefault("SERVERS", sys.argv[1])
JOBS = 1500
URL = f"redis://{SERVERS}/1"

db = Redis(SERVERS, decode_responses=True)
app = Celery("celery_jobs", broker=URL, backend=f"quorate.celery:Backend+{URL}")
app.conf.update(
    broker_transport="quorate.celery:Transport",
    broker_transport_options={"visibility_timeout": 12},
    task_reject_on_worker_lost=True,
    worker_prefetch_multiplier=2,
)


@app.task(ignore_result=True)
def note(number):
    db.rpush("runs", number)


@app.task
def square(number):
    return number**2


@app.task
def total(numbers):
    return sum(numbers)


def hang(name):
    """The worker dies during the first run."""
    if db.incr(name) == 1:
        db.rpush("hanging", os.getppid())
        time.sleep(3600)


@app.task(acks_late=True, ignore_result=True)
def late():
    hang("late")


@app.task(ignore_result=True)
def early():
    hang("early")


def start_worker(*options):
    command = [sys.executable, "-m", "celery", "-A", "celery_jobs", "worker", "-c", "2", "-l", "ERROR", *options]
    folder = os.path.dirname(os.path.abspath(__file__))
    return subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, stderr=sys.stderr, start_new_session=True)


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, condition
        time.sleep(0.05)


def main():
    workers = [start_worker("-n", f"{number}@test") for number in range(2)]
    try:
        assert square.delay(3).get(timeout=60, interval=0.01) == 9
        wait_until(lambda: len(app.control.ping(timeout=1)) == 2)
        print("now", flush=True)
        for number in range(JOBS):
            # Some begin later: their worker has them until then.
            note.apply_async([number], countdown=number % 50 == 0)
        result = chord(map(square.s, range(10)), total.s()).delay()
        assert result.get(timeout=60, interval=0.01) == 285
        wait_until(lambda: db.llen("runs") >= JOBS)

        early.delay()
        late.delay()
        wait_until(lambda: db.llen("hanging") == 2)
        for worker in {int(pid) for pid in db.lrange("hanging", 0, -1)}:
            os.killpg(worker, signal.SIGKILL)
        workers.append(start_worker("-n", "last@test"))
        wait_until(lambda: db.get("late") == "2")
        assert square.delay(4).get(timeout=60, interval=0.01) == 16
        assert db.get("early") == "1"
        runs = collections.Counter(map(int, db.lrange("runs", 0, -1)))
        doubled = [number for number, count in runs.items() if count > 1]
        assert runs.keys() == set(range(JOBS)) and not doubled, (JOBS - len(runs), doubled)
    finally:
        for worker in workers:
            if worker.poll() is None:
                os.killpg(worker.pid, signal.SIGKILL)
    print("all applications ok")


if __name__ == "__main__":
    main()
