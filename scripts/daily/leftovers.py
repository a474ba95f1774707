"""After the clients have left, the cluster keeps no more than an idle cluster of the same shape."""

import contextlib
import os
import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from harness.quorate import OFFSETS
from harness.script import row
from harness.steps import Failed, say, wait_until
from splitting.fleet import children

from daily.installation import MACHINES, Installation

SESSIONS = "sessions"
SESSION_BYTES = "bytes of sessions and stored replies"
# The fields of INFO, which are added up over all servers.
FIELDS = {
    SESSIONS: "quorate_sessions",
    SESSION_BYTES: "quorate_memory_sessions",
    "connections": "connected_clients",
    "blocked clients": "blocked_clients",
    "subscribers": "pubsub_clients",
    "channels": "pubsub_channels",
    "patterns": "pubsub_patterns",
    "open backups": "quorate_backups",
}
# Two supervisors have one connection, or one in each direction, depending on their timers. So the sockets of these
# connections are counted apart, and compared with their limit.
LINKS = "sockets between supervisors"
LINKS_MAX = 2 * MACHINES * (MACHINES - 1)
SUPERVISOR_OFFSET = OFFSETS["peer"] + 1
# A state in /proc/net/tcp.
LISTENING = "0A"
# A proxy keeps spare sessions and connections for a minute. The wait must end long before a TTL of ten minutes does.
RETURN_SECONDS_MAX = 150
# The idle figures must be equal in this many samples, one a second. A proxy keeps an unused connection for 10 seconds.
IDLE_SAMPLES = 15
SETTLE_SECONDS_MAX = 600

Census = dict[str, int]


def open_files(pids: Iterable[int]) -> list[str]:
    names = []
    for descriptor in [it for pid in pids for it in Path(f"/proc/{pid}/fd").iterdir()]:
        with contextlib.suppress(FileNotFoundError):
            names.append(os.readlink(descriptor))
    return names


def connections_at(port: int) -> set[str]:
    """Both ends of the TCP connections to this port, named as in `open_files`."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return {f"socket:[{it[9]}]" for it in rows if it[3] != LISTENING and f"{port:04X}" in (it[1][-4:], it[2][-4:])}


def take_census(installation: Installation) -> Census:
    """The figures are sums, because it is chance which server leads, and which server a proxy uses."""
    supervised = [child for machine in installation.machines() for child in children(machine).items()]
    pids = {
        "servers": [pid for group, pid in supervised if group],
        "machines' proxies": [pid for group, pid in supervised if not group],
        "separate proxies": [proxy.child.pid for proxy in installation.separate_proxies()],
        "supervisors": [machine.child.pid for machine in installation.machines()],
        "archiver": [installation.backups.archiver.child.pid],
    }
    links = connections_at(installation.fleet.first.port + SUPERVISOR_OFFSET)
    # The static binary opens /dev/urandom when it first needs a random number, and keeps it open.
    opened = [(kind, name) for kind, own in pids.items() for name in open_files(own) if name != "/dev/urandom"]
    files = Counter(LINKS if name in links else f"open files of the {kind}" for kind, name in opened)
    infos = [server.info("default") for server in installation.servers()]
    return {"servers": len(infos)} | {name: sum(int(info[field]) for info in infos) for name, field in FIELDS.items()} | {LINKS: 0} | files


def measure_idle(installation: Installation) -> Census:
    installation.fleet.await_health()
    samples: list[Census] = []

    def has_settled() -> bool:
        samples.append(take_census(installation) | {LINKS: LINKS_MAX})
        return samples[-IDLE_SAMPLES:].count(samples[-1]) == IDLE_SAMPLES

    wait_until("the figures of the idle cluster stop changing", has_settled, SETTLE_SECONDS_MAX, every=1)
    # A proxy may still keep the spare sessions of the installation's own commands, but an idle cluster has none.
    return samples[-1] | {SESSIONS: 0, SESSION_BYTES: 0}


def count_sessions(installation: Installation) -> Counter[int]:
    """The sessions of each group that has any."""
    counts: Counter[int] = Counter()
    for group, server in installation.servers_of(installation.fleet.first).items():
        # After a read, the server has applied all earlier writes.
        server.call("DBSIZE")
        counts[group] = server.number("quorate_sessions")
    return +counts


def end_sessions(installation: Installation, user: str) -> Counter[int]:
    """Returns how many sessions a user had in each group. No command lists them, but they end when their user is deleted."""
    before = count_sessions(installation)
    # Through a proxy, these commands would open sessions themselves.
    for server in installation.servers_of(installation.fleet.first).values():
        server.call("ACL", "DELUSER", user)
        server.call(*installation.user_command(user))
    return before - count_sessions(installation)


def name_owners(installation: Installation) -> str:
    """Ends the sessions of the applications, so the next check does not report them again."""
    owners = {user: end_sessions(installation, user) for user in installation.passwords} | {"admin": count_sessions(installation)}
    return ", ".join(f"{user} {count} in group {group}" for user, counts in owners.items() for group, count in sorted(counts.items()))


def check(when: str, installation: Installation, idle: Census) -> list[str]:
    say("the clients have left")
    begun = time.monotonic()
    orphans = sum(end_sessions(installation, user).total() for user in installation.orphaned_users)
    installation.orphaned_users.clear()
    first = take_census(installation)
    latest = dict(first)

    def excess() -> list[str]:
        return [name for name in idle if latest[name] > idle[name]]

    def has_returned() -> bool:
        latest.update(take_census(installation))
        return not excess()

    with contextlib.suppress(Failed):
        wait_until("the figures of an idle cluster", has_returned, RETURN_SECONDS_MAX, every=1)
    print()
    row(f"{when}, sums over all processes", "when the clients have left", f"{time.monotonic() - begun:.0f} s later", "idle cluster")
    for name in idle:
        row(name, first[name], latest[name], idle[name])
    print(f"Counted apart: {orphans} sessions of killed proxies, which would wait for their TTL")
    complaints = [f"{when}, {name}: {latest[name]:,}, but an idle cluster has {idle[name]:,}" for name in excess()]
    if latest["servers"] < idle["servers"]:
        complaints.append(f"{when}, only {latest['servers']} of {idle['servers']} servers run")
    if SESSIONS in excess():
        complaints.append(f"{when}, these users have left sessions behind: {name_owners(installation)}")
    return complaints
