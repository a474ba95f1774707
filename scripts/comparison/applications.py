"""Real applications with their usual libraries: two queues of jobs, and a rate limiter."""

import os
from pathlib import Path

from harness.servers import Server
from harness.steps import run

PROGRAMS = Path(__file__).parent / "programs"
# The jobs or requests of one measurement, which takes about a second.
JOBS = {"BullMQ": 3_000, "Sidekiq": 2_000, "rate limiter": 15_000}
SIDEKIQ_THREADS = 20


def seconds_of(name: str, server: Server, jobs: int) -> float:
    """The time until this number of jobs has been added and has run, without the start of the program."""
    server.call("FLUSHALL")
    if name == "Sidekiq":
        environment = os.environ | {"URL": server.url, "JOBS": str(jobs)}
        output = run("sidekiq", "--require", PROGRAMS / "jobs.rb", "--concurrency", SIDEKIQ_THREADS, env=environment)
    else:
        output = run("node", PROGRAMS / "jobs.cjs", "bullmq" if name == "BullMQ" else "limiter", server.url, jobs)
    return float(output.split()[-1])
