"""Three machines' worth of processes on loopback: a server of each group, and a proxy."""

import contextlib
import os
import random
import socket
import subprocess
import time

from comparison.clusters import START_SECONDS, Failed, ask

MACHINES = 3
# Each group adds this to all ports.
STEP = 10


def free_range(count: int) -> int:
    """The first of `count` ports that are free now, below those for outgoing connections."""
    while True:
        first = random.randrange(20_000, 30_000)
        with contextlib.suppress(OSError):
            for port in range(first, first + count):
                socket.create_server(("127.0.0.1", port)).close()
            return first


class Machines:
    """A cluster with several groups. Group 0 stands for the proxies."""

    def __init__(self, folder: str, program: str, groups: int) -> None:
        self.folder, self.program, self.groups = folder, program, groups
        first = free_range(STEP * (groups + 1))
        self.ports = [first + machine for machine in range(MACHINES)]
        self.servers = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        self.processes: dict[tuple[int, int], subprocess.Popen[bytes]] = {}

    def spawn(self, machine: int, group: int) -> None:
        """Starts one process, which ends when this one does."""
        peers = ",".join(f"{at + 1}=127.0.0.1:{port + MACHINES}" for at, port in enumerate(self.ports))
        data = os.path.join(self.folder, f"machine-{machine + 1}")
        own = ["serve", "--group", str(group), "--id", str(machine + 1), "--data", data, "--peers", peers]
        command = [self.program, *(own if group > 0 else ["proxy", "--servers", self.servers])]
        command += ["--groups", str(self.groups), "--listen", f"127.0.0.1:{self.ports[machine]}", "--exit-on-stdin-close"]
        self.processes[machine, group] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def start(self) -> "Machines":
        """Starts all processes, and waits until each proxy reaches all groups."""
        for group in range(self.groups + 1):
            for machine in range(MACHINES):
                self.spawn(machine, group)
        end = time.monotonic() + START_SECONDS
        while time.monotonic() < end:
            with contextlib.suppress(OSError):
                if all(ask(port, "FLUSHALL") == "+OK" for port in self.ports):
                    return self
            time.sleep(0.05)
        self.stop()
        raise Failed(f"the groups do not serve after {START_SECONDS} s")

    def await_leader(self) -> int:
        """A port that accepts all commands."""
        return self.ports[0]

    def kill_leader(self) -> None:
        """Kills the leader of the last group, and starts it again."""
        ports = [port + STEP * self.groups for port in self.ports]
        machine = next(at for at, port in enumerate(ports) if "raft_role:leader" in ask(port, "INFO"))
        self.processes[machine, self.groups].kill()
        self.processes[machine, self.groups].wait()
        self.spawn(machine, self.groups)

    def stop(self) -> None:
        """Kills all processes."""
        for process in self.processes.values():
            process.kill()
            process.wait()
