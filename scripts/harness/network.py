"""Delays on loopback, and machines from network namespaces."""

import sys
from collections.abc import Iterable

from harness import delay
from harness.processes import Process, Scope
from harness.script import lacks, needs_programs, needs_root
from harness.steps import attempt, run

# Runs a command in a network without a route to anywhere else. All processes end with the first one.
ISOLATED = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
SWITCH = "switch"


def start_relay(scope: Scope, routes: Iterable[tuple[int, int, float, float]]) -> None:
    """Each route has a port to listen at, the port of the target, and the milliseconds on the way there and back."""
    Process(scope, "relay", [sys.executable, delay.__file__, *(":".join(map(str, route)) for route in routes)]).start()


def needs_namespaces() -> None:
    needs_root()
    needs_programs("ip", "unshare", "nsenter")
    if attempt(*ISOLATED, "true").returncode:
        lacks("the right to create namespaces")


def create_switch(address: str) -> None:
    """Creates the bridge between all machines, inside `ISOLATED`. The script has this address, such as 10.0.0.1/24."""
    run("mount", "-t", "tmpfs", "none", "/run")
    run("ip", "link", "set", "lo", "up")
    # Otherwise the bridge takes the hardware address of a machine, and changes it when that machine ends.
    run("ip", "link", "add", SWITCH, "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", address, "dev", SWITCH)
    run("ip", "link", "set", SWITCH, "up")


def create_machine(name: str, address: str) -> str:
    """Creates a network namespace at the switch, and returns its path. Its link has the same name."""
    run("ip", "netns", "add", name)
    run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
    run("ip", "link", "set", name, "master", SWITCH, "up")
    run("ip", "-n", name, "-batch", "-", text=f"address add {address} dev eth0\nlink set eth0 up\nlink set lo up\n")
    return f"/run/netns/{name}"
