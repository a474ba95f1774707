"""A process with a port for clients, and what all clusters have in common."""

import contextlib
import re
import socket
import ssl
from collections.abc import Iterable, Sequence
from typing import Any, Self

from harness.client import Client
from harness.processes import HOST, Process, Scope
from harness.steps import WAIT_SECONDS, run, wait_until

REPLY_SECONDS = 300


class Server(Process):
    """Each method that talks to the server opens a connection of its own."""

    def __init__(self, scope: Scope, name: str, command: Iterable[object], port: int, host: str = HOST) -> None:
        super().__init__(scope, name, command)
        self.host, self.port, self.address = host, port, f"{host}:{port}"
        self.url = f"redis://{self.address}"
        self.data = scope.directory / name
        self.tls: ssl.SSLContext | None = None
        # The arguments of `AUTH`, if each connection must log in.
        self.login: Sequence[str] = ()

    def connect(self, seconds: float = REPLY_SECONDS) -> Client:
        stream = socket.create_connection((self.host, self.port), timeout=seconds)
        with contextlib.ExitStack() as on_failure:
            client = on_failure.enter_context(Client(self.tls.wrap_socket(stream, server_hostname=self.host) if self.tls else stream))
            if self.login:
                client.call("AUTH", *self.login)
            on_failure.pop_all()
        return client

    def call(self, *words: object, seconds: float = REPLY_SECONDS) -> Any:
        with self.connect(seconds) as client:
            return client.call(*words)

    def send_all(self, commands: Iterable[bytes]) -> None:
        with self.connect() as client:
            client.send_all(commands)

    def info(self, section: str = "all") -> dict[str, str]:
        with self.connect() as client:
            return client.info(section)

    def number(self, name: str) -> int:
        """A number of `INFO`; 0 if there is none."""
        return int(self.info().get(name, 0))

    def await_reply(self, command: str = "DBSIZE", seconds: float = WAIT_SECONDS) -> Self:
        """Waits until the server answers a read. In Quorate, the server is then up to date."""

        def answers() -> bool:
            self.check_running()
            return self.call(command) is not None

        wait_until(f"{self.name} answers {command}", answers, seconds)
        return self


class Cluster:
    """The servers of one database. A script can change their commands before it calls `start`."""

    protocol = "redis"
    servers: Sequence[Server]

    def __init__(self, scope: Scope, name: str, program: str) -> None:
        self.scope, self.name, self.program = scope, name, program

    def start(self) -> Self:
        """Starts all processes, and waits until they serve."""
        for process in self.processes():
            process.start()
        self.settle()
        return self

    def processes(self) -> list[Server]:
        return list(self.servers)

    def settle(self) -> None:
        for process in self.processes():
            if process.is_present:
                process.await_reply()

    def kill(self) -> None:
        for process in self.processes():
            process.kill()

    def leader(self) -> Server:
        """Waits for the server that accepts writes without passing them on."""
        raise NotImplementedError

    def version(self) -> str:
        return str(re.findall(r"\d+\.\d+\.\d+", run(self.program, "--version"))[0])


def addresses(servers: Iterable[Server]) -> str:
    return ",".join(server.address for server in servers)
