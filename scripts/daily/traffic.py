"""Runs the programs of the applications at their rates, and records each request."""

import contextlib
import itertools
import os
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from harness.processes import Process
from harness.script import ROOT
from harness.steps import require, wait_until

from daily.applications import Application, Outcome
from daily.installation import Installation

# After a pause, a worker catches up with the requests of at most this time.
BACKLOG_SECONDS_MAX = 5
PROGRESS_REQUESTS = 10


@dataclass(frozen=True)
class Request:
    """The times are those of `time.monotonic`."""

    application: str
    number: int
    begun: float
    ended: float
    outcome: Outcome
    details: str


class Worker:
    """One process of an application, and the thread that sends it requests."""

    def __init__(self, installation: Installation, application: Application, numbers: Iterator[int], requests: list[Request]) -> None:
        self.application, self.numbers, self.requests = application, numbers, requests
        modules = [ROOT / "scripts", ROOT / "clients/python/src", *filter(None, [os.environ.get("PYTHONPATH")])]
        environment = os.environ | {"SETTINGS": str(installation.settings_file(application)), "PYTHONPATH": os.pathsep.join(map(str, modules))}
        self.process = Process(
            installation.scope, application.name, application.command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ).start()
        self.served = 0
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        child, due = self.process.child, time.monotonic()
        assert child.stdin is not None and child.stdout is not None
        with contextlib.suppress(BrokenPipeError), child.stdin:
            while not self.is_over.wait(due - time.monotonic()):
                number, begun = next(self.numbers), time.monotonic()
                print(number, file=child.stdin, flush=True)
                if not (line := child.stdout.readline().strip()):
                    return
                word, _, details = line.partition(" ")
                self.requests.append(Request(self.application.name, number, begun, time.monotonic(), Outcome(word), details))
                self.served += 1
                interval = self.application.workers / self.application.requests_per_second
                due = max(due + interval, time.monotonic() - BACKLOG_SECONDS_MAX)

    def await_requests(self, goal: int) -> None:
        def has_served() -> bool:
            self.process.check_running()
            return self.served >= goal

        wait_until(f"{self.application.name} serves more requests", has_served)

    def await_end(self) -> None:
        wait_until(f"{self.application.name} ends", self.process.has_ended)
        self.thread.join()
        require(self.process.child.returncode == 0, f"{self.application.name} has ended with {self.process.child.returncode}: {self.process.last_line()}")


class Traffic:
    def __init__(self, installation: Installation, applications: Sequence[Application]) -> None:
        self.installation, self.applications = installation, applications
        self.numbers = {application.name: itertools.count() for application in applications}
        self.requests: list[Request] = []
        self.workers: list[Worker] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Starts all applications. At the end of the `with` statement, they finish their requests and leave."""
        self.workers = []
        try:
            # One after the other, because a start needs much more processor time than a request.
            for application in self.applications:
                for _ in range(application.workers):
                    self.workers.append(Worker(self.installation, application, self.numbers[application.name], self.requests))
                    self.workers[-1].await_requests(1)
            self.await_progress()
            yield
            self.await_progress()
        finally:
            for worker in self.workers:
                worker.is_over.set()
        for worker in self.workers:
            worker.await_end()

    def await_progress(self) -> None:
        """Waits until each worker has served further requests, whatever their outcomes."""
        for worker, goal in [(worker, worker.served + PROGRESS_REQUESTS) for worker in self.workers]:
            worker.await_requests(goal)

    def continue_until(self, instant: float) -> None:
        """Lets the applications work until this time of `time.monotonic`, and fails at once if one of them ends."""
        while (left := instant - time.monotonic()) > 0:
            for worker in self.workers:
                worker.process.check_running()
            time.sleep(min(left, 1))
