"""A relay that delays TCP connections on loopback, for machines whose kernel cannot do that.

    delay.py LISTEN:TARGET:THERE_MS:BACK_MS ...

Each argument names two ports, and the delay of the bytes on their way to the target and back.
"""

import contextlib
import heapq
import itertools
import select
import socket
import sys
import time
from dataclasses import dataclass, field


@dataclass
class End:
    """One socket of a relayed connection."""

    other: socket.socket
    delay_s: float
    # Bytes that are due, and that this socket has not taken yet.
    unsent: bytearray = field(default_factory=bytearray)
    has_ended: bool = False


class Relay:
    """One thread, because only `select` can wait for less than a millisecond."""

    def __init__(self, routes: list[list[str]]) -> None:
        self.routes = {socket.create_server(("127.0.0.1", int(listen))): rest for listen, *rest in routes}
        self.ends: dict[socket.socket, End] = {}
        # The time at which bytes are due, their order, their socket, and the bytes. No bytes mean the end.
        self.flying: list[tuple[float, int, socket.socket, bytes]] = []
        self.numbers = itertools.count()

    def accept(self, listener: socket.socket) -> None:
        target, there_ms, back_ms = self.routes[listener]
        caller, _ = listener.accept()
        try:
            called = socket.create_connection(("127.0.0.1", int(target)))
        except OSError:
            caller.close()
            return
        for one, other, delay_ms in ((caller, called, there_ms), (called, caller, back_ms)):
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            one.setblocking(False)
            self.ends[one] = End(other, float(delay_ms) / 1e3)

    def receive(self, one: socket.socket) -> None:
        end, data = self.ends[one], b""
        with contextlib.suppress(ConnectionError):
            data = one.recv(1 << 20)
        end.has_ended = not data
        heapq.heappush(self.flying, (time.monotonic() + end.delay_s, next(self.numbers), end.other, data))

    def send(self, one: socket.socket) -> None:
        unsent = self.ends[one].unsent
        try:
            del unsent[: one.send(unsent)]
        except BlockingIOError:
            pass
        except ConnectionError:
            unsent.clear()

    def deliver(self) -> None:
        while self.flying and self.flying[0][0] <= time.monotonic():
            _, _, one, data = heapq.heappop(self.flying)
            if one in self.ends and data:
                self.ends[one].unsent += data
                self.send(one)
            elif one in self.ends:
                for closed in (self.ends[one].other, one):
                    del self.ends[closed]
                    closed.close()

    def run(self) -> None:
        while True:
            wait_s = max(0, self.flying[0][0] - time.monotonic()) if self.flying else None
            reading = [*self.routes, *(one for one, end in self.ends.items() if not end.has_ended)]
            readable, writable, _ = select.select(reading, [one for one, end in self.ends.items() if end.unsent], [], wait_s)
            for one in readable:
                (self.accept if one in self.routes else self.receive)(one)
            for one in writable:
                self.send(one)
            self.deliver()


if __name__ == "__main__":
    Relay([route.split(":") for route in sys.argv[1:]]).run()
