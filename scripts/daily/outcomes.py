"""No write is lost or duplicated, and each error is one that the manual announces."""

import time
from collections import Counter, defaultdict
from collections.abc import Sequence

from harness.script import row

from daily.applications import LEDGERS, Application, Outcome
from daily.installation import Installation
from daily.maintenance import FinishedStep
from daily.traffic import Request, Traffic

# The timeout of the programs. PHP reports it like a closed connection, which a step may announce.
REQUEST_SECONDS_MAX = 60
EXAMPLES = 5


def read_ledger(installation: Installation, application: Application) -> Counter[int]:
    """How often the write of each request has run."""
    with installation.fleet.first.connect() as client:
        client.call("SELECT", application.database)
        parts = [client.call("GET", f"ledger:{application.name}:{part}") or "" for part in range(LEDGERS)]
    return Counter({at * LEDGERS + part: ord(byte) for part, text in enumerate(parts) for at, byte in enumerate(text) if ord(byte)})


def check_writes(name: str, requests: Sequence[Request], runs: Counter[int]) -> list[str]:
    confirmed = {it.number for it in requests if it.outcome in (Outcome.CONFIRMED, Outcome.UNSUBSCRIBED)}
    faults = {
        "are lost": confirmed - runs.keys(),
        "are duplicated": {number for number, count in runs.items() if count > 1},
        "were never sent": runs.keys() - {it.number for it in requests},
    }
    return [f"{len(numbers)} writes of {name} {fault}, such as {sorted(numbers)[:EXAMPLES]}" for fault, numbers in faults.items() if numbers]


def check_errors(requests: Sequence[Request], steps: Sequence[FinishedStep]) -> list[str]:
    """One complaint for each application, outcome and step."""
    unexpected = defaultdict(list)
    for request in requests:
        is_announced = request.outcome == Outcome.CONFIRMED or any(step.announces(request) for step in steps)
        if not is_announced or request.ended - request.begun >= REQUEST_SECONDS_MAX:
            during = next((f"the step '{it.step.name}'" for it in steps if it.overlaps(request)), "no step")
            unexpected[f"of {request.application} ended as '{request.outcome.value}' during {during}"].append(request)
    return [f"{len(found)} requests {what}. The first: {describe(found[0])}" for what, found in unexpected.items()]


def describe(request: Request) -> str:
    clock = time.strftime("%H:%M:%S", time.localtime(time.time() - time.monotonic() + request.ended))
    return f"number {request.number} at {clock}, after {request.ended - request.begun:.1f} s: {request.details}"


def longest(requests: Sequence[Request]) -> str:
    return f"{max(it.ended - it.begun for it in requests):.1f} s"


def errors(requests: Sequence[Request]) -> str:
    counts = Counter(f"{it.application} {it.outcome.value}" for it in requests if it.outcome != Outcome.CONFIRMED)
    return ", ".join(f"{what}: {count}" for what, count in counts.items()) or "none"


def check(installation: Installation, traffic: Traffic, steps: Sequence[FinishedStep]) -> list[str]:
    complaints = check_errors(traffic.requests, steps)
    print()
    row("step", "time", "longest request", "errors")
    for it in steps:
        requests = [request for request in traffic.requests if it.overlaps(request)]
        row(it.step.name, f"{it.ended - it.begun:.0f} s", longest(requests), errors(requests))
    print()
    row("application", "requests", "longest request", "errors")
    for application in traffic.applications:
        requests = [request for request in traffic.requests if request.application == application.name]
        row(application.name, f"{len(requests):,}", longest(requests), errors(requests))
        if application.has_ledger:
            complaints += check_writes(application.name, requests, read_ledger(installation, application))
        if log := (installation.scope.logs / f"{application.name}.log").read_text(errors="replace").splitlines():
            complaints.append(f"{application.name} has logged {len(log)} lines. The first: {log[0]}")
    return complaints
