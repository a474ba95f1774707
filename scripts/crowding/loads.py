"""Busy applications, made from `redis-benchmark`."""

import contextlib
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from harness.client import encode
from harness.processes import Process
from harness.servers import Server
from harness.steps import wait_until

BUSY_DATABASE = 1
SLOW_SCRIPT = "local sum = 0 for i = 1, 300000 do sum = sum + i end return redis.call('SET', KEYS[1], sum)"


@dataclass(frozen=True)
class Load:
    name: str
    command: str
    options: Sequence[object]
    # The commands of a run that takes about a second. 0 if a server without admission control answers with errors.
    count: int = 0
    # What must exist before: the members of the set `members`, and further keys.
    members: int = 0
    keys: int = 0

    def prepare(self, server: Server) -> None:
        members = (encode("SADD", "members", f"member:{number}") for number in range(self.members))
        server.send_all([encode("SELECT", BUSY_DATABASE), *members, *(encode("SET", f"key:{number}", 1) for number in range(self.keys))])

    def calls(self, servers: Sequence[Server]) -> int:
        """The commands of this kind that the servers have answered."""
        lines = [server.info("commandstats").get(f"cmdstat_{self.command}", "calls=0") for server in servers]
        return sum(int(line.split(",")[0].removeprefix("calls=")) for line in lines)

    def program(self, entrance: Server, count: int, database: int = BUSY_DATABASE) -> list[object]:
        return ["redis-benchmark", "-p", entrance.port, "--dbnum", database, "-n", count, "--csv", *self.options]

    @contextlib.contextmanager
    def running(self, entrance: Server, servers: Sequence[Server], database: int = BUSY_DATABASE) -> Iterator[Process]:
        """Waits for the first replies. The program ends at its first error reply, which fails the `with` statement."""
        before = self.calls(servers)
        process = Process(entrance.scope, "load", self.program(entrance, 2_000_000_000, database), stdout=subprocess.DEVNULL).start()
        try:
            wait_until("the load begins", lambda: process.has_ended() or self.calls(servers) > before)
            yield process
            process.check_running()
        finally:
            process.kill()


def scripts(name: str, connections: int, pipeline: int) -> Load:
    return Load(name, "eval", ["-c", connections, "-P", pipeline, "EVAL", SLOW_SCRIPT, 1, "sum"], count=75 if pipeline == 1 else 0)


BULK = Load("50 connections, pipelines of 1,000 `SET`s", "set", ["-t", "set", "-P", 1_000, "-r", 100_000], count=150_000)
LARGE = Load("50 connections, `SET`s of 1 MB", "set", ["-t", "set", "-d", 1_000_000], count=75)
FLOOD = Load("2,000 connections, `SET`s", "set", ["-t", "set", "-c", 2_000, "-r", 100_000], count=20_000)
PIPED_SCRIPTS = scripts("4 connections, pipelines of 500 such scripts", 4, 500)
LOADS = [
    BULK,
    LARGE,
    FLOOD,
    scripts("50 connections, a script with 300,000 additions and a `SET`", 50, 1),
    PIPED_SCRIPTS,
    Load("50 connections, `SUNIONSTORE` of 20,000 members", "sunionstore", ["SUNIONSTORE", "copy", "members"], count=100, members=20_000),
    Load("50 connections, `SMEMBERS` of 20,000", "smembers", ["SMEMBERS", "members"], count=150, members=20_000),
    Load("100 connections, `KEYS` among 200,000", "keys", ["-c", 100, "KEYS", "*none*"], keys=200_000),
]
