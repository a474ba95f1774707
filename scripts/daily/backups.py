"""The archiver and the scheduled backups, with the commands of the units in deploy/."""

import contextlib
import itertools
import re
import threading
import time
from collections.abc import Iterator, Sequence

from harness.processes import Process
from harness.script import BINARY
from harness.steps import Failed, attempt, run, wait_until
from splitting.fleet import Fleet

BACKUPS_KEPT = 3


class Backups:
    def __init__(self, fleet: Fleet, groups: int, access: Sequence[object]) -> None:
        """Starts the archiver. `access` are the flags with which a tool finds the cluster and logs in."""
        self.fleet, self.access = fleet, access
        self.archive = fleet.scope.directory / "archive"
        self.directory = fleet.scope.directory / "backups"
        self.taken: list[str] = []
        self.failures: list[str] = []
        self.archive.mkdir()
        self.directory.mkdir()
        command = [BINARY, "backup", "--continuous", "--to", self.archive, "--keep", "30d", "--spool", fleet.scope.directory / "spool"]
        self.archiver = Process(fleet.scope, "archiver", [*command, *access]).start()
        wait_until("each group has an archive", lambda: fleet.tool("status").count(" s behind") >= groups, every=0.5)

    def take(self) -> None:
        try:
            self.taken.append(run(BINARY, "backup", "--to", self.directory, "--keep", BACKUPS_KEPT, "--max-age", "2d", *self.access))
        except Failed as failure:
            self.failures.append(f"a scheduled backup has failed at {time.strftime('%H:%M:%S')}: {failure}")

    @contextlib.contextmanager
    def scheduled(self, period_seconds: float) -> Iterator[None]:
        """Takes a backup in the middle of each period, so that all periods have the same work."""
        begun = time.monotonic()
        is_over = threading.Event()

        def follow_schedule() -> None:
            for period in itertools.count():
                due = begun + (period + 0.5) * period_seconds
                if due > time.monotonic():
                    if is_over.wait(due - time.monotonic()):
                        return
                    self.take()

        thread = threading.Thread(target=follow_schedule)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()

    def check(self) -> list[str]:
        """Verifies the archive and the latest backup."""
        self.archiver.check_running()
        self.archiver.stop()
        complaints = list(self.failures)
        if not self.taken:
            return [*complaints, "no backup was taken"]
        for path, flags in ((self.archive, []), (self.directory, ["--latest"])):
            done = attempt(BINARY, "verify", path, *flags, "--record", *self.access)
            if done.returncode or re.search(r"\bgap\b", done.stdout):
                complaints.append(f"{path.name} is damaged or incomplete: {done.stdout}{done.stderr}")
        if not re.search(r"Last complete backup: \d+ \w+ old\. Last verified data: \d+ ", self.fleet.tool("status")):
            complaints.append("status lacks the age of the backup or of its verification")
        print(f"\n{len(self.taken)} scheduled backups were taken, and {len(self.failures)} have failed")
        return complaints
