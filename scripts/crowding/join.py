"""A new server joins while clients write as fast as they can."""

import argparse
import itertools
import time

from harness.load import Bench
from harness.processes import Scope
from harness.quorate import Quorate
from harness.script import row
from harness.steps import repeating, require, wait_until
from harness.steps import run as run_command

from crowding.loads import Load

VALUE_BYTES = 1_000
SAMPLE_SECONDS = 5


def run(options: argparse.Namespace) -> None:
    with Scope() as scope:
        cluster = Quorate(scope).start()
        leader = cluster.leader()
        Bench(cluster, "fill", "--keys", options.megabytes * 1_000_000 // VALUE_BYTES, "--value-size", VALUE_BYTES, "--pipeline", 16).result()
        load = Load("", "set", ["-t", "set", "-d", VALUE_BYTES, "-P", 32, "-r", 10_000])
        counts: list[tuple[float, int]] = []
        paced: list[bool] = []

        def sample() -> None:
            counts.append((time.monotonic(), load.calls([leader])))
            paced.append("clients may write only" in leader.call("LATENCY", "DOCTOR"))

        with load.running(leader, [leader]), repeating(sample, SAMPLE_SECONDS):
            wait_until("the speed is known", lambda: len(counts) > 2)
            new = cluster.candidate()
            new.start()
            begun = time.monotonic()
            run_command(*cluster.replacement(next(it for it in cluster.servers if it is not leader), new))
            new.await_reply()
            seconds = time.monotonic() - begun
            wait_until("a further sample", lambda: len(counts) > 3)
        speeds = [(after - before) / (end - start) for (start, before), (end, after) in itertools.pairwise(counts)]
        row(
            f"{options.megabytes} MB join in {seconds:.0f} s",
            f"paced for about {SAMPLE_SECONDS * sum(paced)} s",
            f"writers keep {min(speeds[2:]) / speeds[1]:.2f} of {speeds[1]:,.0f} writes a second in the worst {SAMPLE_SECONDS} s",
        )
        require(int(new.info()["quorate_snapshots_installed"]) <= 1, "the new server has needed a second snapshot")
