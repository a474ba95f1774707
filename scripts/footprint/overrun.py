"""Commands need memory beyond the limit: some add bytes although the memory is full, and others change what a snapshot or a long read
keeps. Servers with default settings run in containers, on slow disks. No process may end, no overwrite may get `OOM`, and the
full servers must start again and accept `DEL`."""

import contextlib
import functools
import itertools
import random
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from harness.client import Refused, encode
from harness.control_groups import container, disk_group, move, slow_disk
from harness.processes import Process, Scope
from harness.quorate import Quorate
from harness.script import row
from harness.servers import Server
from harness.steps import WAIT_SECONDS, repeating, require

from footprint import kinds

# The elements that one pipeline adds.
STEP = 10_000
# The elements that one command adds, if it can add several. With more, a change of a huge collection would keep undo records.
BATCH = 8
ELEMENT_BYTES = 60
# The commands in one pipeline of changes.
CHANGES = 1_000
# The part of the memory limit that the elements take.
FILLED = 0.95
# How long reads run beside the changes.
READING_SECONDS = 10
TEMPORARY = ("TRYAGAIN", "INDOUBT", "CLUSTERDOWN", "LOADING")

KEY = b"key:%09d" % 0
# Takes about a second, and keeps its view of the data meanwhile.
LONG_READ = encode("EVAL_RO", "for _ = 1, 2e7 do end return redis.call('exists', KEYS[1])", 1, KEY)


@dataclass(frozen=True)
class Case:
    """Both templates have places for the number of an element, or no places."""

    add: bytes
    change: bytes
    # The change adds bytes, so it must be refused in the end.
    grows: bool = False
    # The elements that `add` adds.
    batch: int = BATCH


def command(*words: bytes) -> bytes:
    return kinds.encode(words[0], KEY, *words[1:])


def table(element_bytes: int) -> dict[str, Case]:
    """The counters of `EXPIRE` do not depend on the size."""
    old, new = b"v" * element_bytes, b"V" * element_bytes
    name, new_name = b"%09d" + old[9:], b"%09d" + new[9:]
    return {
        "XREADGROUP": Case(command(b"xadd", b"*", b"job", old), b"", grows=True, batch=1),
        "EXPIRE": Case(kinds.encode(b"mset", *[kinds.KEY, b"1"] * BATCH), kinds.encode(b"expire", kinds.KEY, b"86400"), grows=True),
        "SET": Case(kinds.encode(b"mset", *[kinds.KEY, old] * BATCH), kinds.encode(b"set", kinds.KEY, new)),
        "SPOP": Case(command(b"sadd", *[name] * BATCH), command(b"spop") + command(b"sadd", new_name)),
        "HSET": Case(command(b"hset", *[kinds.MEMBER, old] * BATCH), command(b"hset", kinds.MEMBER, new)),
        "ZINCRBY": Case(command(b"zadd", *[b"%09d", name] * BATCH), command(b"zincrby", b"%09d", name)),
        "LSET": Case(command(b"rpush", *[old] * BATCH), new),
        "XDEL": Case(command(b"xadd", b"1%09d-0", b"job", old), command(b"xdel", b"1%09d-0"), batch=1),
    }


CASES = list(table(ELEMENT_BYTES))


def filled(template: bytes, numbers: Iterator[int] | range) -> list[bytes]:
    places = template.count(b"%")
    return [template % ((number,) * places) for number in numbers]


def refusal(server: Server, pipeline: list[bytes]) -> str:
    """The class of the first error; empty if there is none."""
    try:
        server.send_all(pipeline)
    except Refused as error:
        require(str(error).startswith(("OOM command", *TEMPORARY)), f"{server.name} has answered: {error}")
        return str(error).split()[0]
    return ""


def fill(server: Server, case: Case) -> int:
    """Returns the number of elements."""
    bytes_max = server.number("maxmemory") * FILLED
    places = case.add.count(b"%") // case.batch
    for end in itertools.count(STEP, STEP):
        numbers = tuple(number for number in range(end - STEP, end) for _ in range(places))
        server.send_all([case.add * (STEP // case.batch) % numbers])
        if server.number("used_memory") > bytes_max:
            return end
    raise AssertionError


def growth(name: str, case: Case, server: Server, count: int) -> Iterator[list[bytes]]:
    """Each counter gets a TTL, or one consumer group after the other reads the stream and confirms nothing."""
    if name == "EXPIRE":
        return (filled(case.change, range(first, first + STEP)) for first in range(0, count, STEP))
    groups = range(20)
    server.send_all(encode("XGROUP", "CREATE", KEY, group, 0) for group in groups)
    return ([encode("XREADGROUP", "GROUP", group, "worker", "COUNT", STEP, "STREAMS", KEY, ">")] for group in groups for _ in range(count // STEP))


def changes(name: str, case: Case, count: int) -> list[bytes]:
    """Changes elements all over the data. An element that `SPOP` removes is replaced. For `LSET`, the case has only the value."""
    numbers = (random.randrange(10**9 if name == "SPOP" else count) for _ in range(CHANGES))
    return [encode("LSET", KEY, number, case.change) for number in numbers] if name == "LSET" else filled(case.change, numbers)


class Trial:
    def __init__(self, scope: Scope, size: int, servers: int) -> None:
        self.scope, self.size = scope, size
        self.cluster = Quorate(scope, size=servers)
        self.disks: list[Path] = []
        self.disk_speed: int | None = None
        self.peaks: list[int] = []
        self.rates: list[str] = []
        for server in self.cluster.servers:
            self.start(server)
        self.cluster.settle()
        self.first = self.cluster.servers[0]

    def start(self, server: Server) -> None:
        server.control_group = container(self.scope, self.size)
        self.disks.append(disk_group(self.scope, server.control_group))
        if self.disk_speed:
            slow_disk(self.scope, self.disks[-1], self.disk_speed)
        move(server.start().child.pid, self.disks[-1])

    def slow_down(self, disk_speed: int) -> None:
        self.disk_speed = disk_speed
        for disk in self.disks:
            slow_disk(self.scope, disk, disk_speed)

    def change_until(self, is_over: Callable[[], bool], pipeline: Callable[[], list[bytes]]) -> None:
        begun, sent = time.monotonic(), 0
        while not is_over():
            require(refusal(self.first, pipeline()) != "OOM", "a change was refused below the limit")
            sent += CHANGES
        self.rates.append(f"{sent / (time.monotonic() - begun):,.0f}")
        self.peaks += [server.await_reply().memory("VmHWM") for server in self.cluster.servers]

    def change_beside(self, tool: list[object], pipeline: Callable[[], list[bytes]]) -> None:
        job = Process(self.scope, "tool", tool).start()
        self.change_until(job.has_ended, pipeline)
        require(job.child.returncode == 0, f"`{tool[1]}` has failed: {job.last_line()}")

    def change_beside_all(self, pipeline: Callable[[], list[bytes]]) -> None:
        """Changes the data beside a snapshot, a backup, long reads and a join."""
        self.change_beside(self.cluster.command("snapshot"), pipeline)
        self.change_beside(self.cluster.command("backup", "--out", self.scope.directory / "backup.snap"), pipeline)
        end = time.monotonic() + READING_SECONDS
        with repeating(lambda: refusal(self.first, [LONG_READ]), 0):
            self.change_until(lambda: time.monotonic() > end, pipeline)
        new = self.cluster.candidate()
        self.start(new)
        if len(self.cluster.servers) == 1:
            self.change_beside(self.cluster.addition(new), pipeline)
            return
        replaced = self.cluster.servers[1]
        self.change_beside(self.cluster.replacement(replaced, new), pipeline)
        with contextlib.suppress(ProcessLookupError):
            replaced.kill()

    def restart(self) -> int:
        """Returns the most memory of a process in its start."""
        self.cluster.kill()
        for server in self.cluster.servers:
            self.start(server)
        # A killed server may have to apply a log that is as large as its data.
        seconds = WAIT_SECONDS * max(1, self.size >> 30)
        peak = max(server.await_reply(seconds=seconds).memory("VmHWM") for server in self.cluster.servers)
        self.first.connect().expect(1, "DEL", KEY)
        return peak


def run(names: list[str], cases: dict[str, Case], size: int, disk_speed: int, servers: int, *, fills_quickly: bool) -> None:
    print("Memory is in MB. The last column has the changes in a second beside a snapshot, a backup, long reads and a join.\n")
    row("", "limit", "counted at the end", "most of a process", "in the next start", "changes")
    for name in names:
        with Scope() as scope:
            trial = Trial(scope, size, servers)
            if not fills_quickly:
                trial.slow_down(disk_speed)
            count = fill(trial.first, cases[name])
            trial.slow_down(disk_speed)
            if cases[name].grows:
                require(any(refusal(trial.first, it) == "OOM" for it in growth(name, cases[name], trial.first, count)), f"no {name} was refused")
                trial.peaks = [server.await_reply().memory("VmHWM") for server in trial.cluster.servers]
            else:
                trial.change_beside_all(functools.partial(changes, name, cases[name], count))
            figures = [trial.first.number("maxmemory"), trial.first.number("used_memory"), max(trial.peaks), trial.restart()]
            row(name, *(f"{figure / 1e6:,.0f}" for figure in figures), "; ".join(trial.rates))
