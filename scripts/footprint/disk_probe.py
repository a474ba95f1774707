"""Records when the disk stalls, so that a trial can tell the pauses of the database from those of the machine."""

import os
import tempfile
import threading
import time
from pathlib import Path
from typing import Self

from harness.load import Period

# A sync that takes longer than this is a stall. A healthy disk needs less than a millisecond.
STALL_SECONDS = 0.05
SYNC_EVERY_SECONDS = 0.01
BLOCK = bytes(4_096)


class DiskProbe:
    """Overwrites and syncs one block in a directory, again and again, until the `with` statement ends."""

    def __init__(self, folder: Path) -> None:
        self.stalls: list[Period] = []
        self.is_over = threading.Event()
        self.thread = threading.Thread(target=self.probe, args=(folder,))

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_over.set()
        self.thread.join()

    def probe(self, folder: Path) -> None:
        """Runs on its own thread."""
        with tempfile.TemporaryFile(dir=folder) as file:
            while not self.is_over.wait(SYNC_EVERY_SECONDS):
                begun = time.monotonic()
                os.pwrite(file.fileno(), BLOCK, 0)
                os.fdatasync(file.fileno())
                if (ended := time.monotonic()) - begun > STALL_SECONDS:
                    self.stalls.append((begun, ended))

    def without_stalls(self, period: Period) -> float:
        """The seconds of this period in which the disk did not stall."""
        start, end = period
        return end - start - sum(max(0.0, min(end, to) - max(start, since)) for since, to in self.stalls)
