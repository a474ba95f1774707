"""Migrates a shop from Redis with two replicas and three Sentinels into a cluster and back, and kills something on the way each time."""

import argparse
import contextlib
import itertools
import random
import subprocess
import sys
import threading
import time

from harness.others import Redis
from harness.processes import HOST, Process, Scope
from harness.quorate import Quorate
from harness.script import CLIENTS
from harness.servers import Server
from harness.steps import attempt, require, wait_until

from migrating.migration import Migration, require_each_once

PROGRAMS = {"python": [sys.executable, "orders.py"], "javascript": ["node", "orders.cjs"], "ruby": ["ruby", "orders.rb"], "php": ["php", "orders.php"]}
NAME = "shop"
PAUSE_MAX_S = 5.0
REPEATS_MAX = 60
# Each step gets this time to show its effect on the applications.
BETWEEN_STEPS_S = 1


class Application(Process):
    """Places orders until it is killed."""

    def __init__(self, scope: Scope, kind: str, ports: list[int]) -> None:
        super().__init__(scope, kind, [*PROGRAMS[kind], NAME, *ports], cwd=CLIENTS, stdout=subprocess.PIPE, text=True)
        # The number of each confirmed order, and the time of its confirmation.
        self.confirmed: list[tuple[int, float]] = []
        self.start()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        for line in self.child.stdout or []:
            self.confirmed.append((int(line), time.monotonic()))

    def await_order(self) -> None:
        count = len(self.confirmed)
        wait_until(f"an order of {self.name}", lambda: len(self.confirmed) > count or self.has_ended())
        self.check_running()

    def longest_pause(self, since: float = 0) -> float:
        return max(end - start for (_, start), (_, end) in itertools.pairwise(self.confirmed[:]) if end > since)


class Shop:
    """The source with its Sentinels, and the cluster."""

    def __init__(self, scope: Scope, options: argparse.Namespace) -> None:
        self.chance = random.Random(options.seed)
        redis = Redis(scope, program=options.redis, replicas=2).start()
        self.source, self.sentinels = redis.leader(), redis.start_sentinels(NAME)
        self.cluster, self.exporter = Quorate(scope).start(), f"{HOST}:{scope.port()}"

    def disturb(self, command: Process) -> str:
        """Kills something, and says what it was."""
        time.sleep(self.chance.uniform(0.0, 0.8))
        what = self.chance.choice(["the command", "connections to the source", "a Sentinel", "a server of the cluster", "nothing"])
        if what == "the command":
            command.kill()
        elif what == "connections to the source":
            for kind in ["replica", "normal"]:
                with contextlib.suppress(OSError):
                    self.source.call("CLIENT", "KILL", "TYPE", kind)
        elif what != "nothing":
            server: Server = self.chance.choice(self.sentinels) if what == "a Sentinel" else self.chance.choice(self.cluster.servers)
            with server.absent():
                time.sleep(self.chance.uniform(0.0, 1.0) if what == "a Sentinel" else 0)
            server.await_reply("PING")
        return what

    def switch(self, words: list[str], masters: list[int], *flags: str) -> None:
        """Runs a cutover with a fault. Each repetition names another Sentinel. Returns when all Sentinels name one of `masters`."""
        migration, sentinels = Migration(self.cluster, REPEATS_MAX, seconds_max=120), itertools.cycle(self.sentinels)

        def name_next_sentinel() -> None:
            migration.words = [*words, *flags, "--sentinel", next(sentinels).url]

        name_next_sentinel()
        migration.start()
        killed = self.disturb(migration.latest)
        migration.await_switch(name_next_sentinel)
        print(f"  {words[0]}: {len(migration.commands)} attempts, killed: {killed}")

        def all_agree() -> bool:
            """A Sentinel that was killed during the command must be told again."""
            behind = [it for it in self.sentinels if int(it.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME)[1]) not in masters]
            for sentinel in behind:
                attempt(*self.cluster.command(*words, "--sentinel", sentinel.url))
            return not behind

        wait_until(f"all Sentinels name one of the ports {masters}", all_agree, seconds=30 * len(self.sentinels), every=0.1)
        time.sleep(BETWEEN_STEPS_S)

    def migrate_and_return(self) -> None:
        importer = Process(self.cluster.scope, "import", self.cluster.command("import", self.source.url)).start()
        self.switch(["import", "--switch", self.source.url], [server.port for server in self.cluster.servers])
        importer.kill()
        for server in self.cluster.servers:
            server.stop()
            server.start().await_reply("PING")
        time.sleep(BETWEEN_STEPS_S)
        self.switch(["export", "--switch", self.source.url], [self.source.port], "--listen", self.exporter)


def run(options: argparse.Namespace) -> None:
    with Scope() as scope:
        shop = Shop(scope, options)
        applications = [Application(scope, kind, [sentinel.port for sentinel in shop.sentinels]) for kind in PROGRAMS]
        for application in applications:
            application.await_order()
        for number in range(1, options.times + 1):
            begun = time.monotonic()
            shop.migrate_and_return()
            for application in applications:
                application.await_order()
            print(f"migration {number} and back: longest pauses", ", ".join(f"{it.name} {it.longest_pause(begun):.1f} s" for it in applications))
        for application in applications:
            application.kill()
        confirmed = {f"{it.name} {number}" for it in applications for number, _ in it.confirmed[:]}
        stored = shop.source.call("LRANGE", "orders", 0, -1)
        # The applications do not say which other orders they have sent.
        require_each_once(confirmed, set(stored) - confirmed, stored)
        longest = max(application.longest_pause() for application in applications)
        print(f"{len(confirmed)} confirmed orders are there once; longest pause {longest:.1f} s")
        require(longest <= PAUSE_MAX_S, f"an application may wait for at most {PAUSE_MAX_S} s")
