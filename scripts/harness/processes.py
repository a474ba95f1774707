"""Processes, and the scope that ends them and deletes their files."""

import contextlib
import ctypes
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Self

from harness.script import TARGET
from harness.steps import Failed

HOST = "127.0.0.1"
# Ports come in blocks of this size. Group g of a sharded cluster adds g blocks to each port of its settings.
BLOCK = 10
# Below the ports of the Rust tests, and below those that the kernel gives to outgoing connections.
PORTS = range(10_000, 20_000, BLOCK)
# The last lines of each log that are shown after a failure.
LOG_LINES = 10
PR_SET_PDEATHSIG = 1
LIBC = ctypes.CDLL(None)


class Scope(contextlib.ExitStack):
    """Owns a directory, ports and processes until the `with` statement ends. After a failure, it keeps the logs."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="scripts-", ignore_cleanup_errors=True)))
        self.logs = self.directory / "logs"
        self.logs.mkdir()
        self.push(self.keep_logs)

    def keep_logs(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if not isinstance(error, Exception):
            return
        for log in sorted(self.logs.iterdir()):
            if lines := log.read_text(errors="replace").splitlines()[-LOG_LINES:]:
                print(f"--- {log.name}", *lines, sep="\n", file=sys.stderr)
        print(f"The logs are in {shutil.copytree(self.logs, TARGET / 'logs' / self.directory.name)}", file=sys.stderr)

    def port(self, blocks: int = 1) -> int:
        """The first port of this many free blocks. No other script takes them, not even while their server restarts."""
        for first in random.sample(PORTS, len(PORTS)):
            with contextlib.suppress(OSError), contextlib.ExitStack() as claims:
                for port in range(first, first + blocks * BLOCK):
                    if port % BLOCK == 0:
                        claims.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0quorate-ports-{port}")
                    socket.create_server((HOST, port)).close()
                self.enter_context(claims.pop_all())
                return first
        raise Failed(f"{blocks * BLOCK} ports in a row are not free")


class Process:
    """A program that writes to a log, and is killed when its scope ends. `popen` has further options of `subprocess.Popen`."""

    child: "subprocess.Popen[Any]"

    def __init__(self, scope: Scope, name: str, command: Iterable[object], **popen: Any) -> None:
        self.scope, self.name, self.command, self.popen = scope, name, list(command), popen
        self.log = scope.logs / f"{name}.log"
        self.control_group: Path | None = None
        # False before the start, and while the script has stopped or frozen the process.
        self.is_present = False

    def start(self) -> Self:
        """Starts the process, or starts it again. It ends with the calling thread, even if the script is killed."""

        def prepare() -> None:
            LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
            if self.control_group:
                (self.control_group / "cgroup.procs").write_text("0")

        with self.log.open("ab") as log:
            options: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log} | self.popen
            self.child = subprocess.Popen([str(word) for word in self.command], preexec_fn=prepare, **options)  # noqa: PLW1509
        self.scope.enter_context(self.child)
        self.scope.callback(self.child.kill)
        self.is_present = True
        return self

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Sends the signal, and waits for the end."""
        self.is_present = False
        self.child.send_signal(how)
        self.child.wait()

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    def freeze(self) -> None:
        """Suspends the process, whose connections stay open."""
        self.is_present = False
        self.child.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.is_present = True
        self.child.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def absent(self, *, freezes: bool = False) -> Iterator[None]:
        """Freezes or kills the process, and lets it run again afterwards."""
        self.freeze() if freezes else self.kill()
        yield
        self.thaw() if freezes else self.start()

    def has_ended(self) -> bool:
        return self.child.poll() is not None

    def check_running(self) -> None:
        if self.has_ended():
            raise Failed(f"{self.name} has ended with {self.child.returncode}: {self.last_line()}")

    def last_line(self) -> str:
        return (self.log.read_text(errors="replace").splitlines() or [""])[-1]

    def memory(self, name: str) -> int:
        """The bytes of `RssAnon`, `VmHWM` or another line in the status of the process."""
        self.check_running()
        return self.figure("status", name) << 10

    def figure(self, file: str, name: str) -> int:
        """A number in one of the kernel's files about this process."""
        lines = Path(f"/proc/{self.child.pid}/{file}").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


def threads(processes: Iterable[Process]) -> dict[int, tuple[float, int]]:
    """For each thread, its processor time in seconds, and how often it has received a core."""
    found = {}
    for thread in (thread for process in processes for thread in Path(f"/proc/{process.child.pid}/task").iterdir()):
        with contextlib.suppress(OSError):
            used_ns, _, runs = map(int, (thread / "schedstat").read_text().split())
            found[int(thread.name)] = (used_ns / 1e9, runs)
    return found


def processor_seconds(processes: Iterable[Process]) -> float:
    """The processor time of these processes so far, with all their children."""

    def of(pid: int) -> float:
        # The clock of a process is precise. The kernel counts the time of children that have ended only in ticks.
        clock = ctypes.c_int()
        if LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
            raise ProcessLookupError(pid)
        ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
        seconds = time.clock_gettime(clock.value) + sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            with contextlib.suppress(OSError):
                seconds += sum(of(int(child)) for child in children.read_text().split())
        return seconds

    return sum(of(process.child.pid) for process in processes)
