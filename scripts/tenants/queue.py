"""A cache in database 1 beside Sidekiq in database 5."""

import argparse
import contextlib
import os
import signal
import time
from collections import Counter

from harness import script
from harness.client import Client, encode
from harness.load import Writer
from harness.processes import Process, Scope
from harness.servers import Server
from harness.steps import repeating, require, wait_until
from harness.steps import run as run_program
from splitting.fleet import Fleet, children

CACHE, QUEUE = 1, 5
VALUE = "v" * 1_000
PIPELINE = 50
EXCESS_MAX = 1.05
KILL_EVERY_SECONDS = 10
FROZEN_SECONDS = 3
# The entries by which a server may be behind its leader when that leader is killed.
BEHIND_MAX = 200
# The jobs that may wait. At the limit of the group, they and the record of the runs must leave room for the cache.
BACKLOG = 10_000
JOBS = """
require "sidekiq"
options = { url: ENV.fetch("QUEUE_URL"), timeout: 60 }
Sidekiq.configure_client { |config| config.redis = options }
Sidekiq.configure_server { |config| config.redis = options }
Sidekiq.logger.level = Logger::WARN
class Count
  include Sidekiq::Worker
  sidekiq_options retry: false
  def perform(number) = Sidekiq.redis { |redis| redis.hincrby("runs", number, 1) }
end
"""
PRODUCER = f"""
(0...Integer(ARGV[0])).each_slice(100) do |numbers|
  sleep 0.05 while Sidekiq.redis {{ |redis| redis.llen("queue:default") }} > {BACKLOG}
  Sidekiq::Client.push_bulk("class" => Count, "args" => numbers.zip)
end
"""


def infos(fleet: Fleet) -> list[tuple[int, dict[str, str]]]:
    """The process id and the INFO of each server that answers."""
    found = []
    for machine in fleet.servers:
        for group, pid in children(machine).items():
            with contextlib.suppress(OSError):
                found += [(pid, fleet.server(machine, group).info("default"))] if group else []
    return found


def memory_of(info: dict[str, str], database: int) -> int:
    parts = dict(part.split("=") for part in info.get(f"database{database}", "used_memory=0").split(","))
    return int(parts["used_memory"])


def cache_writer(proxy: Server, counts: Counter[str]) -> Writer:
    def write(client: Client, number: int) -> None:
        for reply in client.pipeline([encode("SELECT", CACHE), *(encode("SET", f"{number}:{at}", VALUE) for at in range(PIPELINE))])[1:]:
            require(reply == "OK" or str(reply).startswith("OOM"), f"the cache has got {reply}")
            counts["cached" if reply == "OK" else "refused"] += 1

    return Writer(proxy, write, 0.04)


def work(scope: Scope, case: str, jobs: int, limit: int, *, freezes: bool) -> None:
    fleet, counts = Fleet(scope, 1), Counter[str]()
    is_group_full = case == "limit of the group"
    if is_group_full:
        # A rolling restart waits for a healthy cluster, whose servers have equal limits.
        fleet.tool("config", "set", "maxmemory", limit)
    fleet.restart("sharded = true", *([f'memory-max = "{limit}B"'] if is_group_full else []))
    fleet.tool("databases", "set", CACHE, "--memory-max", 0 if is_group_full else f"{limit}B", "--memory-policy", "allkeys-lru")
    fleet.tool("databases", "set", QUEUE, "--memory-policy", "noeviction")
    proxy = fleet.sidecar("--wait", "60s")

    def watch() -> None:
        for _, info in infos(fleet):
            counts["largest"] = max(counts["largest"], memory_of(info, CACHE) + is_group_full * memory_of(info, QUEUE))

    def kill_leader() -> None:
        servers = [(pid, info) for pid, info in infos(fleet) if f"database{QUEUE}" in info or f"database{CACHE}" in info]
        for pid, info in servers:
            # A server that still replays its log could not take over.
            group = [other for _, other in servers if other["quorate_group"] == info["quorate_group"]]
            ready = [other for other in group if int(other["raft_applied"]) + BEHIND_MAX >= int(info["raft_last"])]
            if info["raft_role"] == "leader" and len(ready) == len(fleet.servers):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGSTOP if freezes else signal.SIGKILL)
                    if freezes:
                        time.sleep(FROZEN_SECONDS)
                        os.kill(pid, signal.SIGCONT)
                    counts["kills"] += 1

    (scope.directory / "jobs.rb").write_text(JOBS)
    environment = os.environ | {"QUEUE_URL": f"{proxy.url}/{QUEUE}"}
    worker = Process(scope, "sidekiq", ["sidekiq", "--require", scope.directory / "jobs.rb", "--concurrency", 20], env=environment).start()
    producer = Process(scope, "producer", ["ruby", "-r", scope.directory / "jobs.rb", "-e", PRODUCER, jobs], env=environment)
    with proxy.connect(60) as queue, cache_writer(proxy, counts) as cache, repeating(watch, 0.2), repeating(kill_leader, KILL_EVERY_SECONDS):
        queue.call("SELECT", QUEUE)
        wait_until("a full cache", lambda: counts["cached"] * len(VALUE) > limit)
        producer.start()
        if case == "splits":
            fleet.split(4)
        while (done := queue.call("HLEN", "runs")) < jobs:
            wait_until("the next job runs", lambda: queue.call("HLEN", "runs") > done)
            time.sleep(0.5)
        while counts["cached"] * len(VALUE) < 10 * limit or not counts["kills"]:
            cache.await_writes(10)
        require(set(queue.call("HVALS", "runs")) == {"1"}, "a job has run twice")
        require(queue.call("LLEN", "queue:default") == 0 and int(queue.call("GET", "stat:failed") or 0) == 0, "a job is left or has failed")
    require(producer.child.wait() == 0, f"a job was refused: {producer.last_line()}")
    worker.stop()
    excess = counts["largest"] / limit
    script.row(case, f"{jobs:,}", counts["kills"], f"{counts['cached'] * len(VALUE) / limit:.0f}", counts["refused"], f"{excess:.3f}")
    require(0.8 < excess <= EXCESS_MAX, f"the memory was at most {excess:.3f} times the limit")


def run(options: argparse.Namespace) -> None:
    script.needs_programs("sidekiq")
    print(run_program("sidekiq", "--version").strip())
    leaders = "frozen leaders" if options.freeze else "killed leaders"
    script.row("case", "jobs, each run once", leaders, "written to the cache, in limits", "refused writes of the cache", "most memory, in limits")
    for case in ("own limit", "limit of the group", "splits"):
        with Scope() as scope:
            work(scope, case, options.jobs, options.megabytes << 20, freezes=options.freeze)
