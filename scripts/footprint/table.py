"""Bytes for each element: what the process grows by from `count` elements to twice as many, without the log."""

import os
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from harness.client import encode
from harness.others import RedisServer
from harness.processes import Scope
from harness.quorate import Quorate
from harness.script import row
from harness.servers import Server
from harness.steps import wait_until

from footprint.kinds import FAR, MILLION, PART, Kind

# jemalloc gives free memory back within this time. The last megabytes need twice its time of decay.
SETTLES_SECONDS = 23
# How far the real memory may be above that of Redis, and the count away from the real memory.
TOLERANCE = 0.1
# Elements that are replaced in one go.
CHANGED = 20 * PART

# The real and the counted bytes.
Bytes = tuple[int, int]


def measure(all_servers: list[Server], own: list[Server], is_small: bool) -> dict[Server, Bytes]:
    """The log and the last changes are full, with the same contents each time. The pages of the program come and go, so they do not count."""
    for server in own:
        server.send_all([encode(b"set", b"f" * 1_000, b"f")] * 20_000)
        # The allocator does not round up such large entries.
        server.send_all([encode(b"set", b"f", b"f" * MILLION)] * max(40, server.number("used_memory") // 7 // MILLION))
    time.sleep(0 if is_small else SETTLES_SECONDS)
    return {it: (it.memory("RssAnon") - it.number("quorate_memory_log"), it.number("used_memory")) for it in all_servers}


def change(kind: Kind, server: Server, turns: int) -> None:
    """A day of changes, without its pauses: replaces random elements. Their order in memory has nothing to do with their numbers."""
    chance, size = random.Random(1), min(CHANGED, kind.count // 100)
    living = list(range(0, 2 * kind.count, size))
    # Each place alternates between two ranges of numbers, which belong to the same collection.
    for _ in range(turns * len(living)):
        place = chance.randrange(len(living))
        old, new = living[place], (living[place] + FAR) % (2 * FAR)
        server.send_all([*kind.add(range(new, new + size)), *kind.remove(range(old, old + size))])
        living[place] = new
        # At the pace of a day, few changes fall into the time of a snapshot.
        wait_until("the snapshot ends", lambda: not server.number("rdb_bgsave_in_progress"))


def for_all(pairs: list[tuple[Kind, Server]], work: Callable[[Kind, Server], None]) -> None:
    """Keeps all cores busy."""
    with ThreadPoolExecutor(2 * (os.cpu_count() or 1)) as pool:
        list(pool.map(lambda pair: work(*pair), pairs))


def run(scope: Scope, kinds: list[Kind], redis: str | None, turns: int, is_small: bool) -> bool:
    """Prints a row for each kind. Returns whether all rows are within the limits, which hold only at the full size."""
    own: list[Server] = [Quorate(scope, name=f"quorate-{at}", size=1).start().leader() for at in range(len(kinds))]
    others = [RedisServer(scope, f"redis-{at}", program=redis).start().await_reply() for at in range(len(kinds)) if redis]
    pairs = [*zip(kinds, own), *zip(kinds, others)]
    for_all(pairs, lambda kind, server: server.send_all(kind.add(range(kind.count))))
    steps = [measure([*own, *others], own, is_small)]
    for_all(pairs, lambda kind, server: server.send_all(kind.add(range(kind.count, 2 * kind.count))))
    steps.append(measure([*own, *others], own, is_small))
    for_all(pairs[: len(own)], lambda kind, server: change(kind, server, turns))
    steps.append(measure(own, own, is_small) if turns else steps[-1])
    print("| | real | after changes | counted | Redis |\n|---|---:|---:|---:|---:|")
    is_good = True
    for number, kind in enumerate(kinds):
        half, full, changed = (step[own[number]] for step in steps)
        real, counted = ((full[at] - half[at]) / kind.count for at in range(2))
        # What the changes add belongs to all elements.
        later = real + (changed[0] - full[0] - (changed[1] - full[1])) / (2 * kind.count)
        in_redis = (steps[1][others[number]][0] - steps[0][others[number]][0]) / kind.count if others else None
        is_counted = all(abs(counted - it) <= it * TOLERANCE for it in (real, later))
        cells = [f"{it:,.{1 if it < 100 else 0}f}" if it else "–" for it in (real, later if turns else None, counted, in_redis)]
        is_within = is_small or (is_counted and real <= (in_redis or real) * (1 + TOLERANCE))
        row(kind.name + ("" if is_within else " (beyond the limits)"), *cells)
        is_good &= is_within
    return is_good
