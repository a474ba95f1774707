"""Migrates many keys of all types while applications write to them, and measures that."""

import argparse
import contextlib
import random
import time

from harness.client import Client, Refused, encode
from harness.load import Writer, pipe_seconds
from harness.others import RedisServer
from harness.processes import Scope
from harness.quorate import Quorate
from harness.servers import Server
from harness.steps import require

from migrating.migration import Migration, lose_leader

WRITERS = 4
# Writes that each writer sends together, and how long it waits between them.
TOGETHER = 20
WAIT_S = 0.02
# Keys that are compared by this program, too, besides the comparison of `--switch`.
SAMPLE = 20_000

# The number of a key decides about its type.
KINDS = ["string"] * 60 + ["hash"] * 15 + ["list"] * 8 + ["set"] * 8 + ["zset"] * 8 + ["stream"]
READS = {
    "string": "GET {}",
    "hash": "HGETALL {}",
    "list": "LRANGE {} 0 -1",
    "set": "SMEMBERS {}",
    "zset": "ZRANGE {} 0 -1 WITHSCORES",
    "stream": "XRANGE {} - +",
}
CHANGES = {
    "string": ["SET {} {}", "APPEND {} {}", "SET {} {} EX 90000"],
    "hash": ["HSET {} f1 {}", "HINCRBY {} n {}"],
    "list": ["RPUSH {} {}", "LPOP {}"],
    "set": ["SADD {} {}", "SREM {} m1"],
    "zset": ["ZADD {} {} m", "ZINCRBY {} {} m1"],
    "stream": ["XADD {} MAXLEN 5 * f {}"],
}


def name(number: int) -> str:
    """The key with this number."""
    return f"{KINDS[number % 100]}:{number}"


def first(number: int) -> list[str]:
    """The command that creates a key."""
    key, kind, elements = name(number), KINDS[number % 100], range(1, 6)
    if kind == "string":
        return ["SET", key, f"{number:08x}" * (2 + number % 11), *(["EX", "86400"] if number % 6 == 0 else [])]
    if kind == "hash":
        return ["HSET", key, *(word for at in elements for word in (f"f{at}", f"value {number}"))]
    if kind == "list":
        return ["RPUSH", key, *(f"element {number + at}" for at in elements)]
    if kind == "set":
        return ["SADD", key, *(f"m{at * number}" for at in elements)]
    if kind == "zset":
        return ["ZADD", key, *(word for at in elements for word in (str(at * number), f"m{at}"))]
    return ["XADD", key, "*", "sensor", str(number), "value", "1.5"]


class Application:
    """Counts, and changes random keys of the source. It goes to the cluster as soon as the source refuses its writes."""

    def __init__(self, number: int, source: Server, target: Server, keys: int) -> None:
        self.counter, self.target, self.keys, self.chance = f"count:{number}", target, keys, random.Random(number)
        self.in_cluster: Client | None = None
        self.writes = 0
        self.writer = Writer(source, self.write)

    def change(self) -> bytes:
        number = self.chance.randrange(self.keys)
        return encode(*self.chance.choice(CHANGES[KINDS[number % 100]]).format(name(number), self.chance.randrange(1000)).split())

    def write(self, in_source: Client, count: int) -> None:
        """Returns when the counter has risen to `count`."""
        while True:
            time.sleep(WAIT_S)
            commands = [encode("INCR", self.counter), *(self.change() for _ in range(0 if self.in_cluster else TOGETHER))]
            counted = (self.in_cluster or in_source).pipeline(commands)[0]
            if not isinstance(counted, Refused):
                require(counted == count, f"{self.counter} is {counted} after {count - 1}")
                self.writes += len(commands)
                return
            self.in_cluster = self.in_cluster or self.target.connect()


def copy(migration: Migration, source: Server, options: argparse.Namespace) -> None:
    """Copies everything, if wanted with failures on the way."""
    # A seventh of the time of the copy.
    between_faults_s = options.keys / 500_000
    migration.start("import", source.url, "--spool", source.scope.directory)
    if options.disturb:
        time.sleep(between_faults_s)
        migration.latest.kill()
        print("the import was killed")
        migration.start()
    begun = time.monotonic()
    if options.disturb:
        time.sleep(between_faults_s)
        lose_leader(migration.cluster, options.groups)
        print("the leader was killed")
    migration.await_following()
    print(f"everything was copied after {time.monotonic() - begun:.1f} s")
    if options.disturb:
        source.call("CLIENT", "KILL", "TYPE", "normal" if options.from_quorate else "replica")
        print("the connection was closed")


def sample(server: Server, keys: int) -> dict[str, object]:
    """The values of the same random keys each time."""
    values: dict[str, object] = {}
    with server.connect() as client:
        for number in random.Random(0).sample(range(keys), min(keys, SAMPLE)):
            kind = KINDS[number % 100]
            value = client.ask(READS[kind].format(name(number)))
            # Sets and hashes have no order.
            values[name(number)] = set(value) if kind == "set" else dict(zip(value[::2], value[1::2])) if kind == "hash" else value
    return values


def run(options: argparse.Namespace) -> None:
    with Scope() as scope:
        source: Server
        written: Server
        if options.from_quorate:
            # The applications write through another server than the one that the import knows.
            source, written, _ = Quorate(scope, name="old").start().servers
        else:
            # With the default of 1 MB, an import that was away for some seconds copies everything again.
            source = written = RedisServer(scope, "redis", "repl-backlog-size 256mb", program=options.redis).start().await_reply()
        cluster = Quorate(scope, groups=options.groups).start()
        target, migration = cluster.entrances()[0], Migration(cluster, repeats_max=0)
        seconds = pipe_seconds(source, (encode(*first(number)) for number in range(options.keys)))
        print(f"redis-cli --pipe has written {options.keys:,} keys in {seconds:.1f} s")
        applications = [Application(number, written, target, options.keys) for number in range(WRITERS)]
        with contextlib.ExitStack() as stack:
            writers = [stack.enter_context(application.writer) for application in applications]
            copy(migration, source, options)
            begun, before = time.monotonic(), sum(application.writes for application in applications)
            migration.start(*migration.words, "--switch")
            migration.await_switch()
            seconds = time.monotonic() - begun
            rate = (sum(application.writes for application in applications) - before) / seconds
            print(f"the cutover took {seconds:.1f} s, with {rate:.0f} writes per second:\n{migration.latest.log.read_text()}")
            for writer in writers:
                writer.await_writes(10)
        print(f"longest time without a write: {max(writer.longest_seconds() for writer in writers):.2f} s")
        for application in applications:
            target.connect().expect(str(len(application.writer.periods)), "GET", application.counter)
        require(source.call("DBSIZE") == target.call("DBSIZE"), "the source and the cluster have different numbers of keys")
        old, new = sample(source, options.keys), sample(target, options.keys)
        require(old == new, f"these keys differ: {[key for key in old if old[key] != new[key]][:8]}")
        print(f"no write was lost or duplicated, and {len(old):,} random keys are equal")
