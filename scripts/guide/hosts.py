"""Machines with a bare Debian, each with a root directory, a host name and a network of its own."""

import os
import pty
import re
import signal
import string
import subprocess
from pathlib import Path

from harness.network import create_machine, create_switch
from harness.steps import Failed, require, run, wait_until

NETWORK = "10.89.0."
# The machine of the applications, which is the namespace of this script.
OWN_ADDRESS = f"{NETWORK}100"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
COMMAND_SECONDS_MAX = 180

# Process 1 is this script, which sees the root directories of all machines.
SSH = '#!/bin/sh\nhost=$1; shift\nexec chroot "/proc/1/root/mnt/$host/root" "$@"\n'


def create_network(count: int) -> None:
    """Creates a switch for host1 and the following machines, and the list of their names."""
    run("mount", "-t", "tmpfs", "-o", "size=32g", "machines", "/mnt")
    create_switch(f"{OWN_ADDRESS}/24")
    names = "".join(f"{NETWORK}{number} host{number}\n" for number in range(1, count + 1))
    Path("/mnt/hosts").write_text(f"127.0.0.1 localhost\n{names}")
    run("mount", "--bind", "/mnt/hosts", "/etc/hosts")


class Host:
    """One machine. It does not run systemd: this class starts what a unit file says, without its sandbox."""

    def __init__(self, number: int, debian: Path) -> None:
        self.name = name = f"host{number}"
        self.root = Path(f"/mnt/{name}/root")
        self.log = self.root.with_name("log")
        self.services: dict[str, subprocess.Popen[bytes]] = {}
        for folder in ["root", "files", "work"]:
            self.root.with_name(folder).mkdir(parents=True)
        layers = f"lowerdir={debian},upperdir=/mnt/{name}/files,workdir=/mnt/{name}/work"
        run("mount", "-t", "overlay", "-o", layers, name, self.root)
        run("mount", "-t", "proc", "proc", self.root / "proc")
        (self.root / "etc/hosts").write_text(Path("/mnt/hosts").read_text())
        (self.root / "usr/local/bin/ssh").write_text(SSH)
        (self.root / "usr/local/bin/ssh").chmod(0o755)
        self.network = create_machine(name, f"{NETWORK}{number}/24")

    def inside(self, words: list[str], variables: dict[str, str], user: str = "root") -> list[str]:
        """The command that runs a program on this machine, in the same process."""
        enter = ["nsenter", f"--net={self.network}", "unshare", "--uts"]
        name = ["sh", "-c", 'echo "$0" >/proc/sys/kernel/hostname && exec "$@"', self.name]
        settings = [f"{key}={value}" for key, value in {"HOME": "/root", "PATH": PATH, **variables}.items()]
        return [*enter, *name, "chroot", f"--userspec={user}:{user}", str(self.root), "env", "-i", *settings, *words]

    def begin(self, line: str, variables: dict[str, str] | None = None, typed: str = "y") -> subprocess.Popen[str]:
        """Starts a command in a terminal of root, who answers its question with `typed`."""
        keyboard, terminal = pty.openpty()
        os.write(keyboard, f"{typed}\n".encode())
        command = self.inside(["bash", "-euc", f"cd; {line}"], variables or {})
        process = subprocess.Popen(
            command, text=True, stdin=terminal, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, pass_fds=[keyboard]
        )
        os.close(terminal)
        os.close(keyboard)
        return process

    def type(self, line: str, variables: dict[str, str] | None = None, typed: str = "y") -> str:
        """Runs a command that must succeed, and returns its output."""
        if line.startswith("systemctl "):
            self.systemctl(*line.split()[1:])
            return ""
        process = self.begin(line, variables, typed)
        output, _ = process.communicate(timeout=COMMAND_SECONDS_MAX)
        require(process.returncode == 0, f"{self.name}: {line} failed with {process.returncode}:\n{output}")
        return output

    def says(self, line: str, text: str) -> str:
        """Repeats a command until its output contains this text, and returns that output."""

        def output() -> str:
            return self.begin(line).communicate(timeout=COMMAND_SECONDS_MAX)[0]

        try:
            return wait_until(f"{self.name}: {line} says '{text}'", lambda: said if text in (said := output()) else None, every=0.2)
        except Failed as failure:
            raise Failed(f"{failure}\n{output()}") from None

    def systemctl(self, verb: str, *words: str) -> None:
        """Starts, stops or restarts services."""
        for unit in [word for word in words if word != "--now"]:
            if verb in ("stop", "restart", "disable"):
                service = self.services.pop(unit)
                service.terminate()
                require(service.wait(timeout=60) in (0, -signal.SIGTERM), f"{self.name}: {unit} has ended with {service.returncode}")
            if verb in ("start", "restart", "enable"):
                self.start(unit)

    def start(self, unit: str) -> None:
        """Runs the command of a unit file, as its user and with its variables."""
        text = (self.root / f"usr/lib/systemd/system/{unit}.service").read_text()

        def values(key: str) -> list[str]:
            return re.findall(rf"(?m)^{key}=(.*)$", text)

        [user], [command] = values("User"), values("ExecStart")
        for folder in " ".join(values("StateDirectory")).split():
            self.type(f"install -d -o {user} -g {user} -m 0700 /var/lib/{folder}")
        variables = {key: value for key, _, value in (line.partition("=") for line in values("Environment"))}
        words = string.Template(command).substitute(variables).split()
        with self.log.open("ab") as log:
            self.services[unit] = subprocess.Popen(
                self.inside(words, variables, user), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def processes(self) -> list[int]:
        """The ids of all processes on this machine."""
        return [int(pid) for pid in run("ip", "netns", "pids", self.name).split()]

    def lose_power(self) -> None:
        """Takes the link down, and only then kills all processes, so that no peer is told."""
        run("ip", "link", "set", self.name, "down")
        for sent in [signal.SIGSTOP, signal.SIGKILL]:
            for pid in self.processes():
                os.kill(pid, sent)
        for service in self.services.values():
            service.wait()

    def boot(self) -> None:
        """Starts the services that ran before the power loss."""
        run("ip", "link", "set", self.name, "up")
        for unit in self.services:
            self.start(unit)
