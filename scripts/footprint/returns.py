"""The trial of `scripts/size --returns`: how long a rolling restart and a new server take, when the log is long."""

import shutil
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path

from harness.load import Writer
from harness.steps import wait_until

from footprint.growth import (
    STEP_SECONDS_MAX,
    Load,
    QuorateSystem,
    System,
    commands,
    timed,
)

# The part of the keys that is overwritten after a snapshot. A little more would cause the next snapshot.
OVERWRITTEN = 0.7
# How long the latency is measured without a new server.
USUAL_SECONDS = 15
PROBE_EVERY_SECONDS = 0.002


def lengthen_log(system: System, load: Load) -> float:
    """Returns the writes in a second."""
    system.shorten_log()
    writes, begun = load.keys * OVERWRITTEN, time.monotonic()
    goal = commands(system.first) + writes
    with load.overwriting(system):
        wait_until("a long log", lambda: commands(system.first) >= goal, STEP_SECONDS_MAX)
    return writes / (time.monotonic() - begun)


def p99_ms_beside(system: System, work: Callable[[], object]) -> str:
    """The 99th percentile of one further client's writes."""
    with Writer(system.first, lambda client, _: client.call("SET", "probe", 1), PROBE_EVERY_SECONDS) as probe:
        work()
    return f"{statistics.quantiles((end - begun for begun, end in probe.periods), n=100)[-1] * 1e3:.1f}"


def measure(system: System, load: Load, rate: int | None, disk: Path | None) -> dict[str, str]:
    """The figures of one system, by the names of their rows. Without a rate, clients write at half of the full speed."""
    figures: dict[str, str] = {}

    def note(row: str, figure: str) -> None:
        figures[row] = figure
        print(f"{row}: {figure}", file=sys.stderr, flush=True)

    load.fill(system)
    if isinstance(system, QuorateSystem):
        lengthen_log(system, load)
        note("rolling restart, seconds", timed(system.restart_all))
        system.let_first_lead()
    per_second = lengthen_log(system, load)
    system.second.kill()
    shutil.rmtree(system.second.data)
    with load.overwriting(system, rate or per_second / 2):
        note("99th percentile of writes, ms", p99_ms_beside(system, lambda: time.sleep(USUAL_SECONDS)))
        count, begun = commands(system.first), time.monotonic()
        note("99th percentile beside a new server, ms", p99_ms_beside(system, lambda: note("new server, seconds", timed(lambda: system.replace(disk)))))
        note("writes meanwhile, thousands a second", f"{(commands(system.first) - count) / (time.monotonic() - begun) / 1e3:.0f}")
    return figures
