"""Servers with default settings in small containers. Data is written until it is refused, and no process may end."""

import contextlib
import math
import time

from harness.client import Refused
from harness.control_groups import container
from harness.processes import Process, Scope
from harness.quorate import Quorate
from harness.script import row
from harness.servers import Server
from harness.steps import Failed, require

from footprint.kinds import Kind


def fill(server: Server, kind: Kind, first: int, bytes_max: float = math.inf) -> int:
    """Adds elements until they count for these bytes, or are refused for lack of memory. Returns the number of the next one."""
    step = kind.count // 10
    while server.number("used_memory") < bytes_max:
        first += step
        try:
            server.send_all(kind.add(range(first - step, first)))
        except Refused as error:
            if str(error).startswith("OOM command"):
                break
            if not str(error).startswith(("TRYAGAIN", "INDOUBT", "CLUSTERDOWN")):
                raise
    return first


def change(server: Server, kind: Kind, end: int, tool: list[object]) -> None:
    """Removes the elements before `end` and adds them again while a tool works. The tool must succeed at the first attempt."""
    step, first = kind.count // 100, 0
    job = Process(server.scope, "tool", tool).start()
    while not job.has_ended():
        first = (first if first >= step else end) - step
        for commands in (kind.remove, kind.add):
            with contextlib.suppress(Refused):
                server.send_all(commands(range(first, first + step)))
    require(job.child.returncode == 0, f"`{tool[1]}` has failed: {job.last_line()}")


def trial(scope: Scope, kind: Kind, size: int) -> list[object]:
    """A cluster of three becomes full. One server misses the last part, and catches up. Then a fourth replaces the second."""
    cluster = Quorate(scope)
    for server in cluster.servers:
        server.control_group = container(scope, size)
    first, second, third = cluster.start().servers
    done = fill(first, kind, 0, first.number("maxmemory") * 0.8)
    peaks = [third.await_reply().memory("VmHWM")]
    with third.absent():
        done = fill(first, kind, done)
        change(first, kind, done, [cluster.program, "snapshot", "--timeout", "60s", "--servers", first.address])
    fourth = cluster.candidate()
    fourth.control_group = container(scope, size)
    fourth.start()
    third.await_reply()
    change(first, kind, done, cluster.replacement(second, fourth))
    fill(first, kind, done)
    peaks += [second.memory("VmHWM"), *(server.await_reply().memory("VmHWM") for server in cluster.servers)]
    # The kernel forgets the peak of a server when it restarts for a snapshot.
    restarts = third.log.read_text().count("restarts to load")
    return [f"{first.number('used_memory') / 1e6:,.0f}", f"{max(peaks) / 1e6:,.0f}", restarts]


def run(kinds: list[Kind], size: int) -> bool:
    """Prints a row for each kind. Returns whether all servers have survived."""
    print("| | counted at the end, MB | most memory of a process, MB | restarts for a snapshot | seconds |\n|---|---:|---:|---:|---:|")
    is_good = True
    for kind in kinds:
        begun = time.monotonic()
        try:
            with Scope() as scope:
                row(kind.name, *trial(scope, kind, size), f"{time.monotonic() - begun:.0f}")
        except (Failed, OSError) as error:
            row(kind.name, f"FAILED: {error}")
            is_good = False
    return is_good
