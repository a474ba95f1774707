"""Bytes for each element: what the process grows by from `count` elements to twice as many, without the log."""

import os
import random
import shutil
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from . import servers
from .kinds import FAR, MILLION, PART, Kind, encode
from .servers import Server, free_ports, wait_for

# jemalloc gives free memory back within this time. The last megabytes need twice its time of decay.
SETTLES_SECONDS = 23
# How far the real memory may be above that of Redis, and the count away from the real memory.
TOLERANCE = 0.1
# Elements that are replaced in one go.
CHANGED = 20 * PART

# The real and the counted bytes.
Bytes = tuple[int, int]


def measure(all_servers: list[Server], own: list[Server]) -> dict[Server, Bytes]:
    """The log and the last changes are full, with the same contents each time. The pages of the program come and go, so they do not count."""
    for server in own:
        server.run([encode(b"set", b"f" * 1_000, b"f")] * 20_000)
        # The allocator does not round up such large entries.
        server.run([encode(b"set", b"f", b"f" * MILLION)] * max(40, server.info("used_memory") // 7 // MILLION))
    time.sleep(SETTLES_SECONDS)
    return {it: (it.status("RssAnon") - it.info("quorate_memory_log"), it.info("used_memory")) for it in all_servers}


def change(kind: Kind, server: Server, turns: int) -> None:
    """A day of changes, without its pauses: replaces random elements. Their order in memory has nothing to do with their numbers."""
    chance, size = random.Random(1), min(CHANGED, kind.count // 100)
    living = list(range(0, 2 * kind.count, size))
    # Each place alternates between two ranges of numbers, which belong to the same collection.
    for _ in range(turns * len(living)):
        place = chance.randrange(len(living))
        old, new = living[place], (living[place] + FAR) % (2 * FAR)
        server.run([*kind.add(range(new, new + size)), *kind.remove(range(old, old + size))])
        living[place] = new
        # At the pace of a day, few changes fall into the time of a snapshot.
        wait_for("a snapshot", lambda: not server.info("rdb_bgsave_in_progress"))


def for_all(pairs: list[tuple[Kind, Server]], work: Callable[[Kind, Server], None]) -> None:
    """Keeps all cores busy."""
    with ThreadPoolExecutor(2 * (os.cpu_count() or 1)) as pool:
        list(pool.map(lambda pair: work(*pair), pairs))


def rows(kinds: list[Kind], folder: str, programs: tuple[str, str | None], turns: int) -> Iterator[tuple[str, bool]]:
    """A line for each kind, and whether it is within the limits."""
    own, others = [], []
    for number in range(len(kinds)):
        peers = ["--peers", f"1=127.0.0.1:{free_ports(1)[0]}"]
        own.append(servers.quorate(programs[0], os.path.join(folder, f"quorate-{number}"), 1, peers).serve())
        others += [servers.redis(programs[1], os.path.join(folder, f"redis-{number}")).serve()] if programs[1] else []
    pairs = [*zip(kinds, own), *zip(kinds, others)]
    for_all(pairs, lambda kind, server: server.run(kind.add(range(kind.count))))
    steps = [measure(own + others, own)]
    for_all(pairs, lambda kind, server: server.run(kind.add(range(kind.count, 2 * kind.count))))
    steps.append(measure(own + others, own))
    for_all(pairs[: len(own)], lambda kind, server: change(kind, server, turns))
    steps.append(measure(own, own) if turns else steps[-1])
    for number, kind in enumerate(kinds):
        half, full, changed = (step[own[number]] for step in steps)
        real, counted = ((full[at] - half[at]) / kind.count for at in range(2))
        # What the changes add belongs to all elements.
        later = real + (changed[0] - full[0] - (changed[1] - full[1])) / (2 * kind.count)
        in_redis = (steps[1][others[number]][0] - steps[0][others[number]][0]) / kind.count if others else None
        is_counted = all(abs(counted - it) <= it * TOLERANCE for it in (real, later))
        cells = [f"{it:,.{1 if it < 100 else 0}f}" if it else "–" for it in (real, later if turns else None, counted, in_redis)]
        yield f"| {kind.name} | {' | '.join(cells)} |", is_counted and real <= (in_redis or real) * (1 + TOLERANCE)
    for server in own + others:
        server.kill()
        shutil.rmtree(server.folder)


def run(kinds: list[Kind], folder: str, programs: tuple[str, str | None], turns: int) -> bool:
    """Prints the table. Returns whether all rows are within the limits."""
    print("| | real | after changes | counted | Redis |\n|---|---:|---:|---:|---:|")
    is_good = True
    for line, is_within in rows(kinds, folder, programs, turns):
        print(line + ("" if is_within else " beyond the limits"), flush=True)
        is_good &= is_within
    return is_good
