"""Writes a fixture of three supervised machines with a released binary. Afterwards, `record.py` writes its report.

The fixture has the files of `quorate init`, the data directories, a backup and an archive. The cluster has been split
once. Every type of value is in its snapshots, and in its logs after them. Run this in the root of the repository:

    export PYTHONPATH=scripts
    python3 crates/quorate/tests/data/make_machines.py quorate-0.5.0 491173f4 --network 127.14.0 --groups 2
    python3 crates/quorate/tests/data/make_machines.py quorate-0.5.0 491173f4-upgraded --network 127.14.1 --older quorate-0.4.0
    python3 crates/quorate/tests/data/make_machines.py quorate-0.4.0 01815a7e-machines --network 127.13.0
"""

import argparse
import contextlib
import itertools
import json
import os
import random
from pathlib import Path

from harness.client import Client, encode
from harness.processes import Process, Scope
from harness.script import parser, start
from harness.servers import Server
from harness.steps import run, say, wait_until
from supervised import (
    INDEXED_DATABASES,
    NUMBERS,
    PASSWORDS,
    PORTS,
    Machines,
    settings_file,
)

# Stands for a cipher, and needs no other program. It is its own inverse.
CIPHER = r"tr '\000-\377' '\200-\377\000-\177'"
YEAR_2100_MS = 4_102_444_800_000
# `@` stands for the name of the stage.
VALUES = f"""
SET text:@ hello
APPEND text:@ ,world
INCRBY number:@ 21
SET lock:@ me PXAT {YEAR_2100_MS}
SETBIT bits:@ 100 1
HSET hash:@ a 1 b 2 c 3
HPEXPIREAT hash:@ {YEAR_2100_MS} FIELDS 1 a
SADD set:@ x y z 1
SADD integers:@ 3 1 2
ZADD sorted:@ 1.5 one inf two -0.1 three
GEOADD places:@ 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
RPUSH list:@ 1 2 3 four
PFADD visitors:@ a b c
XADD stream:@ 1-1 event created
XADD stream:@ 2-1 event sent
XADD stream:@ 3-1 event received
XGROUP CREATE stream:@ workers 0
XREADGROUP GROUP workers first COUNT 2 STREAMS stream:@ >
XDEL stream:@ 1-1
XREADGROUP GROUP workers first STREAMS stream:@ 0
JSON.SET document:@ $ [{{"id":1,"tags":["red","big"]}},{{"id":2.5,"tags":["red"]}},{{"id":null,"tags":["old"]}}]
JSON.DEL document:@ $[?(@.tags[*]=="old")]
BF.RESERVE filter:@ 0.01 2
BF.MADD filter:@ a b c d e
"""
# The commands that fill one collection beyond the size at which its form changes.
FILL = "for i = 1, ARGV[2] do redis.call(ARGV[1], KEYS[1], i % ARGV[3], i) end"
LIBRARY = "#!lua name=library_@\nredis.register_function('double_@', function(keys) return 2 * redis.call('get', keys[1]) end)"
# Format level 14 refuses fractions in `vectors`, and finds the values of a path without a dot.
INDEXES = {
    "hashes": "PREFIX 1 indexed: SCHEMA g TAG n NUMERIC t TEXT",
    "vectors": "ON JSON PREFIX 1 indexed: SCHEMA $.v AS v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
    "dotless": "ON JSON PREFIX 1 indexed: SCHEMA $g AS g TAG",
}
# A build needs several log entries for this many hashes.
INDEXED_HASHES = 300
FILL_INDEX = "for i = 0, ARGV[1] - 1 do redis.call('hset', 'indexed:' .. i, 'g', 'red', 'n', i % 7, 't', 'running') end"


def write_values(client: Client, stage: str) -> None:
    for line in VALUES.strip().splitlines():
        client.ask(line.replace(":@", f":{stage}"))
    client.call("FUNCTION", "LOAD", LIBRARY.replace("@", stage))
    client.call("EVAL", "return redis.call('incr', KEYS[1])", 1, f"counter:{stage}")
    client.pipeline([encode("MULTI"), encode("SET", f"{{{stage}}}:a", 1), encode("COPY", f"{{{stage}}}:a", f"{{{stage}}}:b"), encode("EXEC")])


def write_large_values(client: Client, stage: str) -> None:
    client.call("SET", f"large-text:{stage}", "0123456789" * 110_000)
    client.call("JSON.SET", f"large-document:{stage}", "$", json.dumps([{"name": "customer", "tags": ["new", "web"]}] * 2_000))
    client.call("RPUSH", f"large-list:{stage}", *["one", "two", "three"] * 5_000)
    client.call("EVAL", FILL, 1, f"large-hash:{stage}", "hset", 600, 1_000)
    client.call("EVAL", FILL, 1, f"large-sorted:{stage}", "zadd", 600, 7)


def change_of_indexed_keys(dice: random.Random) -> list[str]:
    key, other = f"indexed:{dice.randrange(INDEXED_HASHES)}", dice.randrange(INDEXED_HASHES)
    return dice.choice(
        [
            [f"HSET {key} g blue,red n {other % 9} t dogs"],
            ["MULTI", f"PEXPIREAT {key} {YEAR_2100_MS}", f"HSET {key} n 1", f"HSET indexed:{other} unindexed 1", "EXEC"],
            [f"HSET {key} n wrong", f"HPEXPIRE {key} {other % 50 + 1} FIELDS 1 n"],
            [f"PEXPIRE {key} 20"],
            [f"PEXPIREAT {key} {YEAR_2100_MS}"],
            [f"RENAME {key} indexed:{other}"],
            [f'JSON.SET indexed:whole:{other % 20} $ {{"g":"red","v":[{other % 100},1]}}'],
            [f'JSON.SET indexed:fraction:{other % 20} $ {{"g":"red","v":[{other % 100},0.5]}}'],
        ]
    )


def write_indexes(client: Client, stage: str) -> None:
    """Changes keys while an index is built again. The progress of a build depends on all charges."""
    if client.call("FT._LIST"):
        client.call("FT.DROPINDEX", "hashes")
    else:
        client.call("EVAL", FILL_INDEX, 0, INDEXED_HASHES)
        for name in ("vectors", "dotless"):
            client.ask(f"FT.CREATE {name} {INDEXES[name]}")
    client.call("HSET", f"indexed:many-tags:{stage}", "g", ",".join(f"Ä{at % 30}" for at in range(12_000)).encode())
    client.ask(f"FT.CREATE hashes {INDEXES['hashes']}")
    client.ask("FT.ALIASUPDATE alias hashes")
    dice = random.Random(stage)
    for _ in range(8):
        client.pipeline([encode(*line.split()) for _ in range(5) for line in change_of_indexed_keys(dice)])


def save_session(machines: Machines, stage: str) -> None:
    """Leaves a session open, and notes its commands with their replies. None of the replies is acknowledged."""
    commands = [f"INCR retried:{stage}", f"GET retried:{stage}", f"INCR retried:{stage}", f"RPOP list:{stage}", f"SPOP set:{stage}"]
    with machines.connect() as client:
        session = client.ask("SESSION OPEN TTL 86400000")
        client.ask(f"SESSION USE {session} 1 0 STORED")
        replies = client.pipeline([encode(*command.split()) for command in commands])
    with Path("sessions.txt").open("a") as file:
        print(json.dumps({"session": session, "commands": commands, "replies": replies}), file=file)


def write(machines: Machines, stage: str, *, has_large_values: bool) -> None:
    say(f"writing the stage {stage}")
    with machines.connect() as client:
        write_values(client, stage)
        if has_large_values:
            write_large_values(client, stage)
        for database in INDEXED_DATABASES:
            client.call("SELECT", database)
            write_indexes(client, stage)
        client.call("SELECT", 3)
        client.call("SET", f"article:{stage}", "in stock")
        client.ask(f"ACL SETUSER alice on >{PASSWORDS['alice']} ~a* ~text:{stage} &news +get")
        client.ask(f"DATABASE SETLIMITS {4 + len(stage)} MAXMEMORY {len(stage)}mb POLICY allkeys-lru")
    save_session(machines, stage)


def add_application(machines: Machines, *, has_level_14: bool) -> None:
    if has_level_14:
        Path("password").write_text(PASSWORDS["shop"])
        machines.tool("databases", "add", "shop", "--database", 3, "--memory-max", "2MiB", "--new-password-file", "password")
        Path("password").unlink()
        return
    with machines.connect() as client:
        client.ask(f"ACL SETUSER shop on >{PASSWORDS['shop']} ~* +@read +@write +@connection db=3")
        client.ask("DATABASE SETLIMITS 3 MAXMEMORY 2mb")


def write_settings(program: str, network: str, groups: int) -> None:
    """Each machine gets the settings of `init`, with its own addresses, and with paths that hold in any directory."""
    hosts = [f"{network}.{number}" for number in NUMBERS]
    run(program, "init", *hosts, "--groups", groups, "--out", "etc")
    shared = Path("etc/quorate.toml")
    shared.write_text(shared.read_text().replace(f"{Path.cwd()}/", ""))
    of_init = dict(line.split(" = ") for line in shared.read_text().splitlines() if line and not line.startswith("#"))
    for number, host in zip(NUMBERS, hosts, strict=True):
        own = {name: f"{host}:{port}" for name, port in PORTS.items()}
        own |= {"machine-name": host, "data": f"data-{number}", "disk-reserve": "0", "memory-max": "256MiB", "log-max": "16MiB"}
        # The clients of the tests have no TLS.
        lines = of_init | {name: f'"{value}"' for name, value in own.items()} | {"require-tls": "false"} | ({"sharded": "true"} if groups == 1 else {})
        Path(settings_file(number)).write_text("".join(f"{name} = {value}\n" for name, value in lines.items()))


def start_archiver(machines: Machines, *, encrypts: bool) -> Process:
    Path("archive").mkdir(exist_ok=True)
    command = [machines.program, "backup", "--continuous", "--to", "archive", "--spool", machines.scope.directory / "spool"]
    command += ["--encrypt", CIPHER] if encrypts else []
    archiver = Process(machines.scope, "archiver", ["env", f"QUORATE_CONFIG={settings_file(1)}", *command]).start()
    wait_until("a snapshot in the archive", lambda: any(Path("archive").rglob("*.snap*")))
    return archiver


def await_archive(machines: Machines, mark: str, *, encrypts: bool) -> None:
    """Writes a key in each group, and waits until the archive has these keys."""
    with machines.connect() as client:
        for database in range(12, 16):
            client.call("SELECT", database)
            client.call("SET", mark, database)
    history = ["history", "archive", "--key", mark, *(["--decrypt", CIPHER] if encrypts else [])]
    wait_until("a complete archive", lambda: run(machines.program, *history).count(f":{mark}") == 4, seconds=60, every=4)


def found(machines: Machines, groups: int) -> None:
    """A restore leaves the first cluster in `set-aside`."""
    machines.start()
    machines.tool("machines", "bootstrap")
    machines.settle(groups)
    first = machines.scope.directory / "first.snap"
    machines.tool("backup", "--out", first)
    with machines.connect() as client:
        client.ask("SET text:aside undone")
    machines.tool("machines", "restore", "--from", os.path.relpath(first), "--yes")
    machines.settle(groups)


def take_snapshot(server: Server) -> None:
    # After the read, the server has applied all writes.
    server.call("DBSIZE")
    applied = server.number("raft_applied")
    server.call("BGSAVE")
    wait_until("a snapshot", lambda: server.number("quorate_snapshot_index") >= applied)


def level(machines: Machines) -> int:
    with machines.connect(1, 1) as client:
        return int(client.info()["quorate_level"])


def make(scope: Scope, options: argparse.Namespace) -> None:
    encrypts, groups = bool(options.older), options.groups + 1
    write_settings(options.older or options.quorate, options.network, options.groups)
    machines = Machines(scope, options.older or options.quorate)
    if encrypts:
        Path("cipher.txt").write_text(CIPHER)
    found(machines, options.groups)
    archiver = start_archiver(machines, encrypts=encrypts)
    add_application(machines, has_level_14=level(machines) >= 14)
    write(machines, "first", has_large_values=True)
    choice = ["--database-0", "whole" if options.older else "spread"] if options.groups == 1 else []
    machines.tool("machines", "split", "--to", groups, "--yes", *choice)
    machines.settle(groups)
    for number, group in itertools.product(NUMBERS, range(1, groups + 1)):
        take_snapshot(machines.server(number, group))
    write(machines, "second", has_large_values=False)
    if options.older:
        await_archive(machines, "upgrade", encrypts=encrypts)
        archiver.stop()
        machines.stop()
        machines.program = options.quorate
        machines.start()
        machines.settle(groups)
        archiver = start_archiver(machines, encrypts=encrypts)
        machines.tool("upgrade", "finish")
    machines.await_indexes(are_revised=level(machines) >= 14)
    # Only one server of each group takes a snapshot for the backup, so the others keep their longer logs.
    machines.tool("backup", "--out", "backup.snap")
    write(machines, "last", has_large_values=True)
    machines.await_indexes(are_revised=level(machines) >= 14)
    # This machine must catch up when the fixture is opened.
    machines.running.pop(3).stop()
    await_archive(machines, "end", encrypts=encrypts)
    archiver.stop()
    machines.stop()


def main() -> None:
    arguments = parser(__doc__)
    arguments.add_argument("quorate", type=os.path.abspath, help="the released binary")
    arguments.add_argument("name", help="of the fixture; it begins with the commit of the binary")
    arguments.add_argument("--network", required=True, help="three numbers of a loopback address that no other fixture has")
    arguments.add_argument("--groups", type=int, default=1, help="before the split")
    arguments.add_argument("--older", type=os.path.abspath, help="begins with this binary, keeps database 0 whole, and encrypts the archive")
    options = arguments.parse_args()
    out = Path(__file__).resolve().with_name(f"{options.name}.tar.gz")
    with Scope() as scope:
        (scope.directory / "fixture").mkdir()
        with contextlib.chdir(scope.directory / "fixture"):
            make(scope, options)
            # The logs end with many MiB of zeros, which a test need not write when it unpacks them.
            run("cp", "--archive", "--sparse=always", ".", "../sparse")
            flags = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--exclude=owner.sock", "--exclude=lock", "-I", "gzip -9"]
            run("tar", *flags, "-cf", out, "-C", "../sparse", *sorted(os.listdir()))


if __name__ == "__main__":
    start(main)
