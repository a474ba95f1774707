"""The trials of `scripts/size`: one system is filled, overwritten, restarted, joined, backed up and restored."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Protocol

from . import servers
from .kinds import encode
from .servers import Server, free_ports, wait_for

# The keys of `quorate-bench` have this many bytes.
KEY_BYTES = 16
# What a server needs for each key beside its name and its value, roughly.
KEY_OVERHEAD_BYTES = 34
CONNECTIONS, PIPELINE = 16, 32
# Bytes written are measured between the ends of snapshots, this many apart, so that no cycle is cut.
CYCLES = 2
THROTTLE_SECONDS = 0.05
LONGEST = "3600s"
# The most time for a step that grows with the data.
STEP_SECONDS_MAX = 1_800


class Load:
    """Pipelined `SET`s of `quorate-bench`."""

    def __init__(self, bench: str, data_bytes: int, value_bytes: int) -> None:
        self.keys, self.write_bytes = data_bytes // (KEY_BYTES + value_bytes + KEY_OVERHEAD_BYTES), KEY_BYTES + value_bytes
        self.command = [bench, "--keys", str(self.keys), "-d", str(value_bytes), "-c", str(CONNECTIONS), "-P", str(PIPELINE)]
        self.command += ["--warm-up", "0s", "--timeout", "60s"]

    def fill(self, server: Server) -> None:
        """Sets each key once."""
        subprocess.run([*self.command, "fill", "--servers", address(server)], check=True, stdout=subprocess.DEVNULL)

    @contextlib.contextmanager
    def overwriting(self, server: Server, per_second: float | None = None) -> Iterator[None]:
        """Overwrites random keys meanwhile, at full speed or at this rate."""
        command = [*self.command, "set", "--servers", address(server), "--duration", LONGEST]
        is_over = threading.Event()
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process, ThreadPoolExecutor() as threads:
            try:
                if per_second:
                    threads.submit(throttle, process, server, per_second, is_over)
                yield
                if process.poll() is not None:
                    raise OSError("the load has ended early")
            finally:
                is_over.set()
                process.kill()


def throttle(load: "subprocess.Popen[bytes]", server: Server, per_second: float, is_over: threading.Event) -> None:
    """Suspends the load whenever it is ahead of this rate, because `quorate-bench --rate` does not pipeline."""
    begun, before = time.monotonic(), commands(server)
    while not is_over.wait(THROTTLE_SECONDS):
        is_ahead = commands(server) - before > per_second * (time.monotonic() - begun)
        load.send_signal(signal.SIGSTOP if is_ahead else signal.SIGCONT)


def commands(server: Server) -> int:
    """How many commands the server has answered."""
    return server.info("total_commands_processed")


class System(Protocol):
    """A database. Clients write to `first`; `second` is restarted and replaced."""

    stack: contextlib.ExitStack
    first: Server
    second: Server

    def snapshots(self) -> int:
        """How many snapshots `first` has written."""

    def restart(self) -> None:
        """Starts `second` again, and waits until it is up to date."""

    def replace(self) -> Server:
        """Replaces `second` by an empty server, and waits until that server is up to date."""

    def backup(self) -> str:
        """Writes a backup, and returns its path."""

    def restore(self, backup: str) -> None:
        """Starts a single server from the backup, and waits until it serves."""


def address(server: Server) -> str:
    """Where clients connect."""
    return f"127.0.0.1:{server.port}"


class Quorate:
    """Three servers with default settings."""

    def __init__(self, program: str, folder: str) -> None:
        self.program, self.folder, self.stack = program, folder, contextlib.ExitStack()
        self.peers = [f"127.0.0.1:{port}" for port in free_ports(5)]
        founders = ["--peers", ",".join(f"{at + 1}={peer}" for at, peer in enumerate(self.peers[:3]))]
        self.first, self.second, self.third = (it.serve() for it in [self.start(number, founders) for number in (1, 2, 3)])
        self.tool("members", "transfer", "1")

    def start(self, number: int, options: list[str]) -> Server:
        """Starts one server."""
        server = servers.quorate(self.program, os.path.join(self.folder, str(number)), number, options)
        self.stack.callback(server.kill)
        return server

    def tool(self, *words: str) -> None:
        """Runs a subcommand, which must succeed at the first attempt."""
        subprocess.run([self.program, *words, "--servers", address(self.first)], check=True, stdout=sys.stderr)

    def snapshots(self) -> int:
        """How many snapshots the first server has written."""
        return self.first.info("quorate_snapshots_taken")

    def restart(self) -> None:
        """A read is linearizable, so it waits until the server is up to date."""
        self.second.process = self.second.spawn()
        self.second.serve()

    def replace(self) -> Server:
        """Fails unless the first transfer is enough."""
        fourth = self.start(4, ["--join", self.peers[0], "--peer-listen", self.peers[3]])
        wait_for("the new server", lambda: "waits for" in Path(fourth.folder, "log").read_text())
        self.tool("members", "replace", "2", "4", self.peers[3])
        fourth.serve()
        if (installed := fourth.info("quorate_snapshots_installed")) > 1:
            raise OSError(f"the new server has needed {installed} snapshots")
        return fourth

    def backup(self) -> str:
        """Includes the time for a new snapshot."""
        path = os.path.join(self.folder, "backup")
        self.tool("backup", "--out", path)
        return path

    def restore(self, backup: str) -> None:
        """`quorate restore`, and the first start."""
        data = os.path.join(self.folder, "5", "data")
        subprocess.run([self.program, "restore", "--from", backup, "--data", data, "--id", "5"], check=True, stdout=subprocess.DEVNULL)
        self.start(5, ["--peers", f"5={self.peers[4]}"]).serve()


class Redis:
    """A master and a replica. Each syncs its append-only file at every write."""

    def __init__(self, program: str, folder: str) -> None:
        self.program, self.folder, self.stack = program, folder, contextlib.ExitStack()
        self.first = self.start("1", ["--appendonly", "yes"]).serve()
        self.second = self.replica("2")

    def start(self, name: str, options: list[str]) -> Server:
        """With the default limit of its output buffer, a replica could not synchronize under this load."""
        (port,), folder = free_ports(1), os.path.join(self.folder, name)
        command = [self.program, "--port", str(port), "--bind", "127.0.0.1", "--dir", folder, "--save", "", "--appendfsync", "always"]
        command += ["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0"]
        server = Server([*command, *options], port, folder)
        self.stack.callback(server.kill)
        return server

    def replica(self, name: str) -> Server:
        """Starts a replica, and waits for it."""
        return self.follow(self.start(name, ["--appendonly", "yes", "--replicaof", "127.0.0.1", str(self.first.port)]))

    def follow(self, replica: Server) -> Server:
        """Waits until the replica has a write that is made now."""
        mark = str(time.monotonic()).encode()
        self.first.run([encode(b"set", b"mark", mark)])
        wait_for("the replica", lambda: mark in replica.send([encode(b"get", b"mark")]), STEP_SECONDS_MAX)
        return replica

    def snapshots(self) -> int:
        """How many rewrites of the append-only file have ended."""
        return self.first.info("aof_rewrites") - self.first.info("aof_rewrite_in_progress")

    def restart(self) -> None:
        """Loads the append-only file, and then copies the data from the master."""
        self.second.process = self.second.spawn()
        self.follow(self.second)

    def replace(self) -> Server:
        """A full synchronization."""
        return self.replica("3")

    def backup(self) -> str:
        """`SAVE`, which takes as long as `BGSAVE`."""
        wait_for("the end of a rewrite", lambda: not self.first.info("aof_rewrite_in_progress"), STEP_SECONDS_MAX)
        self.first.run([encode(b"save")])
        return shutil.move(os.path.join(self.first.folder, "dump.rdb"), self.folder)

    def restore(self, backup: str) -> None:
        """A start from the file."""
        os.mkdir(os.path.join(self.folder, "4"))
        shutil.copy(backup, os.path.join(self.folder, "4"))
        self.start("4", []).serve()


def written(server: Server) -> int:
    """Bytes that the process and its finished children have written to disk."""
    with open(f"/proc/{server.process.pid}/io") as file:
        counts = {name: int(count) for name, _, count in (line.partition(":") for line in file)}
    return counts["write_bytes"]


def timed(work: Callable[[], object]) -> str:
    """The seconds that the work takes."""
    begun = time.monotonic()
    work()
    return f"{time.monotonic() - begun:.1f}"


def await_snapshots(system: System, count: int) -> tuple[int, int, float]:
    """Waits for more snapshots. Returns the commands and written bytes of the first server so far, and the time."""
    goal = system.snapshots() + count
    wait_for("snapshots", lambda: system.snapshots() >= goal, STEP_SECONDS_MAX)
    return commands(system.first), written(system.first), time.monotonic()


def measure(system: System, load: Load) -> dict[str, str]:
    """The figures of one size, by the names of their rows."""
    figures: dict[str, str] = {}

    def note(row: str, figure: str) -> None:
        figures[row] = figure
        print(f"{row}: {figure}", file=sys.stderr, flush=True)

    first, second = system.first, system.second
    load.fill(first)
    note("keys", f"{load.keys:,}")
    note("memory for the data, MB", f"{first.info('used_memory') / 1e6:,.0f}")
    note("bytes written for each byte loaded", f"{written(first) / (load.keys * load.write_bytes):.2f}")
    with load.overwriting(first):
        before, after = await_snapshots(system, 1), await_snapshots(system, CYCLES)
        writes, disk_bytes, seconds = (new - old for old, new in zip(before, after, strict=True))
        # The longest start: the log has almost reached the size for the next snapshot.
        time.sleep(seconds / CYCLES * 0.7)
    note("overwrites at full speed, MB a second", f"{writes * load.write_bytes / seconds / 1e6:.0f}")
    note("bytes written for each byte overwritten", f"{disk_bytes / (writes * load.write_bytes):.2f}")
    note("peak memory under these writes, MB", f"{first.status('VmHWM') / 1e6:,.0f}")
    second.kill()
    note("start, seconds", timed(system.restart))
    note("peak memory of that start, MB", f"{second.status('VmHWM') / 1e6:,.0f}")
    second.kill()
    shutil.rmtree(second.folder)
    with load.overwriting(first, writes / seconds / 2):
        count, begun = commands(first), time.monotonic()
        note("new server under writes, seconds", timed(system.replace))
        rate = (commands(first) - count) * load.write_bytes / (time.monotonic() - begun)
        note("writes meanwhile, MB a second", f"{rate / 1e6:.0f}")
    backups: list[str] = []
    note("backup, seconds", timed(lambda: backups.append(system.backup())))
    system.stack.close()
    note("restore and start, seconds", timed(lambda: system.restore(backups[0])))
    return figures
