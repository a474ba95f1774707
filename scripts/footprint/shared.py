"""The servers of two groups share one small control group. Deleted keys leave gaps, so together they need more than their limits say."""

import contextlib

from harness.client import Refused, encode
from harness.control_groups import container
from harness.processes import Scope
from harness.quorate import Member, Quorate
from harness.steps import attempt

# For each group, a database that it has.
DATABASES = {1: 2, 2: 1}
KEYS_PER_STEP = 2_000
# The sizes of the values in each round. A larger value does not fit into the gap of a smaller one.
VALUE_BYTES = [300, 1_000, 3_000, 9_000]
# After each round, only one of this many keys stays.
KEPT_PART = 8


def send(server: Member, commands: list[bytes]) -> None:
    """Runs commands in the database of the server's group."""
    server.send_all([encode("SELECT", DATABASES[server.group]), *commands])


def fill(servers: list[Member], size: int) -> dict[Member, int]:
    """Writes to all groups in turn, until each of them refuses. Returns the number of keys that each group has received."""
    counts, accepting = dict.fromkeys(servers, 0), list(servers)
    step = max(KEYS_PER_STEP * VALUE_BYTES[0] // size, 1)
    while accepting:
        for server in accepting[:]:
            counts[server] += step
            try:
                send(server, [encode("SET", f"{size}:{number}", bytes(size)) for number in range(counts[server] - step, counts[server])])
            except Refused as error:
                if not str(error).startswith("OOM"):
                    raise
                accepting.remove(server)
    return counts


def run(scope: Scope, size: int) -> None:
    """Prints the memory after each round, and what `quorate status` says. Fails if a server ends."""
    cluster, shared = Quorate(scope, size=1, groups=len(DATABASES), has_proxies=False), container(scope, size)
    for server in cluster.servers:
        server.control_group = shared
    cluster.start()
    for value_bytes in VALUE_BYTES:
        counts = fill(cluster.servers, value_bytes)
        used = sum(server.memory("RssAnon") for server in cluster.servers)
        print(f"full with values of {value_bytes} bytes: both servers use {used / 1e6:,.0f} of {size / 1e6:,.0f} MB")
        lines = attempt(*cluster.command("status")).stdout.splitlines()
        print(*[line for line in lines if "so the data cannot grow" in line][:1], sep="\n")
        for server, count in counts.items():
            with contextlib.suppress(Refused):
                send(server, [encode("DEL", f"{value_bytes}:{number}") for number in range(count) if number % KEPT_PART])
    for server in cluster.servers:
        server.check_running()
