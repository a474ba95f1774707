"""What the operator does while the applications work."""

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from harness.script import BINARY
from harness.steps import attempt, say, wait_until

from daily.applications import BLOG, CHAT, JOBS, SHOP, Outcome
from daily.installation import GROUPS_AFTER_SPLIT, Installation
from daily.traffic import Request, Traffic

# The steps take at most the last part of the morning. A session that a step leaves behind must not expire before noon.
WINDOW_SECONDS_MAX = 300
# A proxy needs the former password to close its spare sessions, which it keeps for a minute.
BOTH_PASSWORDS_SECONDS = 80
RESTORED_DATABASE = 14


def replace_machine(installation: Installation, traffic: Traffic) -> None:
    fleet = installation.fleet
    *staying, old, new = fleet.servers
    fleet.tool("machines", "replace", old.host, new.host, "--yes")
    fleet.servers = [*staying, new]
    installation.write_settings()
    traffic.await_progress()
    old.stop()


def restart_machines(installation: Installation, _traffic: Traffic) -> None:
    installation.fleet.restart()


def add_passwords(installation: Installation, _traffic: Traffic) -> None:
    """The shop logs in itself, and the proxy of the jobs reads its password from a file."""
    for user in (SHOP.name, JOBS.name):
        installation.former_passwords[user] = installation.passwords[user]
        installation.add_password(user)
    installation.write_settings()
    installation.passwords_changed = time.monotonic()


def kill_proxy(installation: Installation, traffic: Traffic) -> None:
    """The proxy restarts with another user, so that the sessions of the killed process can be counted apart."""
    proxy, successor = installation.own_proxies[BLOG.name], f"{BLOG.name}-restarted"
    installation.create_user(successor, installation.rules[BLOG.name])
    with proxy.absent():
        proxy.command[proxy.command.index("--user") :] = installation.login_flags(successor)
        traffic.await_progress()
    proxy.await_reply()
    installation.orphaned_users.append(BLOG.name)


def split_group(installation: Installation, _traffic: Traffic) -> None:
    installation.fleet.split(GROUPS_AFTER_SPLIT)


def restore_database(installation: Installation, _traffic: Traffic) -> None:
    """A database without running applications is flushed, and returns from the archive."""
    fleet, archive = installation.fleet, installation.backups.archive
    with fleet.first.connect() as client:
        for command in (f"SELECT {RESTORED_DATABASE}", "SET price 7 EX 9000", "FLUSHDB", "SET newer 1"):
            client.ask(command)
        source = ["--database", RESTORED_DATABASE]
        history = [BINARY, "history", archive, *source, "--command", "FLUSHDB"]
        lines = wait_until("the accident", lambda: [it for it in attempt(*history).stdout.splitlines() if "FLUSHDB" in it], every=5)
        fleet.tool("restore", "--from", archive, "--before", lines[0].split()[1], *source, "--yes")
        client.expect(["7", None], "MGET", "price", "newer")


def remove_passwords(installation: Installation, traffic: Traffic) -> None:
    traffic.continue_until(installation.passwords_changed + BOTH_PASSWORDS_SECONDS)
    while installation.former_passwords:
        user, password = installation.former_passwords.popitem()
        installation.fleet.first.call("ACL", "SETUSER", user, f"<{password}")


@dataclass(frozen=True)
class Step:
    name: str
    act: Callable[[Installation, Traffic], None]
    # The errors that the manual announces for this step, by application. Every other error is a failure.
    announced: Mapping[str, Outcome] = field(default_factory=dict)


# docs/guides/guarantees.md announces these errors: a subscriber is disconnected if its server stops or its group is split, and
# the clients of a proxy are disconnected if that proxy stops.
STEPS = [
    Step("replace a machine", replace_machine, {CHAT.name: Outcome.UNSUBSCRIBED}),
    Step("restart all machines", restart_machines, {CHAT.name: Outcome.UNSUBSCRIBED, SHOP.name: Outcome.DISCONNECTED}),
    Step("add passwords", add_passwords),
    Step("kill a proxy", kill_proxy, {BLOG.name: Outcome.DISCONNECTED}),
    Step("split a group", split_group, {CHAT.name: Outcome.UNSUBSCRIBED}),
    Step("restore a database", restore_database),
    Step("remove the former passwords", remove_passwords),
]


@dataclass(frozen=True)
class FinishedStep:
    step: Step
    begun: float
    ended: float

    def overlaps(self, request: Request) -> bool:
        return request.begun <= self.ended and request.ended >= self.begun

    def announces(self, request: Request) -> bool:
        return self.overlaps(request) and self.step.announced.get(request.application) == request.outcome


def carry_out(installation: Installation, traffic: Traffic, seconds: float) -> list[FinishedStep]:
    """Takes all steps within these seconds, if possible. A step ends when the cluster is healthy and all applications continue."""
    end = time.monotonic() + seconds
    interval = min(seconds, WINDOW_SECONDS_MAX) / len(STEPS)
    finished = []
    for number, step in enumerate(STEPS):
        traffic.continue_until(end - (len(STEPS) - number) * interval)
        say(f"the operator begins to {step.name}")
        begun = time.monotonic()
        step.act(installation, traffic)
        installation.fleet.await_health()
        traffic.await_progress()
        finished.append(FinishedStep(step, begun, time.monotonic()))
    traffic.continue_until(end)
    return finished
