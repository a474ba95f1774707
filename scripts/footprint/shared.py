"""The servers of two groups share one small control group. Deleted keys leave gaps, so together they need more than their limits say."""

import contextlib
import os
import subprocess

from .containers import container
from .kinds import encode
from .servers import Server, error_in, free_ports, wait_for

GROUPS = 2
# Group g adds 10 * g to each port of the settings.
GROUP_STEP = 10
# For each group, a database that it has.
DATABASES = {1: 2, 2: 1}
KEYS_PER_STEP = 2_000
# The sizes of the values in each round. A larger value does not fit into the gap of a smaller one.
VALUE_BYTES = [300, 1_000, 3_000, 9_000]
# After each round, only one of this many keys stays.
KEPT_PART = 8


def send(server: Server, group: int, commands: list[bytes]) -> str | None:
    """Runs commands in the database of this group. Returns the first error."""
    return error_in(server.send([encode(b"select", b"%d" % DATABASES[group]), *commands]))


def fill(servers: dict[int, Server], size: int) -> dict[int, int]:
    """Writes to all groups in turn, until each of them refuses. Returns the number of keys that each group has received."""
    counts, is_open = dict.fromkeys(servers, 0), dict.fromkeys(servers, True)
    step = max(KEYS_PER_STEP * VALUE_BYTES[0] // size, 1)
    while any(is_open.values()):
        for group in filter(is_open.__getitem__, servers):
            numbers = range(counts[group], counts[group] + step)
            error = send(servers[group], group, [encode(b"set", b"%d:%d" % (size, number), bytes(size)) for number in numbers])
            if error and not error.startswith("OOM"):
                raise OSError(error)
            counts[group], is_open[group] = numbers.stop, error is None
    return counts


def run(folder: str, program: str, size: int) -> bool:
    """Prints the memory after each round, and what `quorate status` says. Returns whether both servers have survived."""
    port, peer_port = free_ports(GROUP_STEP * (GROUPS + 1))[:2]
    settings = ["--id", "1", "--data", os.path.join(folder, "data"), "--listen", f"127.0.0.1:{port}", "--peers", f"1=127.0.0.1:{peer_port}"]
    status = [program, "status", "--servers", f"127.0.0.1:{port}", "--groups", str(GROUPS)]
    with contextlib.ExitStack() as stack:
        shared = stack.enter_context(container(0, size))
        servers = {}
        for group in range(1, GROUPS + 1):
            command = [program, "serve", *settings, "--groups", str(GROUPS), "--group", str(group)]
            servers[group] = Server(command, port + GROUP_STEP * group, os.path.join(folder, str(group)), shared)
            stack.callback(servers[group].kill)
        wait_for("the groups", lambda: not any(send(server, group, [encode(b"dbsize")]) for group, server in servers.items()))
        try:
            for value_bytes in VALUE_BYTES:
                counts = fill(servers, value_bytes)
                used = sum(server.status("RssAnon") for server in servers.values())
                print(f"full with values of {value_bytes} bytes: both servers use {used / 1e6:,.0f} of {size / 1e6:,.0f} MB", flush=True)
                lines = subprocess.run(status, capture_output=True, text=True, check=False).stdout.splitlines()
                print(*[line for line in lines if "so the data cannot grow" in line][:1], sep="\n")
                for group, count in counts.items():
                    send(servers[group], group, [encode(b"del", b"%d:%d" % (value_bytes, it)) for it in range(count) if it % KEPT_PART])
        except (OSError, StopIteration) as error:
            print(f"FAILED: {error!r}")
            return False
        return all(server.process.poll() is None for server in servers.values())
