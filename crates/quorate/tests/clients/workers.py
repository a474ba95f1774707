"""RQ with our client library: a pool of workers, and a scheduler. Argument: the addresses of all servers."""

import operator
import sys
from datetime import timedelta

import rq
from quorate import Redis
from rq.worker_pool import WorkerPool


def main(servers):
    db = Redis(servers)
    queue = rq.Queue(connection=db)
    jobs = [queue.enqueue(operator.mul, number, number) for number in range(10)]
    WorkerPool([queue], connection=db, num_workers=2).start(burst=True, logging_level="ERROR")
    assert [job.latest_result().return_value for job in jobs] == [number**2 for number in range(10)]

    # The scheduler is a process of its own.
    later = queue.enqueue_in(timedelta(0), operator.mul, 6, 7)
    worker = rq.Worker([queue], connection=db)
    worker.work(burst=True, with_scheduler=True, logging_level="ERROR")
    assert later.latest_result().return_value == 42
    print("all jobs ok")


if __name__ == "__main__":
    main(sys.argv[1])
