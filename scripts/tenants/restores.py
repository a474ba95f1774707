"""One database is flushed and restored, while the jobs of another database run once each."""

import argparse
import resource
import statistics
import time
from collections.abc import Iterator

from harness.client import Client, encode
from harness.load import Writer
from harness.processes import Process, Scope, processor_seconds
from harness.quorate import Quorate
from harness.script import BINARY
from harness.servers import Server
from harness.steps import require, say, wait_until
from splitting.fleet import Fleet

JOBS_AT_ONCE = 50
COST_RATIO_MAX = 3
COST_PAIRS = 3


def products(count: int) -> Iterator[bytes]:
    return (encode("HSET", f"product:{number}", "price", number, "text", "x" * 100) for number in range(count))


def in_database(server: Server, database: int) -> Client:
    client = server.connect()
    client.call("SELECT", database)
    return client


def kill_restore(fleet: Fleet, restore: list[object], keys: int) -> None:
    """Kills the tool as soon as it has restored this many keys."""
    with in_database(fleet.first, 1) as client:
        tool = Process(fleet.scope, "restore", [BINARY, *restore], env=fleet.environment, cwd=fleet.scope.directory).start()
        wait_until("the point of the kill", lambda: tool.has_ended() or client.call("DBSIZE") >= keys, every=0.001)
        if tool.has_ended():
            say(f"the tool has ended before its kill at {keys} keys")
        tool.kill()


def restore_beside_jobs(options: argparse.Namespace, groups: int, *, splits: bool, kills: int) -> None:
    keys, rounds = options.jobs // 5, options.jobs // JOBS_AT_ONCE

    def work(client: Client, number: int) -> None:
        """Takes the next jobs, and adds as many. A job that returned or vanished would break their order."""
        jobs = range((number - 1) * JOBS_AT_ONCE, number * JOBS_AT_ONCE)
        added = encode("RPUSH", "jobs", *(job + JOBS_AT_ONCE for job in jobs))
        _, *taken, length = client.pipeline([encode("SELECT", 5), *(encode("LPOP", "jobs") for _ in jobs), added])
        require(taken == [str(job) for job in jobs] and length == JOBS_AT_ONCE, f"the jobs {jobs} have run as {taken}")

    with Scope() as scope:
        fleet = Fleet(scope, groups)
        (scope.directory / "archive").mkdir()
        archiver = [BINARY, "backup", "--continuous", "--to", "archive", "--spool", "spool"]
        Process(scope, "archiver", archiver, env=fleet.environment, cwd=scope.directory).start()
        wait_until("the archives", lambda: len({it.parent for it in scope.directory.glob("archive/**/*.snap")}) == groups)
        fleet.first.send_all([encode("SELECT", 5), encode("RPUSH", "jobs", *range(JOBS_AT_ONCE))])
        with in_database(fleet.first, 1) as client, Writer(fleet.servers[1], work, 0.01) as worker:
            client.send_all(products(keys))
            client.ask("FT.CREATE products PREFIX 1 product: SCHEMA price NUMERIC")
            client.call("FLUSHDB")
            history = ["history", "archive", "--database", 1, "--command", "FLUSHDB"]
            lines = wait_until("the accident", lambda: [it for it in fleet.tool(*history).splitlines() if "FLUSHDB" in it], every=2)
            restore: list[object] = ["restore", "--from", "archive", "--before", lines[0].split()[1], "--database", 1, "--yes"]
            if splits:
                fleet.split(2 * groups)
            for point in range(kills):
                client.call("FLUSHDB")
                kill_restore(fleet, restore, keys * point // (kills - 1))
                fleet.tool(*restore)
                client.expect(keys, "DBSIZE")
                client.expect([1, "product:7"], "FT.SEARCH", "products", "@price:[7 7]", "NOCONTENT")
            worker.await_writes(max(1, rounds - len(worker.periods)))
        setup = f"{groups} groups{', then split' if splits else ''}"
        print(f"{setup}: {keys:,} keys returned after each of {kills} kills; {len(worker.periods) * JOBS_AT_ONCE:,} jobs ran once each")


def run(options: argparse.Namespace) -> None:
    restore_beside_jobs(options, 1, splits=False, kills=options.kills)
    restore_beside_jobs(options, 4, splits=False, kills=3)
    restore_beside_jobs(options, 2, splits=True, kills=3)


def measure_cost(options: argparse.Namespace) -> None:
    """Compares the processor time of the tool and of three servers with that of an import of the same keys."""
    with Scope() as scope:
        cluster = Quorate(scope).start()
        backup, dump = scope.directory / "backup.snap", scope.directory / "dump.rdb"
        client = scope.enter_context(in_database(cluster.servers[0], 1))
        client.send_all(encode("SET", f"key:{number}", "x" * 100) for number in range(options.restored_keys))
        cluster.tool("backup", "--out", backup)
        cluster.tool("export", "--out", dump)

        def used_seconds() -> float:
            cluster.await_equal()
            tools = resource.getrusage(resource.RUSAGE_CHILDREN)
            return tools.ru_utime + tools.ru_stime + processor_seconds(cluster.servers)

        def cost(*words: object) -> float:
            client.call("FLUSHDB")
            before, begun = used_seconds(), time.monotonic()
            cluster.tool(*words)
            seconds = used_seconds() - before
            client.expect(options.restored_keys, "DBSIZE")
            say(f"{words[0]}: {seconds:.1f} s of processor time in {time.monotonic() - begun:.1f} s")
            return seconds

        restore = ["restore", "--from", backup, "--database", 1, "--undo-dir", scope.directory, "--yes"]
        ratio = statistics.median(cost(*restore) / cost("import", dump) for _ in range(COST_PAIRS))
        print(f"A restore of {options.restored_keys:,} keys needs {ratio:.2f} times the processor time of their import")
        require(ratio <= COST_RATIO_MAX or options.small, f"that is more than {COST_RATIO_MAX}")
