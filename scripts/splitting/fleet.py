"""Machines that can be split, and the writers that check them."""

import contextlib
import json
import os
import ssl
from collections.abc import Iterator
from pathlib import Path

from harness.client import Client, encode
from harness.load import Writer
from harness.processes import BLOCK, HOST, Scope
from harness.quorate import supervisors
from harness.script import BINARY
from harness.servers import Cluster, Server, addresses
from harness.steps import attempt, require, run, wait_until

GROUPS_MAX = 8
# The port for clients of Redis Cluster is this much above that for other clients.
CLUSTER_OFFSET = 6
COUNTERS = 8


class Fleet(Cluster):
    """The first `size` machines found the cluster, and `spare` further machines are empty.

    With `is_secured`, clients need TLS and a login, as after `quorate init`. Otherwise, the user `default` has no password.
    """

    def __init__(self, scope: Scope, groups: int, *, size: int = 3, spare: int = 0, program: str = BINARY, is_secured: bool = False) -> None:
        super().__init__(scope, "fleet", program)
        hosts = [f"127.0.3.{number}" for number in range(1, size + spare + 1)]
        self.servers = supervisors(scope, hosts[:size], groups, hosts[size:], program, GROUPS_MAX, requires_tls=is_secured)
        self.first = self.servers[0]
        self.environment = os.environ | {"QUORATE_CONFIG": str(self.first.command[-1])}
        self.authority = scope.directory / "ca.crt"
        admin = ("admin", (scope.directory / "admin-password").read_text().strip())
        if is_secured:
            for machine in self.servers:
                machine.tls, machine.login = ssl.create_default_context(cafile=self.authority), admin
        else:
            with self.first.connect() as client:
                client.call("AUTH", *admin)
                client.ask("ACL SETUSER default on nopass ~* &* +@all")

    def tool(self, *words: object, seconds: float | None = None) -> str:
        return run(BINARY, *words, env=self.environment, cwd=self.scope.directory, seconds=seconds)

    def split(self, groups: int, *words: object, seconds: float | None = None) -> str:
        return self.tool("machines", "split", "--to", groups, "--database-0", "spread", "--yes", *words, seconds=seconds)

    def await_health(self) -> None:
        wait_until("a healthy cluster", lambda: attempt(BINARY, "status", env=self.environment).stdout.startswith("Healthy"), every=0.3)

    def restart(self, *lines: str) -> None:
        """Restarts one machine after the other with these further settings."""
        for machine in self.servers:
            with open(str(machine.command[-1]), "a") as settings:
                settings.writelines("\n" + line.format(cluster=f"{machine.host}:{machine.port + CLUSTER_OFFSET}") for line in lines)
            machine.stop()
            machine.start().await_reply()
            self.await_health()

    def sidecar(self, *flags: object, program: str = BINARY) -> Server:
        """Starts a proxy beside the applications."""
        port = self.scope.port()
        command = [program, "proxy", "--servers", addresses(self.servers[:3]), "--listen", f"{HOST}:{port}", *flags]
        proxy = Server(self.scope, f"sidecar-{port}", command, port)
        proxy.login = self.first.login
        return proxy.start().await_reply()

    def server(self, machine: Server, group: int) -> Server:
        server = Server(self.scope, f"{machine.name}-{group}", [], machine.port + BLOCK * group, machine.host)
        server.tls, server.login = machine.tls, machine.login
        return server


def children(machine: Server) -> dict[int, int]:
    """The process ids of a supervisor's servers, by their groups. The proxy is group 0."""
    found = {}
    for task in Path(f"/proc/{machine.child.pid}/task").glob("*/children"):
        with contextlib.suppress(OSError, ValueError, IndexError):
            for pid in task.read_text().split():
                found[json.loads(Path(f"/proc/{pid}/cmdline").read_text().split("\0")[-2])["group"]] = int(pid)
    return found


@contextlib.contextmanager
def counting(entrances: list[Server], count: int) -> Iterator[list[Writer]]:
    """Writers that increment their counters in order. Each also reads those of its neighbour, in the reverse order."""

    def keys(writer: int) -> list[str]:
        return [f"counter:{writer % count}:{number}" for number in range(COUNTERS)]

    def start(writer: int) -> Writer:
        own, others = keys(writer), keys(writer + 1)
        reads = [own[0], others[-1], others[0]]
        commands = [encode("GET", own[-1]), *(encode("INCR", key) for key in own), *(encode("GET", key) for key in reads)]

        def write(client: Client, number: int) -> None:
            before, *counted, after, last, first = replies = client.pipeline(commands)
            is_right = (before or "0", counted, after) == (str(number - 1), [number] * COUNTERS, str(number))
            require(is_right and int(first or 0) >= int(last or 0), f"writer {writer} has got {replies}")

        return Writer(entrances[writer % len(entrances)], write, 0.01)

    with contextlib.ExitStack() as stack:
        writers = [stack.enter_context(start(writer)) for writer in range(count)]
        yield writers
        for it in writers:
            it.await_writes(2)
    with entrances[0].connect() as client:
        for writer, it in enumerate(writers):
            for key in keys(writer):
                client.expect(str(len(it.periods)), "GET", key)


def writes_of(writers: list[Writer]) -> int:
    return COUNTERS * sum(len(it.periods) for it in writers)
