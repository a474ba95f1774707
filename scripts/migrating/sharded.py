"""Migrates a shop from a Redis Cluster, a Valkey Cluster and sharded Quorate clusters while processes are killed and slots move."""

import argparse
import random
import re
import statistics
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

import redis
from harness import steps
from harness.processes import Scope
from harness.quorate import OFFSETS, Quorate
from harness.script import needs_programs
from harness.steps import WAIT_SECONDS, Failed, attempt, require, wait_until

from migrating.migration import Migration, lose_leader
from migrating.shop import (
    TIMEOUT_S,
    Client,
    Probes,
    Shop,
    cluster_client,
    connect,
    stock,
)
from migrating.sources import RedisSource, check_groups_closed, shards_of

GAP_MAX_S = 0.5
REPEATS_MAX = 8
AUDIT_TIMEOUT_S = 20.0
PHASE_EVERY_S = 0.015
# For each source that is a Quorate cluster: its number of groups, and that of the new cluster.
RESHARDINGS = {"2-to-8": (2, 8), "4-to-1": (4, 1)}
FAULTS = ["kill importer", "freeze importer", "kill master", "freeze master", "kill server", "freeze server"]
SLOT_FAULTS = ["reshard", "migrate slots"]


@dataclass
class Plan:
    """What one round does."""

    source: str
    groups: int
    scans: bool
    # The last fault comes during the cutover.
    faults: list[str]


@dataclass
class Results:
    """What the rounds of one source have found."""

    rounds: int = 0
    orders: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    # The gaps and the pauses, without and with --scan.
    gaps: dict[bool, list[float]] = field(default_factory=dict)
    pauses: dict[bool, list[float]] = field(default_factory=dict)


class Round:
    """One migration between two fresh clusters."""

    def __init__(self, scope: Scope, plan: Plan, arguments: argparse.Namespace) -> None:
        self.scope, self.plan, self.chance = scope, plan, random.Random(f"{arguments.seed} {plan}")
        self.old: Quorate | RedisSource
        if plan.source in RESHARDINGS:
            self.old = Quorate(scope, name="old", groups=RESHARDINGS[plan.source][0], listens=["cluster"]).start()
        else:
            self.old = RedisSource(scope, getattr(arguments, plan.source)).start()
        self.entrance = self.old.entrances()[0] if isinstance(self.old, Quorate) else self.old.servers[0]
        self.new = Quorate(scope, name="new", groups=plan.groups, listens=["cluster"]).start()
        self.migration = Migration(self.new, REPEATS_MAX, WAIT_SECONDS)
        # The faults that have happened.
        self.faults: list[str] = []

    def old_client(self, timeout_s: float | None = None) -> Client:
        if isinstance(self.old, Quorate):
            return connect(self.entrance.port, timeout_s or 5.0)
        return cluster_client(list(self.old.by_port), timeout_s or TIMEOUT_S)

    def new_client(self, timeout_s: float = TIMEOUT_S) -> Client:
        return cluster_client([server.port + OFFSETS["cluster"] for server in self.new.entrances()], timeout_s)

    def disturb(self, fault: str) -> None:
        """Causes a fault, and ends it again. A frozen importer stays frozen until the cutover is over."""
        freezes, migration = fault.startswith("freeze"), self.migration
        victim = self.new if fault.endswith("server") else self.old
        if fault.endswith("importer"):
            if migration.has_switched():
                return
            migration.latest.freeze() if freezes else migration.latest.kill()
            migration.start()
        elif isinstance(victim, Quorate):
            # The first group decides the phase of the migration, so it is hit most often.
            lose_leader(victim, self.chance.choice([1, self.chance.randint(1, victim.groups)]), freezes=freezes)
        elif fault.endswith("master"):
            victim.lose_master(self.chance, freezes=freezes)
        elif fault == "reshard":
            victim.reshard(self.chance, migration.has_switched)
        elif not victim.migrate_slots(self.chance, migration.has_switched):
            fault += " (stopped by the cutover)"
        self.faults.append(fault)

    def await_closing(self) -> None:
        """Waits until the cutover has compared both sides, and closes the source."""
        migration = self.migration
        wait_until("the cutover", lambda: migration.phase() in ("switching", "taken-over") or migration.latest.has_ended(), every=PHASE_EVERY_S)

    def switch(self, probes: Probes | None) -> None:
        """Repeats the cutover until it succeeds."""
        self.migration.start(*self.migration.words, "--switch")
        if probes:
            self.await_closing()
            probes.is_closing.set()
        for fault in self.plan.faults[-1:]:
            # Half of the faults come during the comparison, and half when the source is being closed.
            if self.chance.random() < 0.5:
                time.sleep(self.chance.uniform(0.05, 0.4))
            else:
                self.await_closing()
                time.sleep(self.chance.uniform(0.0, 0.03))
            self.disturb(fault)
        self.migration.await_switch(lambda: self.old.fix(lambda: False) if isinstance(self.old, RedisSource) else None)

    def export_back(self, old: RedisSource, shop: Shop) -> None:
        """Opens the source with the commands that the export names, and checks the shop there."""
        old.settle()
        words = self.new.command("export", "--to", self.entrance.url, "--replace")
        refusal = attempt(*words).stderr
        for command in re.findall(r"^  redis-cli (.*)", refusal, re.MULTILINE):
            steps.run(old.cli, *command.split())
        export = attempt(*words)
        require(export.returncode == 0 and not export.stderr, f"the export has failed: {refusal}{export.stderr}")
        with self.old_client(AUDIT_TIMEOUT_S) as client:
            shop.audit(client)

    def run(self, results: Results) -> str:
        """Migrates, and checks the result. Returns a summary."""
        old, plan, migration = self.old, self.plan, self.migration
        with self.old_client(AUDIT_TIMEOUT_S) as client:
            stock(client)
        shop = Shop(self.old_client, self.new_client, needs_wait=isinstance(old, RedisSource))
        self.scope.callback(shop.close)
        shop.await_orders()
        migration.start("import", *["--scan"] * plan.scans, self.entrance.url)
        for fault in plan.faults[:-1]:
            time.sleep(self.chance.uniform(0.0, 0.5))
            self.disturb(fault)
            old.settle()
            migration.await_following()
        migration.await_following()
        shop.may_change = True
        shop.await_orders()
        probes = None if plan.faults else Probes(shards_of(old) if isinstance(old, Quorate) else old.shards(), shards_of(self.new))
        self.scope.callback(probes.stop if probes else lambda: None)
        self.switch(probes)
        # An importer that wakes up after the cutover must not overwrite what the shop has written since.
        wait_until("orders in the new cluster", lambda: all(clerk.new_writes >= 8 for clerk in shop.clerks))
        for importer in migration.commands:
            importer.thaw()
        wait_until("the end of all importers", lambda: all(importer.has_ended() for importer in migration.commands))
        shop.await_orders()
        shop.close()
        summary = "; ".join(self.faults) + f"; {len(migration.errors)} repeated"
        if probes:
            gap, pause = probes.gap_s(), max(clerk.pause_s for clerk in shop.clerks)
            results.gaps.setdefault(plan.scans, []).append(gap)
            results.pauses.setdefault(plan.scans, []).append(pause)
            summary = f"gap {gap:.2f} s, pause {pause:.2f} s"
        with self.new_client(AUDIT_TIMEOUT_S) as client:
            orders = shop.audit(client)
        if isinstance(old, Quorate):
            check_groups_closed(old)
        else:
            old.check_closed(may_wait=plan.scans)
            if probes and not plan.scans:
                self.export_back(old, shop)
        results.rounds += bool(plan.faults)
        results.orders += orders
        results.faults.update(self.faults)
        return f"{orders} orders; {summary}"


def plans(source: str, arguments: argparse.Namespace) -> Iterator[Plan]:
    """The rounds of one source. Each kind of fault comes once during a cutover before any kind comes again."""
    chance = random.Random(f"{arguments.seed} {source}")
    kinds = FAULTS + SLOT_FAULTS * (source not in RESHARDINGS)

    def deck() -> Iterator[str]:
        while True:
            yield from chance.sample(kinds, len(kinds))

    early, late = deck(), deck()
    for number in range(arguments.undisturbed + arguments.times):
        faults = [next(early), next(early), next(late)] if number >= arguments.undisturbed else []
        if source in RESHARDINGS:
            yield Plan(source, RESHARDINGS[source][1], False, faults)
        else:
            yield Plan(source, [1, 4][number % 2], number % 3 == 2, faults)


def try_round(name: str, plan: Plan, arguments: argparse.Namespace, results: Results) -> bool:
    """Runs one round, and prints its outcome. Returns whether it has passed."""
    begun = time.monotonic()
    name += f", {plan.groups} group{'s' * (plan.groups > 1)}{', --scan' * plan.scans}"
    try:
        with Scope() as scope:
            trial = Round(scope, plan, arguments)
            summary = trial.run(results)
    except (Failed, OSError, redis.RedisError, redis.exceptions.RedisClusterException) as error:
        print(f"{name}: FAILED with the faults {plan.faults}: {error}")
        return False
    print(f"{name}: {summary} ({time.monotonic() - begun:.0f} s)")
    for text in trial.migration.errors * arguments.verbose:
        print(f"    {text}")
    return True


def report(source: str, results: Results) -> None:
    """Prints the figures of one source."""
    faults = ", ".join(f"{count} {fault}" for fault, count in sorted(results.faults.items()))
    print(f"{source}: {results.rounds} rounds with faults passed ({faults}); {results.orders} confirmed orders")
    for scans, gaps in results.gaps.items():
        pauses = results.pauses[scans]
        print(
            f"  {len(gaps)} without faults{', --scan' * scans}: gap {statistics.median(gaps):.2f} s (at most {max(gaps):.2f} s), "
            f"pause {statistics.median(pauses):.2f} s (at most {max(pauses):.2f} s)"
        )


def run(arguments: argparse.Namespace) -> None:
    """Returns if all rounds have passed, and no gap was too long."""
    results = {source: Results() for source in arguments.only}
    needs_programs(*(getattr(arguments, source) for source in results if source not in RESHARDINGS))
    failures = 0
    for source, own in results.items():
        for number, plan in enumerate(plans(source, arguments), 1):
            failures += not try_round(f"{source} {number}", plan, arguments, own)
    for source, own in results.items():
        report(source, own)
    longest = max((gap for own in results.values() for gaps in own.gaps.values() for gap in gaps), default=0.0)
    require(not failures, f"{failures} rounds have failed")
    require(longest <= GAP_MAX_S, f"the longest gap is {longest:.2f} s, and {GAP_MAX_S} s are allowed")
