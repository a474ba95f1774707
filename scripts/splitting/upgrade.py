"""A running cluster of version 0.3 is upgraded, and grows to four groups. A proxy of that release stays."""

import argparse
from collections import Counter

from harness.client import Client, Refused, encode
from harness.load import Writer
from harness.processes import Scope
from harness.script import BINARY
from harness.servers import Server
from harness.steps import attempt, require

from splitting.fleet import Fleet, counting, writes_of

KEYS = sorted(f"key:{number}" for number in range(100))
# Each of four groups gets one of these databases.
INDEXED = range(1, 5)


def search(proxy: Server, outcomes: Counter[str]) -> None:
    for database in INDEXED:
        with proxy.connect() as client:
            commands = [encode("SELECT", database), encode("FT.SEARCH", "index", "*", "NOCONTENT"), encode("FT._LIST")]
            try:
                count(client.pipeline(commands), ["OK", [1, "document"], ["index"]], outcomes)
            except ConnectionError:
                # A proxy that cannot run SELECT closes the connection, so that no command uses another database.
                outcomes["errors"] += 1


def count(replies: list[object], expected: list[object], outcomes: Counter[str]) -> None:
    for reply, right in zip(replies, expected, strict=True):
        is_error = isinstance(reply, Refused)
        require(is_error or (sorted(reply, key=str) if isinstance(reply, list) else reply) == right, f"the proxy answers {reply}")
        outcomes["errors" if is_error else "right answers"] += 1


def grow(scope: Scope, groups: int, old: str) -> None:
    fleet = Fleet(scope, groups, program=old)
    fleet.first.send_all(encode("SET", key, key) for key in KEYS)
    outcomes: Counter[str] = Counter()

    def ask(client: Client, number: int) -> None:
        key = KEYS[number % len(KEYS)]
        count(client.pipeline([encode("GET", key), encode("KEYS", "key:*")]), [key, KEYS], outcomes)

    old_proxy = fleet.sidecar("--groups", groups, "--wait", "1s", program=old)
    with counting([fleet.sidecar("--groups", groups)], 16) as writers, Writer(old_proxy, ask, 0.005) as asking:
        refused = attempt(BINARY, "machines", "split", "--to", 4, "--yes", env=fleet.environment)
        require(refused.returncode == 1 and "Upgrade it" in refused.stderr, f"before the upgrade, the command says: {refused.stderr}")
        fleet.restart()
        fleet.tool("upgrade", "finish")
        if groups == 1:
            fleet.restart("sharded = true")
        for database in INDEXED:
            fleet.first.send_all([encode("SELECT", database), encode("FT.CREATE", "index", "SCHEMA", "n", "NUMERIC"), encode("HSET", "document", "n", 1)])
        fleet.split(4)
        asking.await_writes(5)
        fleet.await_health()
    search(old_proxy, outcomes)
    search(fleet.first, of_new_proxy := Counter[str]())
    require(not of_new_proxy["errors"], "a search has failed after the split")
    print(f"from {groups} to 4 groups: {writes_of(writers):,} writes without an error. The old proxy: {dict(outcomes)}")


def run(options: argparse.Namespace) -> None:
    for groups in (1, 2):
        with Scope() as scope:
            grow(scope, groups, options.old)
