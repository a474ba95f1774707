"""The measurements. Every result is a dict: part, step, system, test, and the figures.

Systems that are compared take turns, so that changes on the machine affect all of them.
"""

import contextlib
import os
import signal
import time

from harness import control_groups, script
from harness.client import encode
from harness.load import Bench
from harness.processes import Scope, processor_seconds
from harness.steps import require, say, wait_until

from . import applications, everyday_commands, large

# Name: command, connections, commands at once per connection.
TESTS = {
    "SET ×1": ("set", 1, 1),
    "SET ×16": ("set", 16, 1),
    "SET ×64": ("set", 64, 1),
    "SET ×256": ("set", 256, 1),
    "SET 64 × pipeline 16": ("set", 64, 16),
    "GET ×64": ("get", 64, 1),
    "GET 64 × pipeline 16": ("get", 64, 16),
}
SCALING_TESTS = ["SET ×1", "SET ×64", "GET ×64"]
COMMAND_TESTS = {
    "SET ×64": ("set", 64, 1),
    "INCR ×64": ("incr", 64, 1),
    "MSET of 10 keys ×64": ("mset", 64, 1),
    "transaction of 3 commands ×64": ("transaction", 64, 1),
}
# Cores for each server, by the number of servers. The load needs a core of its own.
QUOTAS = {1: [0.25, 0.5, 0.75, 1, 1.25], 3: [0.1, 0.2, 0.3, 0.4]}
# "none" shows the pauses that the machine causes.
FAILURES = {"none": 0, "kill -9": signal.SIGKILL, "SIGSTOP": signal.SIGSTOP, "SIGTERM": signal.SIGTERM}
# Entries that a server may be behind when the next failure begins.
LAG_MAX = 20_000
# From writing the first of many keys until the latency is measured.
FILL_SECONDS = 30
# The latency is measured for this long before the keys expire, and again while they do.
EXPIRY_SECONDS = 8


def disk_bytes(folder):
    """Bytes written to the device of the folder since the system started, by all processes."""
    device = os.stat(folder).st_dev
    with open(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat") as stat:
        return int(stat.read().split()[6]) * 512


def await_idle(servers):
    """Waits until the servers have finished their background work."""
    used = processor_seconds(servers)
    for _ in range(60):
        time.sleep(1)
        before, used = used, processor_seconds(servers)
        if used - before < 0.05 * len(servers):
            return


class Measurement:
    """Runs the parts, and collects the results."""

    def __init__(self, make, options):
        self.make, self.options = make, options
        self.results = []
        self.machine = ""

    def keep(self, part, step, system, test, **figures):
        """Adds a result."""
        self.results.append({"part": part, "step": step, "system": system, "test": test, **figures})
        say(f"{part} {step:,}, {system}, {test}: " + ", ".join(f"{k} {v:,.4g}" for k, v in figures.items()))

    def run(self, cluster, workload, *options):
        """Runs quorate-bench, and accepts no errors."""
        run = Bench(cluster, workload, *options).result()
        self.machine = run["machine"]
        return run

    def fill(self, cluster, keys):
        """Writes each key once, and a little load to warm up."""
        say(f"{cluster.name}: {keys:,} keys")
        self.run(cluster, "fill", "--keys", str(keys))
        if self.options.small:
            return
        await_idle(cluster.servers)
        for workload in ("set", "get"):
            self.run(cluster, workload, "--keys", str(keys), "--duration", "500ms")

    def test(self, part, step, cluster, test, keys):
        """One cell of a table."""
        workload, connections, pipeline = (TESTS | COMMAND_TESTS)[test]
        options = ["--keys", str(keys), "--duration", f"{self.options.seconds * 1000:.0f}ms"]
        options += ["--connections", str(connections), "--pipeline", str(pipeline)]
        if cluster.name == "redis-replicas" and workload == "set":
            options += ["--wait", "1"]
        cpu, disk = processor_seconds(cluster.servers), disk_bytes(cluster.scope.directory)
        run = self.run(cluster, workload, *options)
        requests = run["requests"]
        figures = {"per_second": run["requests_per_second"]}
        figures |= {f"{name}_ms": run["latency_ms"][name] for name in ("p50", "p99", "p99_9")}
        figures["cpu_us"] = (processor_seconds(cluster.servers) - cpu) * 1e6 / requests
        figures["disk_bytes"] = (disk_bytes(cluster.scope.directory) - disk) / requests
        figures["load_cpu_us"] = run["cpu_seconds"] * 1e6 / requests
        self.keep(part, step, cluster.name, test, **figures)

    def compare(self, part, step, clusters, tests, keys):
        """Runs the tests on all clusters in turn, in several rounds."""
        for number in range(self.options.rounds):
            for test in tests:
                for cluster in clusters if number % 2 else reversed(clusters):
                    if cluster.protocol == "redis" or "pipeline" not in test:
                        self.test(part, step, cluster, test, keys)

    def table(self):
        """Throughput and latency of all systems. Only the first two are up at the same time."""
        keys, systems = self.options.keys, self.options.systems
        for group in [systems[:2], *([system] for system in systems[2:])]:
            with self.running(group) as clusters:
                for cluster in clusters:
                    self.fill(cluster, keys)
                self.compare("table", keys, clusters, self.options.tests, keys)

    def commands(self):
        """Throughput of other commands."""
        with self.running(self.options.systems[:2]) as clusters:
            for cluster in clusters:
                self.fill(cluster, self.options.keys)
            self.compare("commands", self.options.keys, clusters, COMMAND_TESTS, self.options.keys)

    def costs(self):
        """Processor time of one server for everyday commands."""
        with self.running([name for name in self.options.systems if name in ("redis", "baseline", "quorate")], 1) as clusters:
            for cluster in clusters:
                if cluster.name == "redis":
                    # The table leaves out the process that rewrites the append-only file.
                    cluster.leader().call("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)
                cluster.leader().send_all(everyday_commands.contents(self.options.keys))
                # This only names the machine.
                self.run(cluster, "set", "--keys", "1", "--duration", "10ms")
            for row in everyday_commands.ROWS:
                for number in range(self.options.rounds):
                    for cluster in clusters if number % 2 else reversed(clusters):
                        cpu_us = everyday_commands.measure(cluster.leader(), row, self.options.seconds)
                        self.keep("costs", 1, cluster.name, row.name, cpu_us=cpu_us)

    def applications(self):
        """Throughput of real applications, and the processor time of all servers for each job."""
        script.needs_programs("node", "sidekiq")
        with self.running([name for name in self.options.systems if name != "etcd"]) as clusters:
            for name, jobs in applications.JOBS.items():
                jobs = round(jobs * self.options.seconds)
                for number in range(self.options.rounds):
                    for cluster in clusters if number % 2 else reversed(clusters):
                        before = processor_seconds(cluster.servers)
                        per_second = jobs / applications.seconds_of(name, cluster.leader(), jobs)
                        cpu_us = (processor_seconds(cluster.servers) - before) * 1e6 / jobs
                        self.keep("applications", 3, cluster.name, name, per_second=per_second, cpu_us=cpu_us)

    def large(self):
        """Large everyday commands. One server has a core of its own, as it should; three show whether the leader keeps its office."""
        for nodes in (1, 3):
            with self.running(self.options.systems[:2] if nodes == 1 else ["quorate"], nodes) as clusters:
                for test in list(large.CASES)[: 1 if self.options.small and nodes > 1 else None]:
                    for cluster in clusters * self.options.rounds:
                        leader = cluster.leader()
                        seconds, wait = large.measure(leader, test)
                        elections = cluster.leader() is not leader
                        self.keep("large", nodes, cluster.name, test, ms=seconds * 1e3, wait_ms=wait * 1e3, elections=elections)

    def quota(self):
        """Throughput of servers that may use only a part of the processors, with clients at all servers."""
        for nodes, quotas in QUOTAS.items():
            with Scope() as scope:
                cluster = self.make(scope, "quorate", nodes)
                for server in cluster.servers:
                    server.control_group = control_groups.create(scope, "cpu")
                self.fill(cluster.start(), self.options.keys)
                for cores in quotas * self.options.rounds:
                    for server in cluster.servers:
                        control_groups.limit_cores(server.control_group, cores)
                    for workload in ("set", "get"):
                        options = ["--keys", str(self.options.keys), "--connections", "64"]
                        options += ["--duration", f"{self.options.seconds * 1000:.0f}ms"]
                        run = Bench(cluster, workload, *options, servers=cluster.servers).result(allows_errors=True)
                        self.machine = run["machine"]
                        self.keep("quota", cores, f"{nodes} servers", workload.upper(), per_second=run["requests_per_second"])

    def expiry(self):
        """The highest latency in the seconds before all keys expire, and while they do."""
        keys = self.options.expiring_keys
        fill_seconds, seconds = (4, 1) if self.options.small else (FILL_SECONDS, EXPIRY_SECONDS)
        for system in self.options.systems[:2]:
            with self.running([system]) as [cluster]:
                leader = cluster.leader()
                at = int(time.time()) + fill_seconds + seconds + 2
                leader.send_all(encode("SET", f"expires:{number:010}", "v" * 100, "EXAT", at) for number in range(keys))
                await_idle(cluster.servers)
                for moment, begin in {"before": at - seconds - 2, "during": at - 1}.items():
                    require(time.time() <= begin or self.options.small, f"it takes too long to write {keys:,} keys")
                    time.sleep(max(0, begin - time.time()))
                    run = self.run(cluster, "set", "--rate", "2000", "--connections", "16", "--duration", f"{seconds}s")
                    latencies = {f"{name}_ms": run["latency_ms"][name] for name in ("p50", "p99", "max")}
                    self.keep("expiry", keys, system, moment, **latencies, keys_left=leader.call("DBSIZE"))

    def keys(self):
        """Throughput with few and with many keys."""
        with self.running(self.options.systems[:2]) as clusters:
            for keys in self.options.key_steps:
                for cluster in clusters:
                    self.fill(cluster, keys)
                self.compare("keys", keys, clusters, SCALING_TESTS[1:], keys)

    def nodes(self):
        """Throughput of three, five and seven servers."""
        for nodes in (3, 5, 7):
            with self.running(["quorate"], nodes) as [cluster]:
                self.fill(cluster, self.options.keys)
                self.compare("nodes", nodes, [cluster], SCALING_TESTS, self.options.keys)

    def failover(self):
        """The longest time without an answered write when the leader fails, for clients of the other servers."""
        with self.running(["quorate"]) as [cluster]:
            Bench(cluster, "set", "--connections", "48", "--duration", "1day", servers=cluster.servers)
            for failure in list(FAILURES) * self.options.rounds:
                self.fail_leader(cluster, failure)

    def fail_leader(self, cluster, failure):
        """Measures one failure, and brings the server back."""

        def lag():
            applied = [server.number("raft_applied") for server in cluster.servers]
            return max(applied) - min(applied)

        cluster.settle()
        wait_until("the servers have caught up", lambda: lag() <= LAG_MAX)
        leader = cluster.leader()
        others = [server for server in cluster.servers if server is not leader]
        probe = Bench(cluster, "set", "--rate", "1000", "--connections", "16", "--duration", "2s", servers=others)
        time.sleep(1)
        leader.child.send_signal(FAILURES[failure])
        run = probe.result(allows_errors=True)
        self.machine = run["machine"]
        self.keep("failover", 0, "quorate", failure, pause_ms=run["longest_pause_ms"], errors=run["errors"])
        leader.thaw()
        if failure in ("kill -9", "SIGTERM"):
            leader.child.wait()
            leader.start()

    @contextlib.contextmanager
    def running(self, systems, nodes=3):
        """Clusters that run as long as the `with` block."""
        with Scope() as scope:
            yield [self.make(scope, system, nodes).start() for system in systems]
