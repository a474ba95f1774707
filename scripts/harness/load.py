"""Sources of load: `quorate-bench`, Redis's own tools, and a client that writes in the background."""

import json
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Self

from harness.client import Client
from harness.processes import Process
from harness.script import BENCH
from harness.servers import Cluster, Server, addresses
from harness.steps import Failed, require, run, wait_until

# A start and an end, by `time.monotonic`.
Period = tuple[float, float]


class Bench(Process):
    """Starts `quorate-bench`, with its clients at these servers or else at the leader. By default, it has no warm-up."""

    def __init__(self, cluster: Cluster, workload: str, *options: object, servers: Sequence[Server] = (), warm_up: str = "0s") -> None:
        command = [BENCH, workload, "--servers", addresses(servers or [cluster.leader()]), "--protocol", cluster.protocol]
        super().__init__(cluster.scope, f"bench-{cluster.name}", [*command, "--json", "-", "--warm-up", warm_up, *options], stdout=subprocess.PIPE)
        self.start()

    def result(self, *, allows_errors: bool = False) -> dict[str, Any]:
        """Waits for the end. Returns the figures, and the description of the machine."""
        output, _ = self.child.communicate()
        require(output, f"quorate-bench has measured nothing: {self.last_line()}")
        report = json.loads(output)
        figures: dict[str, Any] = report["runs"][0] | {"machine": report["machine"]}
        if not allows_errors and (figures["errors"] or figures["not_found"]):
            raise Failed(f"{self.name}: errors {figures['error_classes']}, {figures['not_found']} keys not found")
        return figures


def redis_benchmark(server: Server, *words: object) -> tuple[float, float]:
    """The commands per second, and their median latency in milliseconds. An error reply ends the measurement."""
    output = run("redis-benchmark", "-p", server.port, "--csv", *words)
    per_second, _mean, _least, median, *_higher = (float(cell.strip('"')) for cell in output.strip().split(",")[-7:])
    return per_second, median


def pipe_seconds(server: Server, commands: Iterable[bytes]) -> float:
    """The time that `redis-cli --pipe` needs for these encoded commands."""
    path = server.scope.directory / "commands"
    with path.open("wb") as file:
        file.writelines(commands)
    with path.open("rb") as file:
        begun = time.perf_counter()
        done = subprocess.run(["redis-cli", "-p", str(server.port), "--pipe"], stdin=file, capture_output=True, text=True, check=False)
        seconds = time.perf_counter() - begun
    path.unlink()
    require(done.returncode == 0 and "errors: 0," in done.stdout, f"redis-cli --pipe has failed: {done.stdout}{done.stderr[:500]}")
    return seconds


class Writer:
    """A client that calls `write` again and again, until the `with` statement ends. Its first error is raised then.

    `write` gets the connection, and the number of the call from 1 on.
    """

    def __init__(self, server: Server, write: Callable[[Client, int], object], pace_seconds: float = 0) -> None:
        self.client, self.write, self.pace_seconds = server.connect(), write, pace_seconds
        self.periods: list[Period] = []
        self.error: Exception | None = None
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.is_over.set()
        # After another failure, the server may never answer.
        if kind is None:
            self.thread.join()
            self.check()

    def run(self) -> None:
        try:
            with self.client:
                while not self.is_over.wait(self.pace_seconds):
                    begun = time.monotonic()
                    self.write(self.client, len(self.periods) + 1)
                    self.periods.append((begun, time.monotonic()))
        except Exception as error:  # noqa: BLE001
            self.error = error

    def check(self) -> None:
        require(self.error is None, f"write {len(self.periods) + 1} has failed: {self.error!r}")

    def await_writes(self, count: int) -> None:
        goal = len(self.periods) + count
        wait_until("more writes", lambda: len(self.periods) >= goal or self.error)
        self.check()

    def longest_seconds(self, since: float = 0) -> float:
        """The time of the longest call that has ended after `since`."""
        return max((end - begun for begun, end in self.periods if end > since), default=0.0)
