"""Point-in-time recovery around the splits from one to three groups. Each write creates a key."""

import argparse
import bisect
import random
import re
import shutil
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path

from harness.client import SLOTS, slot
from harness.load import Writer
from harness.processes import Process, Scope
from harness.script import BINARY
from harness.steps import attempt, require, wait_until

from splitting.fleet import Fleet

# Returns the replicated time of the write, in milliseconds.
WRITE = "redis.call('set', KEYS[1], 1) local now = redis.call('time') return now[1] * 1000 + now[2] / 1000"
# For each number of groups, the group of each quarter of the slots.
OWNERS = {1: [1, 1, 1, 1], 2: [1, 1, 2, 2], 3: [1, 3, 2, 2]}


def text_of(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S") + f".{time_ms % 1000:03}Z"


def restore(fleet: Fleet, archive: str, time_ms: int, *flags: str) -> tuple[int, set[str]]:
    """Returns the number of groups and all keys. The files themselves are searched, so that hidden keys count too."""
    out = fleet.scope.directory / "restored"
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir()
    fleet.tool("restore", "--from", archive, "--at", text_of(time_ms), "--out", out / "backup.snap", *flags)
    files, keys = sorted(out.rglob("backup.snap")), set()
    for group, file in enumerate(files, 1):
        own = {key.decode() for key in re.findall(rb"key:\d{7}", file.read_bytes())}
        require(all(OWNERS[len(files)][slot(key) * 4 // SLOTS] == group for key in own), f"at {time_ms}, group {group} has a foreign key")
        keys |= own
    counted = sum(int(it) for it in re.findall(r": (\d+) keys?, digest", fleet.tool("verify", files[0])))
    require(counted == len(keys), f"at {time_ms}, the backup has {counted} keys, and its files show {len(keys)}")
    return len(files), keys


def cut_short(fleet: Fleet, times: dict[str, int], first_split_ms: int) -> None:
    """Deletes the end of each archive, one part after the other. The other groups must lose nothing."""
    end_ms, cases = max(times.values()), 0
    for group, directory in enumerate(["", "group-2", "group-3"], 1):
        shutil.rmtree(short := fleet.scope.directory / "short", ignore_errors=True)
        own = Path(shutil.copytree(fleet.scope.directory / "archive", short), directory)
        for file in sorted(own.glob("*.log"), reverse=True) + ([] if group == 1 else list(own.glob("*.snap"))):
            file.unlink()
            groups, keys = restore(fleet, "short", end_ms, "--incomplete")
            lost = times.keys() - keys
            require(groups == 3 and all(OWNERS[3][slot(key) * 4 // SLOTS] == group for key in lost), f"another group than {group} lacks keys")
            require(group == 1 or all(times[key] >= first_split_ms for key in lost), "a key from the archive of the parent is missing")
            cases += 1
    print(f"{cases} restores from archives that end early lack only keys of that group")


def run(options: argparse.Namespace) -> None:
    with Scope() as scope:
        fleet = Fleet(scope, 1)
        times: dict[str, int] = {}
        (scope.directory / "archive").mkdir()
        words = [BINARY, "backup", "--continuous", "--to", "archive", "--spool", "spool"]
        archiver = Process(scope, "archiver", words, env=fleet.environment, cwd=scope.directory).start()
        with Writer(fleet.sidecar(), lambda client, number: times.update({(key := f"key:{number:07}"): client.call("EVAL", WRITE, 1, key)}), 0.002) as writer:
            fleet.restart("sharded = true")
            fleet.split(3)
            writer.await_writes(1_000)
        latest = [BINARY, "restore", "--from", "archive", "--at", text_of(max(times.values())), "--out", "latest.snap"]
        wait_until("the archive is complete", lambda: attempt(*latest, cwd=scope.directory).returncode == 0, every=1)
        archiver.kill()
        fleet.tool("verify", "archive")
        tried: dict[int, int] = {}

        def groups_at(time_ms: int) -> int:
            tried[time_ms], keys = restore(fleet, "archive", time_ms)
            require(keys == {key for key, ms in times.items() if ms <= time_ms}, f"at {time_ms}, the keys are not those of that time")
            return tried[time_ms]

        # The search for the millisecond of each split tries ever nearer instants on both sides.
        span = range(min(times.values()), max(times.values()))
        splits = [span[bisect.bisect_left(span, groups, key=groups_at)] for groups in (2, 3)]
        while len(tried) < options.instants:
            groups_at(random.choice(splits) + random.randint(-500, 1_500))
        print(f"{len(tried)} instants have exactly their keys, each in one group; by the number of groups: {dict(Counter(tried.values()))}")
        cut_short(fleet, times, splits[0])
