"""Servers with default settings in small containers. Data is written until it is refused, and no process may end."""

import contextlib
import glob
import math
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator

from comparison.quota import ROOT, write

from . import servers
from .kinds import Kind
from .servers import Server, error_in, free_ports

# Version 1 of control groups has a folder for each controller.
OLD = os.path.join(ROOT, "memory")
# The last lines of each log that are shown after a failure.
LOG_LINES = 30


@contextlib.contextmanager
def container(number: int, size: int) -> Iterator[str]:
    """A control group with this many bytes of memory, and no swap."""
    is_old = os.path.isdir(OLD)
    with open("/proc/self/cgroup") as file:
        own = next((line.strip().split(":")[2] for line in file if line.split(":")[1] == "memory"), "")
    group = os.path.join(OLD + own if is_old else ROOT, f"quorate-memory-{os.getpid()}-{number}")
    os.mkdir(group)
    try:
        write(group, "memory.limit_in_bytes" if is_old else "memory.max", str(size))
        write(group, "memory.swappiness" if is_old else "memory.swap.max", "0")
        yield group
    finally:
        os.rmdir(group)


def fill(server: Server, kind: Kind, first: int, bytes_max: float = math.inf) -> int:
    """Adds elements until they count for these bytes, or are refused for lack of memory. Returns the number of the next one."""
    step = kind.count // 10
    while server.info("used_memory") < bytes_max:
        error = error_in(server.send(kind.add(range(first, first + step))))
        first += step
        if error and error.startswith("OOM command"):
            break
        if error and not error.startswith(("TRYAGAIN", "INDOUBT", "CLUSTERDOWN")):
            raise OSError(error)
    return first


def change(server: Server, kind: Kind, end: int, tool: list[str]) -> None:
    """Removes the elements before `end` and adds them again while a tool works. The tool must succeed at the first attempt."""
    step, first = kind.count // 100, 0
    job = subprocess.Popen([*tool, "--servers", f"127.0.0.1:{server.port}"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    while job.poll() is None:
        first = (first if first >= step else end) - step
        server.send(kind.remove(range(first, first + step)))
        server.send(kind.add(range(first, first + step)))
    if job.returncode != 0:
        raise OSError(f"{' '.join(tool[1:])} has failed")


def trial(kind: Kind, folder: str, program: str, size: int) -> str:
    """A cluster of three becomes full. One server misses the last part, and catches up. Then a fourth replaces the second."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(4)]
    peers = ["--peers", ",".join(f"{at + 1}={address}" for at, address in enumerate(addresses[:3]))]
    with contextlib.ExitStack() as stack:

        def start(at: int, options: list[str]) -> Server:
            group = stack.enter_context(container(at, size))
            server = servers.quorate(program, os.path.join(folder, str(at + 1)), at + 1, options, group)
            stack.callback(server.kill)
            return server

        first, second, third = (it.serve() for it in [start(at, peers) for at in range(3)])
        done = fill(first, kind, 0, first.info("maxmemory") * 0.8)
        peaks = [third.serve().status("VmHWM")]
        third.kill()
        done = fill(first, kind, done)
        change(first, kind, done, [program, "snapshot", "--timeout", "60s"])
        third.process = third.spawn()
        fourth = start(3, ["--join", addresses[0], "--peer-listen", addresses[3]])
        third.serve()
        change(first, kind, done, [program, "members", "replace", "2", "4", addresses[3]])
        fill(first, kind, done)
        peaks.append(second.status("VmHWM"))
        everyone = [first, third, fourth]
        for server in everyone:
            if server.process.poll() is not None:
                raise OSError(f"the server in {server.folder} has ended with {server.process.returncode}")
            peaks.append(server.serve().status("VmHWM"))
        # The kernel forgets the peak of a server when it restarts for a snapshot.
        with open(os.path.join(third.folder, "log")) as log:
            restarts = log.read().count("restarts to load")
        return f"{first.info('used_memory') / 1e6:,.0f} | {max(peaks) / 1e6:,.0f} | {restarts}"


def run(kinds: list[Kind], folder: str, program: str, size: int) -> bool:
    """Prints a row for each kind. Returns whether all servers have survived."""
    print("| | counted at the end, MB | most memory of a process, MB | restarts for a snapshot | seconds |\n|---|---:|---:|---:|---:|")
    is_good = True
    for kind in kinds:
        begun, own = time.monotonic(), os.path.join(folder, "cluster")
        try:
            print(f"| {kind.name} | {trial(kind, own, program, size)} | {time.monotonic() - begun:.0f} |", flush=True)
        except OSError as error:
            print(f"| {kind.name} | FAILED: {error} |", flush=True)
            for path in sorted(glob.glob(os.path.join(own, "*", "log"))):
                with open(path) as log:
                    print(f"{path}:\n", *log.readlines()[-LOG_LINES:], file=sys.stderr)
            is_good = False
        shutil.rmtree(own)
    return is_good
