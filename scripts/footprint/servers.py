"""Servers on this machine, and a client that sends them many commands."""

import ctypes
import itertools
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterable

from .kinds import encode

WAIT_SECONDS = 180
# Commands are sent in pipelines of about this many bytes.
PIPELINE_BYTES = 256 << 10
# Below those that the kernel gives to clients.
PORTS = itertools.count(10_000 + os.getpid() % 100 * 200)
MARK = b"$4\r\nend.\r\n"


def free_ports(count: int) -> list[int]:
    """Ports that this process has not had before. A server may use its port minutes later, or again after a restart."""

    def is_free(port: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) != 0

    return list(itertools.islice(filter(is_free, PORTS), count))


def wait_for(what: str, condition: Callable[[], bool], seconds: float = WAIT_SECONDS) -> None:
    """A server that does not answer does not meet a condition."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            if condition():
                return
        except OSError:
            pass
        time.sleep(0.1)
    raise TimeoutError(f"waited in vain for {what}")


class Server:
    """One process, which ends with this one."""

    def __init__(self, command: list[str], port: int, folder: str, group: str | None = None) -> None:
        self.command, self.port, self.folder, self.group = command, port, folder, group
        os.makedirs(folder, exist_ok=True)
        self.process = self.spawn()

    def spawn(self) -> "subprocess.Popen[bytes]":
        """Starts the process in its control group."""

        def prepare() -> None:
            ctypes.CDLL(None).prctl(1, signal.SIGKILL)
            if self.group:
                with open(os.path.join(self.group, "cgroup.procs"), "w") as file:
                    file.write("0")

        with open(os.path.join(self.folder, "log"), "ab") as log:
            return subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=prepare)  # noqa: PLW1509

    def kill(self) -> None:
        """Ends it at once."""
        self.process.kill()
        self.process.wait()

    def send(self, commands: Iterable[bytes]) -> bytes:
        """Runs commands. Stops after the first pipeline with an error, and returns its answers, or those of the last one."""
        answers = b""
        with socket.create_connection(("127.0.0.1", self.port), timeout=WAIT_SECONDS) as connection:
            pipeline = bytearray()
            for command in itertools.chain(commands, [b""]):
                pipeline += command
                if command and len(pipeline) < PIPELINE_BYTES:
                    continue
                connection.sendall(pipeline + encode(b"echo", b"end."))
                pipeline, answers = bytearray(), b"\r\n"
                while not answers.endswith(MARK):
                    received = connection.recv(1 << 20)
                    if not received:
                        raise ConnectionError("the server has closed the connection")
                    answers += received
                if error_in(answers):
                    break
        return answers

    def run(self, commands: Iterable[bytes]) -> None:
        """Runs commands that must succeed."""
        if error := error_in(self.send(commands)):
            raise OSError(error)

    def info(self, name: str) -> int:
        """A number of `INFO`; 0 if there is none."""
        lines = self.send([encode(b"info", b"all")]).decode().splitlines()
        return next((int(line.partition(":")[2]) for line in lines if line.startswith(f"{name}:")), 0)

    def status(self, name: str) -> int:
        """Bytes of `RssAnon`, or of another line in the status of the process."""
        with open(f"/proc/{self.process.pid}/status") as file:
            return next(int(line.split()[1]) << 10 for line in file if line.startswith(name))

    def serve(self) -> "Server":
        """Waits until it reads."""
        wait_for("a server", lambda: not error_in(self.send([encode(b"get", b"ready")])))
        return self


def error_in(answers: bytes) -> str | None:
    """The first error among the answers of `Server.send`."""
    _, found, rest = answers.partition(b"\r\n-")
    return rest.partition(b"\r\n")[0].decode() if found else None


def redis(program: str, folder: str) -> Server:
    """Redis with its default settings, but without files."""
    (port,) = free_ports(1)
    return Server([program, "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--dir", folder], port, folder)


def quorate(program: str, folder: str, number: int, options: list[str], group: str | None = None) -> Server:
    """Quorate with its default settings."""
    (port,) = free_ports(1)
    own = ["--id", str(number), "--data", os.path.join(folder, "data"), "--listen", f"127.0.0.1:{port}"]
    return Server([program, "serve", *own, *options], port, folder, group)
