"""The pauses and the memory in the split of a large group. Three tenths of its data are one list."""

import argparse
import contextlib
import time
from pathlib import Path

from harness.client import SLOTS, encode, key_in
from harness.load import Bench, Writer
from harness.processes import Scope
from harness.script import row
from harness.steps import repeating, say

from splitting.fleet import Fleet, children

# The memory of one key of the benchmark, and of one item of the list.
KEY_BYTES = 150
ITEM = b"i" * 1_000
# The allocator returns free memory to the system within this time.
SETTLE_SECONDS = 15


def resident(fleet: Fleet) -> dict[tuple[str, int], int]:
    """The memory of each process, by its machine and its group. A supervisor has the group -1."""
    found = {}
    for machine in fleet.servers:
        for group, pid in (children(machine) | {-1: machine.child.pid}).items():
            with contextlib.suppress(OSError, IndexError):
                found[machine.host, group] = int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0]) << 10
    return found


def measure(fleet: Fleet, megabytes: int) -> None:
    first, keys = fleet.first, ["--keys", megabytes * 700_000 // KEY_BYTES]
    kept, moved = key_in(lambda slot: slot < SLOTS // 2), key_in(lambda slot: slot >= SLOTS // 2)
    Bench(fleet, "fill", *keys, "--pipeline", 64, servers=[fleet.server(first, 1)]).result()
    first.send_all(encode("RPUSH", f"{{{moved}}}list", *[ITEM] * 100) for _ in range(megabytes * 3))
    full = round(Bench(fleet, "set", *keys, "--duration", "10s", servers=[first], warm_up="3s").result()["requests_per_second"])
    load = Bench(fleet, "set", *keys, "--rate", full // 2, "--duration", "1h", servers=[first])
    time.sleep(SETTLE_SECONDS)
    before, used, peaks = resident(fleet)[first.host, 1], fleet.server(first, 1).number("used_memory"), [0]
    probes = [Writer(first, lambda client, number, key=key: client.expect(number, "INCR", key), 0.005) for key in (moved, kept)]  # type: ignore[misc]
    with probes[0], probes[1], repeating(lambda: peaks.append(max(resident(fleet).values())), 0.2):
        begun = time.monotonic()
        say(fleet.split(2))
        seconds = time.monotonic() - begun
    time.sleep(SETTLE_SECONDS)
    load.check_running()
    after = sum(resident(fleet)[first.host, group] for group in (1, 2))
    used_after = sum(fleet.server(first, group).number("used_memory") for group in (1, 2))
    pauses = [f"{probe.longest_seconds():.2f} s" for probe in probes]
    row(f"{used / 1e6:.0f} MB", f"{before / 1e6:.0f} MB", full // 2, f"{seconds:.0f} s", *pauses, *(f"{it:.2f}" for it in (max(peaks) / before, used_after / used, after / before)))


def run(options: argparse.Namespace) -> None:
    row("data", "resident", "writes/s", "split", "pause of moved keys", "of other keys", "largest process", "data afterwards", "resident afterwards")
    for megabytes in options.megabytes:
        with Scope() as scope:
            fleet = Fleet(scope, 1, size=options.machines)
            fleet.restart("sharded = true")
            measure(fleet, megabytes)
