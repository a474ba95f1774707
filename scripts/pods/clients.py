"""Clients that write during the test, and check afterwards what the cluster has."""

import ctypes
import math
import socket
import ssl
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from harness.client import Client
from harness.steps import require, wait_until

from pods.steps import in_background

# Enough keys to reach each of four groups.
LISTS = 16
WRITE_EVERY = 0.02
CLONE_NEWNET = 0x40000000


def encrypt(stream: socket.socket, authority: str, name: str, certificate: Path | None = None) -> ssl.SSLSocket:
    """Verifies the server as strictly as Python does from version 3.13 on. `certificate` has tls.crt and tls.key."""
    context = ssl.create_default_context(cadata=authority)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    if certificate:
        context.load_cert_chain(certificate / "tls.crt", certificate / "tls.key")
    return context.wrap_socket(stream, server_hostname=name)


def enter_network(path: str) -> None:
    """Moves the calling thread into a network namespace."""
    with open(path, "rb") as namespace:
        require(ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0, f"cannot enter {path}")


@dataclass
class Write:
    sent: float
    acknowledged: float | None = None


class Writer:
    """Appends the numbers 0, 1, 2 … to its lists, and never sends a number twice. After an error, it connects again."""

    def __init__(self, name: str, connect: Callable[[], Client], network: str | None = None) -> None:
        self.name, self.connect, self.network = name, connect, network
        self.writes: list[Write] = []
        self.errors: list[str] = []
        self.latest, self.pause = time.time(), 0.0
        self.is_stopping = threading.Event()
        self.thread = in_background(self.write)

    def write(self) -> None:
        if self.network:
            enter_network(self.network)
        while not self.is_stopping.wait(WRITE_EVERY):
            try:
                with self.connect() as client:
                    while not self.is_stopping.wait(WRITE_EVERY):
                        number, write = len(self.writes), Write(time.time())
                        self.writes.append(write)
                        client.ask(f"RPUSH {self.name}:{number % LISTS} {number}")
                        write.acknowledged = now = time.time()
                        self.pause, self.latest = max(self.pause, now - self.latest), now
            except OSError as error:
                self.errors.append(str(error))

    def wait_for_writes(self) -> None:
        """Waits until a further write to each list has succeeded."""
        first = len(self.writes)

        def has_written() -> bool:
            return len({at % LISTS for at, write in enumerate(self.writes[first:]) if write.acknowledged}) == LISTS

        wait_until(f"the client at the {self.name} writes", has_written)

    def take_pause(self) -> float:
        """The longest time between two acknowledged writes since the previous call."""
        pause, self.pause = self.pause, 0.0
        return pause

    def stop(self) -> None:
        self.is_stopping.set()
        self.thread.join()

    def check(self, client: Client, restore: tuple[float, float, float] = (math.inf,) * 3) -> int:
        """Fails unless each acknowledged write is there once, and returns their number.

        `restore` has the restored point in time, and the times at which the restore began and ended. The writes from
        that point to the beginning must be gone. Those during the restore may have reached either cluster.
        """
        point, began, ended = restore
        # The writer may go on meanwhile.
        acknowledged = {number: write.acknowledged for number, write in enumerate(self.writes[:]) if write.acknowledged}
        kept = {number for number, at in acknowledged.items() if at < point or self.writes[number].sent > ended}
        # The time of the cluster may be a little behind the clock.
        undone = {number for number, at in acknowledged.items() if self.writes[number].sent > point + 1 and at < began}
        found = [int(number) for at in range(LISTS) for number in client.ask(f"LRANGE {self.name}:{at} 0 -1")]
        require(len(found) == len(set(found)), f"writes at the {self.name} were duplicated")
        require(kept and kept <= set(found), f"writes at the {self.name} are lost: {sorted(kept - set(found))[:20]}")
        require(not undone & set(found), f"the restore has kept later writes: {sorted(undone & set(found))[:20]}")
        return len(kept)
