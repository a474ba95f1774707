"""A request costs no more at the end of the day than earlier, with the same groups and as much data."""

import time
from collections.abc import Sequence
from dataclasses import dataclass

from harness.processes import processor_seconds
from harness.script import row

from daily.installation import Installation
from daily.traffic import Traffic

# Equal work does not take equal processor time, because other processes share the cores and their caches.
NOISE_FACTOR = 1.2


@dataclass(frozen=True)
class Tenth:
    requests: int
    # Of the servers, proxies, supervisors and the archiver.
    processor_seconds: float
    # At the start, in the fullest group.
    sessions: int

    def request_ms(self) -> float:
        return 1000 * self.processor_seconds / max(self.requests, 1)

    def describe(self) -> str:
        return f"{self.request_ms():.2f} ms of processor time for each of its {self.requests:,} requests"


def measure(installation: Installation, traffic: Traffic, seconds: float) -> Tenth:
    end = time.monotonic() + seconds
    sessions = max(server.number("quorate_sessions") for server in installation.servers())
    requests_before = len(traffic.requests)
    seconds_before = processor_seconds(installation.processes())
    traffic.continue_until(end)
    return Tenth(len(traffic.requests) - requests_before, processor_seconds(installation.processes()) - seconds_before, sessions)


def show(tenths: Sequence[Tenth], first: int) -> None:
    print()
    row("tenth", "most sessions of a group", "requests", "processor time", "for each request")
    for number, tenth in enumerate(tenths, first):
        row(number, tenth.sessions, f"{tenth.requests:,}", f"{tenth.processor_seconds:.1f} s", f"{tenth.request_ms():.2f} ms")


def check(earlier: Tenth, last: Tenth) -> list[str]:
    if last.request_ms() <= NOISE_FACTOR * earlier.request_ms():
        return []
    return [f"the last tenth needs {last.describe()}, but an earlier tenth only {earlier.describe()}"]
