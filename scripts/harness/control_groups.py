"""Limits the memory, the processor time and the disk of servers, as containers do. That needs root."""

import os
import tempfile
from pathlib import Path

from harness.processes import Scope
from harness.script import lacks

ROOT = Path("/sys/fs/cgroup")
# Version 1 of control groups has a directory for each controller.
IS_VERSION_1 = not (ROOT / "cgroup.controllers").exists()
PERIOD_US = 10_000


def create(scope: Scope, controller: str) -> Path:
    """An empty control group. Create it before its processes start, so that the scope removes it after they have ended."""
    parent = ROOT
    try:
        if IS_VERSION_1:
            lines = [line.split(":") for line in Path("/proc/self/cgroup").read_text().splitlines()]
            parent = ROOT / controller / next(own for _, names, own in lines if controller in names.split(",")).lstrip("/")
        else:
            (ROOT / "cgroup.subtree_control").write_text(f"+{controller}")
        group = Path(tempfile.mkdtemp(prefix="quorate-", dir=parent))
    except OSError as error:
        lacks(f"root, and control groups for {controller} ({error})")
    scope.callback(group.rmdir)
    return group


def container(scope: Scope, memory_bytes: int) -> Path:
    """A control group with this much memory, and no swap."""
    group = create(scope, "memory")
    (group / ("memory.limit_in_bytes" if IS_VERSION_1 else "memory.max")).write_text(str(memory_bytes))
    (group / ("memory.swappiness" if IS_VERSION_1 else "memory.swap.max")).write_text("0")
    return group


def limit_cores(group: Path, cores: float) -> None:
    quota = round(cores * PERIOD_US)
    if IS_VERSION_1:
        (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
        (group / "cpu.cfs_quota_us").write_text(str(quota))
    else:
        (group / "cpu.max").write_text(f"{quota} {PERIOD_US}")


def disk_group(scope: Scope, memory_group: Path) -> Path:
    """A control group for `slow_disk`. In version 2, that is `memory_group`."""
    group = create(scope, "blkio" if IS_VERSION_1 else "io")
    return group if IS_VERSION_1 else memory_group


def slow_disk(scope: Scope, group: Path, bytes_per_second: int) -> None:
    """From now on, the processes of a `disk_group` write this fast to the disk of the scope."""
    number = os.stat(scope.directory).st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    try:
        disk = ((device.parent if (device / "partition").exists() else device) / "dev").read_text().strip()
        if IS_VERSION_1:
            (group / "blkio.throttle.write_bps_device").write_text(f"{disk} {bytes_per_second}")
        else:
            (group / "io.max").write_text(f"{disk} wbps={bytes_per_second}")
    except OSError as error:
        lacks(f"a directory on a block device ({error})")


def move(pid: int, group: Path) -> None:
    (group / "cgroup.procs").write_text(str(pid))
