"""Records when the disk stalls, so that a trial can tell the pauses of the database from those of the machine."""

import contextlib
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from harness.load import Period
from harness.steps import repeating

# A sync that takes longer than this is a stall. A healthy disk needs less than a millisecond.
STALL_SECONDS = 0.05
SYNC_EVERY_SECONDS = 0.01
BLOCK = bytes(4_096)


@contextlib.contextmanager
def disk_stalls(directory: Path) -> Iterator[list[Period]]:
    """Overwrites and syncs one block in a directory, again and again, until the `with` statement ends."""
    stalls: list[Period] = []

    def probe() -> None:
        begun = time.monotonic()
        os.pwrite(file.fileno(), BLOCK, 0)
        os.fdatasync(file.fileno())
        if (ended := time.monotonic()) - begun > STALL_SECONDS:
            stalls.append((begun, ended))

    with tempfile.TemporaryFile(dir=directory) as file, repeating(probe, SYNC_EVERY_SECONDS):
        yield stalls


def without_stalls(period: Period, stalls: list[Period]) -> float:
    """The seconds of this period in which the disk did not stall."""
    start, end = period
    return end - start - sum(max(0.0, min(end, to) - max(start, since)) for since, to in stalls)
