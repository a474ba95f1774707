"""The cluster grows from one to eight groups while its processes fail."""

import argparse
import contextlib
import os
import random
import signal
import time
from collections import Counter

from harness.processes import Process, Scope
from harness.script import BINARY
from harness.steps import require, say

from splitting.fleet import COUNTERS, Fleet, children, counting, writes_of

WRITERS = 64
STEP_SECONDS_MAX = 600


def strike(fleet: Fleet, command: Process, groups: int) -> str:
    """Kills or freezes one process for some time, and returns what it has done."""
    kind, freezes = random.choice(["leader", "leader", "proxy", "supervisor", "command"]), random.random() < 0.5
    machine, seconds = random.choice(fleet.servers), random.uniform(0.3, 4)
    if kind in ("supervisor", "command"):
        with (machine if kind == "supervisor" else command).absent(freezes=freezes):
            time.sleep(seconds)
    elif pid := children(machine).get(0) if kind == "proxy" else leader_in_split(fleet, groups):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP if freezes else signal.SIGKILL)
            if freezes:
                time.sleep(seconds)
                os.kill(pid, signal.SIGCONT)
    else:
        return "no target"
    return f"{kind} {'frozen' if freezes else 'killed'}"


def leader_in_split(fleet: Fleet, groups: int) -> int | None:
    """The process that leads the newest group, its parent, or the parent of the next group."""
    newest = max(2, *(max(children(machine), default=0) for machine in fleet.servers))
    group = random.choice([newest, *(child - (1 << (child - 1).bit_length() - 1) for child in (newest, min(newest + 1, groups)))])
    for machine in fleet.servers:
        with contextlib.suppress(OSError):
            if "raft_role:leader" in fleet.server(machine, group).call("INFO", "raft", seconds=1):
                return children(machine).get(group)
    return None


def grow(fleet: Fleet, groups: int, faults: Counter[str]) -> None:
    """Repeats the command until it succeeds."""
    words = [BINARY, "machines", "split", "--to", groups, "--database-0", "spread", "--yes"]
    command, end = Process(fleet.scope, "split", words, env=fleet.environment).start(), time.monotonic() + STEP_SECONDS_MAX
    while True:
        time.sleep(random.uniform(0.2, 2))
        if command.child.poll() == 0:
            return
        require(time.monotonic() < end, f"the cluster does not reach {groups} groups")
        if command.has_ended():
            say(f"the command has ended with {command.child.returncode}, and is repeated: {command.last_line()}")
            command.start()
        faults[strike(fleet, command, groups)] += 1


def run(options: argparse.Namespace) -> None:
    faults: Counter[str] = Counter()
    writes = 0
    for number in range(1, options.times + 1):
        with Scope() as scope:
            fleet = Fleet(scope, 1)
            with counting([fleet.sidecar()], WRITERS) as writers:
                fleet.restart("sharded = true")
                for groups in (2, 3, 4, 8):
                    grow(fleet, groups, faults)
                fleet.await_health()
            require(fleet.first.call("DBSIZE") == WRITERS * COUNTERS, "a key is in two groups")
            require(not any("panicked" in it.log.read_text() for it in fleet.servers), "a process has panicked")
            writes += writes_of(writers)
            say(f"run {number}: {writes_of(writers):,} writes, the longest pause was {max(it.longest_seconds() for it in writers):.1f} s")
    print(f"{writes:,} confirmed writes, none lost, duplicated or out of order. Faults: {dict(sorted(faults.items()))}")
