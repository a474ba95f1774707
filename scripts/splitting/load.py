"""A split under full load. Slow scripts keep the servers of the parent busy, and those of the child get half as much processor time."""

import argparse
import contextlib
import time

from harness import control_groups
from harness.client import Client
from harness.load import Writer
from harness.processes import Scope
from harness.script import row
from harness.steps import repeating, say

from splitting.fleet import Fleet, children

WRITERS = 8
# The processor time of all servers of the parent together, in cores.
PARENT_CORES = 0.8
SLOW_SCRIPT = "for _ = 1, 1e6 do end return redis.call('incr', KEYS[1])"
MEASURED_SECONDS = 5
SPLIT_SECONDS_MAX = 300


def run(_: argparse.Namespace) -> None:
    with Scope() as scope:
        groups = {group: control_groups.create(scope, "cpu") for group in (1, 2)}
        control_groups.limit_cores(groups[1], PARENT_CORES)
        control_groups.limit_cores(groups[2], PARENT_CORES / 2)
        fleet = Fleet(scope, 1)
        fleet.restart("sharded = true")
        # A control group can be removed only after its servers have ended.
        for machine in fleet.servers:
            scope.callback(machine.stop)

        def limit_servers() -> None:
            for group, pid in (it for machine in fleet.servers for it in children(machine).items() if it[0] in groups):
                with contextlib.suppress(ProcessLookupError):
                    control_groups.move(pid, groups[group])

        def start(key: str) -> Writer:
            def write(client: Client, number: int) -> None:
                client.expect(number, "EVAL", SLOW_SCRIPT, 1, key)

            return Writer(fleet.first, write)

        with repeating(limit_servers, 0.1), contextlib.ExitStack() as stack:
            writers = [stack.enter_context(start(f"counter:{number}")) for number in range(WRITERS)]
            time.sleep(MEASURED_SECONDS)
            before, begun = sum(len(it.periods) for it in writers), time.monotonic()
            say(fleet.split(2, seconds=SPLIT_SECONDS_MAX))
            during, seconds = sum(len(it.periods) for it in writers) - before, time.monotonic() - begun
            for writer in writers:
                writer.await_writes(2)
        row("writes/s before", "during the split", "split", "longest write")
        row(f"{before / MEASURED_SECONDS:.0f}", f"{during / seconds:.0f}", f"{seconds:.0f} s", f"{max(it.longest_seconds() for it in writers):.1f} s")
