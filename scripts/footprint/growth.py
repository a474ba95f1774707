"""The trials of `scripts/size`: one system is filled, overwritten, restarted, backed up and restored."""

import contextlib
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Protocol

from harness.load import Bench
from harness.others import DURABLE, Redis, RedisServer
from harness.processes import Scope
from harness.quorate import Quorate
from harness.servers import Cluster, Server
from harness.steps import attempt, repeating, require, run, wait_until

# The keys of `quorate-bench` have this many bytes.
KEY_BYTES = 16
# What a server needs for each key beside its name and its value, roughly.
KEY_OVERHEAD_BYTES = 34
CONNECTIONS, PIPELINE = 16, 32
# Bytes written are measured between the ends of snapshots, this many apart, so that no cycle is cut.
CYCLES = 1
THROTTLE_SECONDS = 0.05
# A new server would have a machine of its own, so it gets only the processor time that the others leave.
YIELDING = ["chrt", "--idle", "0"]
# The most time for a step that grows with the data.
STEP_SECONDS_MAX = 1_800


class Load:
    """Pipelined `SET`s of `quorate-bench`."""

    def __init__(self, data_bytes: int, value_bytes: int) -> None:
        self.keys, self.write_bytes = data_bytes // (KEY_BYTES + value_bytes + KEY_OVERHEAD_BYTES), KEY_BYTES + value_bytes
        self.options = ["--keys", self.keys, "-d", value_bytes, "-c", CONNECTIONS, "-P", PIPELINE, "--timeout", "60s"]

    def fill(self, system: "System") -> None:
        """Sets each key once."""
        Bench(system.cluster, "fill", *self.options, servers=[system.first]).result()

    @contextlib.contextmanager
    def overwriting(self, system: "System", per_second: float | None = None) -> Iterator[None]:
        """Overwrites random keys meanwhile, at full speed or at this rate."""
        load = Bench(system.cluster, "set", *self.options, "--duration", "1h", servers=[system.first])
        begun, before = time.monotonic(), commands(system.first)

        def throttle() -> None:
            """Suspends the load whenever it is ahead of the rate, because `quorate-bench --rate` does not pipeline."""
            if per_second:
                is_ahead = commands(system.first) - before > per_second * (time.monotonic() - begun)
                load.freeze() if is_ahead else load.thaw()

        with repeating(throttle, THROTTLE_SECONDS):
            yield
        load.check_running()
        load.kill()


def commands(server: Server) -> int:
    """How many commands the server has answered."""
    return server.number("total_commands_processed")


def start_apart(server: Server, disk: Path | None) -> None:
    """Starts a new server so that it disturbs the others as little as one machine allows."""
    server.command[:0] = YIELDING
    if disk:
        server.data.mkdir(exist_ok=True)
        server.data.symlink_to(shutil.move(server.data, disk))
    server.start()


class System(Protocol):
    """A database. Clients write to `first`; `second` is restarted and replaced."""

    cluster: Cluster
    first: Server
    second: Server

    def snapshots(self) -> int:
        """How many snapshots `first` has written."""

    def shorten_log(self) -> None:
        """Replaces the log by a snapshot."""

    def restart(self) -> None:
        """Starts `second` again, and waits until it is up to date."""

    def replace(self, disk: Path | None) -> None:
        """Replaces `second` by an empty server with its data in this directory, and waits until that server is up to date."""

    def backup(self, path: Path) -> None:
        """Writes a backup."""

    def restore(self, backup: Path) -> None:
        """Starts a single server from the backup, and waits until it serves."""


class QuorateSystem:
    """With one server, `first` and `second` are the same."""

    def __init__(self, scope: Scope, flags: list[str], program: str, size: int) -> None:
        self.quorate = Quorate(scope, *flags, program=program, size=size).start()
        self.cluster: Cluster = self.quorate
        self.first: Server = self.quorate.servers[0]
        self.second: Server = self.quorate.servers[1 % size]
        self.let_first_lead()

    def snapshots(self) -> int:
        return self.first.number("quorate_snapshots_taken")

    def shorten_log(self) -> None:
        self.quorate.tool("snapshot")

    def restart(self) -> None:
        self.second.start().await_reply(seconds=STEP_SECONDS_MAX)

    def restart_all(self) -> None:
        """Stops and starts one server after the other, and the leader last."""
        for server in reversed(self.quorate.servers):
            server.stop()
            server.start().await_reply(seconds=STEP_SECONDS_MAX)

    def let_first_lead(self) -> None:
        wait_until("server 1 leads", lambda: attempt(*self.quorate.command("members", "transfer", 1)).returncode == 0)

    def replace(self, disk: Path | None) -> None:
        """Fails unless the first transfer is enough."""
        fourth = self.quorate.candidate()
        start_apart(fourth, disk)
        run(*self.quorate.replacement(self.second, fourth), seconds=None)
        installed = fourth.await_reply().number("quorate_snapshots_installed")
        require(installed <= 1, f"the new server has needed {installed} snapshots")

    def backup(self, path: Path) -> None:
        """Includes the time for a new snapshot."""
        self.quorate.tool("backup", "--out", path)

    def restore(self, backup: Path) -> None:
        """`quorate restore`, and the first start."""
        restored = Quorate(self.cluster.scope, name="restored", program=self.cluster.program, size=1)
        run(restored.program, "restore", "--from", backup, "--data", restored.servers[0].data / "data", "--id", 1, seconds=None)
        restored.start()


class RedisSystem:
    """A master and a replica. Each syncs its append-only file at every write."""

    # With the default limit of its output buffer, a replica could not synchronize under this load.
    SETTINGS = (*DURABLE, "client-output-buffer-limit replica 0 0 0")

    def __init__(self, scope: Scope, program: str) -> None:
        self.redis = Redis(scope, *self.SETTINGS, program=program, replicas=1).start()
        self.cluster: Cluster = self.redis
        self.first: Server = self.redis.servers[0]
        self.second: Server = self.redis.servers[1]

    def follow(self, replica: Server) -> None:
        """Waits until the replica has a write that is made now."""
        self.first.call("SET", "mark", mark := str(time.monotonic()))
        wait_until("the replica is up to date", lambda: replica.call("GET", "mark") == mark, STEP_SECONDS_MAX)

    def snapshots(self) -> int:
        """How many rewrites of the append-only file have ended."""
        info = self.first.info()
        return int(info["aof_rewrites"]) - int(info["aof_rewrite_in_progress"])

    def shorten_log(self) -> None:
        self.await_children()
        self.first.call("BGREWRITEAOF")
        self.await_children()

    def await_children(self) -> None:
        forks = ["aof_rewrite_in_progress", "aof_rewrite_scheduled", "rdb_bgsave_in_progress"]
        wait_until("Redis has no child process", lambda: not any(map(self.first.number, forks)), STEP_SECONDS_MAX)

    def restart(self) -> None:
        """Loads the append-only file, and then copies the data from the master."""
        self.follow(self.second.start())

    def replace(self, disk: Path | None) -> None:
        """A full synchronization."""
        self.redis.servers[1] = RedisServer(self.cluster.scope, "new", *self.SETTINGS, program=self.cluster.program, master=self.first)
        start_apart(self.redis.servers[1], disk)
        self.follow(self.redis.servers[1])

    def backup(self, path: Path) -> None:
        """`SAVE`, which takes as long as `BGSAVE`."""
        self.await_children()
        self.first.call("SAVE")
        (self.first.data / "dump.rdb").rename(path)

    def restore(self, backup: Path) -> None:
        """A start from the file."""
        restored = RedisServer(self.cluster.scope, "restored", program=self.cluster.program)
        shutil.copy(backup, restored.data / "dump.rdb")
        restored.start().await_reply()


def written(server: Server) -> int:
    """Bytes that the process and its finished children have written to disk."""
    return server.figure("io", "write_bytes")


def timed(work: Callable[[], object]) -> str:
    """The seconds that the work takes."""
    begun = time.monotonic()
    work()
    return f"{time.monotonic() - begun:.1f}"


def await_snapshots(system: System, count: int) -> tuple[int, int, float]:
    """Waits for more snapshots. Returns the commands and written bytes of the first server so far, and the time."""
    goal = system.snapshots() + count
    wait_until("more snapshots", lambda: system.snapshots() >= goal, STEP_SECONDS_MAX)
    return commands(system.first), written(system.first), time.monotonic()


def measure(system: System, load: Load) -> dict[str, str]:
    """The figures of one size, by the names of their rows."""
    figures: dict[str, str] = {}

    def note(row: str, figure: str) -> None:
        figures[row] = figure
        print(f"{row}: {figure}", file=sys.stderr, flush=True)

    first, second = system.first, system.second
    load.fill(system)
    note("keys", f"{load.keys:,}")
    note("memory for the data, MB", f"{first.number('used_memory') / 1e6:,.0f}")
    note("bytes written for each byte loaded", f"{written(first) / (load.keys * load.write_bytes):.2f}")
    # Random overwrites would miss some keys.
    load.fill(system)
    with load.overwriting(system):
        before, after = await_snapshots(system, 1), await_snapshots(system, CYCLES)
        writes, disk_bytes, seconds = (new - old for old, new in zip(before, after, strict=True))
        # The longest start: the log has almost reached the size for the next snapshot.
        time.sleep(seconds / CYCLES * 0.7)
    note("overwrites at full speed, MB a second", f"{writes * load.write_bytes / seconds / 1e6:.0f}")
    note("bytes written for each byte overwritten", f"{disk_bytes / (writes * load.write_bytes):.2f}")
    note("peak memory under these writes, MB", f"{first.memory('VmHWM') / 1e6:,.0f}")
    second.kill()
    note("start, seconds", timed(system.restart))
    note("peak memory of that start, MB", f"{second.memory('VmHWM') / 1e6:,.0f}")
    backup = system.cluster.scope.directory / "backup"
    note("backup, seconds", timed(lambda: system.backup(backup)))
    system.cluster.kill()
    note("restore and start, seconds", timed(lambda: system.restore(backup)))
    return figures
