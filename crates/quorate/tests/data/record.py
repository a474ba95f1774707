"""Asks a released binary about a fixture that it has written, and stores its answers beside the fixture, in NAME.txt.

`tests/server/cluster/fixtures.rs` asks today's binary the same questions, and explains the format. Run this in the
root of the repository. Most fixtures need no option:

    export PYTHONPATH=scripts
    python3 crates/quorate/tests/data/record.py quorate-0.5.0 491173f4
    python3 crates/quorate/tests/data/record.py quorate-0.4.0 01815a7e-machines --next quorate-0.5.0
    python3 crates/quorate/tests/data/record.py quorate-0.1.0 186eaae --without-directory "…"
"""

import argparse
import contextlib
import hashlib
import json
import os
import re
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from harness.client import Client, Refused, encode
from harness.processes import HOST, Scope
from harness.script import ROOT, parser, start
from harness.servers import Server
from harness.steps import require, run, say
from supervised import (
    INDEXED_DATABASES,
    NUMBERS,
    PASSWORDS,
    Machines,
    settings,
    settings_file,
)

DATA = Path(__file__).resolve().parent
# A longer answer is replaced by its length and its hash.
ANSWER_BYTES_MAX = 600
# The clock is this much earlier than the oldest file of the fixture, so that no TTL ends and no restore extends one.
EARLIER_SECONDS = 600
# The questions about a key of each type. `@` stands for the key.
OF_TYPES = {
    "string": ["GET @"],
    "hash": ["HGETALL @ | pairs", "HPEXPIRETIME @ FIELDS 2 a b"],
    "set": ["SMEMBERS @ | sorted"],
    "zset": ["ZRANGE @ 0 -1 WITHSCORES"],
    "list": ["LRANGE @ 0 -1"],
    "stream": ["XRANGE @ - +", "XINFO STREAM @ | only last-generated-id entries-added", "XINFO GROUPS @", "XPENDING @ workers"],
    "ReJSON-RL": ["JSON.GET @"],
    "MBbloom--": ["BF.MEXISTS @ a b c d e f", "BF.INFO @"],
}
# Commit 8ad3ecf cannot list its keys.
WITHOUT_KEYS = ["DBSIZE", "GET greeting", "GET empty", "GET list", "GET clerk"]
OF_USERS = ["GET any", "GET text:last", "GET lock", "SELECT 3", "GET article:first", "FLUSHALL"]
OF_INDEXES = [
    "FT.SEARCH vectors * NOCONTENT LIMIT 0 1000",
    "FT.SEARCH dotless @g:{red} NOCONTENT LIMIT 0 1000",
    "FT.SEARCH dotless * NOCONTENT LIMIT 0 1000",
    "FT.SEARCH hashes * NOCONTENT LIMIT 0 1000",
    "FT.SEARCH hashes * LIMIT 0 1000",
    "FT.SEARCH hashes dog WITHSCORES NOCONTENT",
    "FT.SEARCH alias @g:{blue} SORTBY n RETURN 1 n",
    "FT.INFO hashes | only num_docs hash_indexing_failures",
    "FT.AGGREGATE hashes * GROUPBY 1 @n REDUCE COUNT 0 AS count SORTBY 2 @n ASC",
    "FT._LIST | sorted",
]


def compact(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def fields(reply: Any) -> dict[str, Any]:
    """The fields of a map, or of `INFO`. The part `b=1` of the field `a` is called `a.b`."""
    if isinstance(reply, list):
        return dict(zip(reply[::2], reply[1::2], strict=True))
    whole = dict(line.split(":", 1) for line in reply.splitlines() if ":" in line)
    return whole | {f"{name}.{part}": value for name, text in whole.items() for part, value in re.findall(r"([^,=]+)=([^,]*)", text)}


def answer(client: Client, question: str) -> Any:
    command, _, how = question.partition(" | ")
    [reply] = client.pipeline([encode(*command.split(" "))])
    if isinstance(reply, Refused):
        return {"error": str(reply).split()[0]}
    match how.split():
        case ["sorted"]:
            return sorted(reply, key=compact)
        case ["pairs"]:
            return sorted(map(list, fields(reply).items()), key=compact)
        case ["only", *names]:
            return [fields(reply).get(name) for name in names]
    return reply


def shown(value: object) -> str:
    text = compact(value).encode()
    if len(text) > ANSWER_BYTES_MAX:
        return compact({"bytes": len(text), "sha256": hashlib.sha256(text).hexdigest()})
    return json.dumps(value)


class Report:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.lines: list[str] = []
        self.level = "unknown"
        # A restore converts the backup of commit 8ad3ecf, whose digests had another formula.
        self.has_digests = options.name != "8ad3ecf"

    def add(self, *lines: str) -> None:
        self.lines += lines

    def ask(self, client: Client, question: str) -> Any:
        """A question that the binary does not understand is left out, and its answer is None."""
        reply = answer(client, question)
        if reply == {"error": "ERR"}:
            say(f"left out: {question}")
            return None
        self.add(f"> {question}", shown(reply))
        return reply

    def ask_about_group(self, client: Client) -> None:
        """The first answer about the format level counts, because it comes from the data directory."""
        if self.level == "unknown":
            self.level = client.info().get("quorate_level", self.level)
        # The data digest covers the indexes, which a running cluster revises for the next format level.
        if self.has_digests and not self.options.next:
            self.ask(client, "INFO | only quorate_data_digest")
        known = answer(client, "INFO databases")
        for name, value in fields(known if isinstance(known, str) else "").items():
            if name.endswith(".maxmemory") and value != "0":
                self.ask(client, f"INFO databases | only {name} {name}_policy")

    def ask_about_keys(self, client: Client) -> None:
        keys = self.ask(client, "KEYS * | sorted")
        if keys is None:
            for question in WITHOUT_KEYS:
                self.ask(client, question)
        # The questions to the indexes cover the indexed keys.
        for key in (key for key in keys or [] if not key.startswith("indexed:")):
            kind = self.ask(client, f"TYPE {key}")
            questions = ["PEXPIRETIME @", *OF_TYPES[kind], *(["PFCOUNT @"] if key.startswith("visitors") else [])]
            for question in questions:
                self.ask(client, question.replace("@", key))

    def ask_about_data(self, client: Client) -> None:
        for database in range(16):
            if answer(client, f"SELECT {database}") != "OK" or (database and answer(client, "DBSIZE") in (0, {"error": "WRONGGROUP"})):
                continue
            self.ask(client, f"SELECT {database}")
            self.ask_about_keys(client)
        self.ask(client, "SELECT 0")
        self.ask(client, "FUNCTION LIST WITHCODE | sorted")
        for function, key in [("double", "counter"), *((f"double_{stage}", f"number:{stage}") for stage in ("first", "second", "last"))]:
            if answer(client, f"EXISTS {key}") == 1:
                self.ask(client, f"FCALL {function} 1 {key}")

    def ask_about_users(self, connect: Callable[[], Client], group: int = 0) -> None:
        with connect() as client:
            self.add(f"connect 1 {group}")
            users = self.ask(client, "ACL USERS | sorted") or []
            self.ask(client, "ACL LIST | sorted")
        for user in (user for user in PASSWORDS if user in users):
            self.add(f"connect 1 {group}")
            with connect() as client:
                self.ask(client, f"AUTH {user} wrong")
                require(self.ask(client, f"AUTH {user} {PASSWORDS[user]}") == "OK", f"{user} cannot log in")
                for question in OF_USERS:
                    self.ask(client, question)

    def ask_about_indexes(self, client: Client) -> None:
        for database in INDEXED_DATABASES:
            for question in [f"SELECT {database}", *OF_INDEXES]:
                self.ask(client, question)

    def retry_sessions(self, machines: Machines) -> None:
        for saved in map(json.loads, Path("sessions.txt").read_text().splitlines()):
            self.add("connect 2 0")
            with machines.connect(2) as client:
                self.ask(client, f"SESSION USE {saved['session']} 1 {len(saved['commands'])} STORED")
                replies = [self.ask(client, command) for command in saved["commands"]]
            require(replies == saved["replies"], f"the session has stored {saved['replies']}, and answers {replies}")

    def ask_after_upgrade(self, machines: Machines, groups: int) -> None:
        """The next format level changes what indexes find, so the next release gives the answers that hold from then on."""
        older, newer = Report(self.options), Report(self.options)
        with machines.connect() as client:
            older.ask_about_indexes(client)
        machines.stop()
        machines.program = self.options.next
        machines.start()
        machines.settle(groups)
        machines.tool("upgrade", "finish")
        machines.await_indexes(are_revised=True)
        with machines.connect() as client:
            newer.ask_about_indexes(client)
        self.add("finished", f"# From here on, {version(self.options.next)} has answered after `upgrade finish`.", "connect 1 0")
        for question, reply in zip(newer.lines[::2], newer.lines[1::2], strict=True):
            before = older.lines[:2] if older.lines[:1] == [question] else []
            del older.lines[: len(before)]
            if before != [question, reply]:
                self.add(f"# Before the upgrade: {before[1] if before else 'an error'}")
            self.add(question, reply)


def version(program: str) -> str:
    return run(program, "--version").strip()


@contextlib.contextmanager
def unpacked(name: str) -> Iterator[Scope]:
    """Runs the body in a fresh copy of the fixture, with the clock of its time."""
    with Scope() as scope:
        directory = scope.directory / "fixture"
        directory.mkdir()
        if (DATA / f"{name}.snap").exists():
            shutil.copy(DATA / f"{name}.snap", directory / "backup.snap")
        else:
            run("tar", "-xzf", DATA / f"{name}.tar.gz", "-C", directory)
        with contextlib.chdir(directory):
            clock = scope.directory / "clock"
            clock.write_text(str(clock_seconds() - int(time.time())))
            run("cc", "-shared", "-fPIC", "-o", f"{clock}.so", ROOT / "crates/harness/src/preload/skewed_clock.c")
            os.environ.update(LD_PRELOAD=f"{clock}.so", QUORATE_TEST_CLOCK=str(clock))
            scope.callback(os.environ.pop, "LD_PRELOAD")
            yield scope


def clock_seconds() -> int:
    return int(min(file.stat().st_mtime for file in Path().rglob("*"))) - EARLIER_SECONDS


def decryption() -> list[str]:
    return ["--decrypt", Path("cipher.txt").read_text()] if Path("cipher.txt").exists() else []


def backup_of(program: str, kind: str) -> str:
    if kind == "archive":
        run(program, "restore", "--from", "archive", "--out", "archive.snap", *decryption())
    return f"{kind}.snap"


def record_digests(report: Report, kinds: list[str]) -> None:
    """The digests that the tools compute without a server."""
    if not report.has_digests:
        report.add("# The digests are left out: this binary has another formula for them.")
        return
    directories = sorted(file.parent for file in Path().glob("data*/**/identity") if "set-aside" not in file.parts)
    commands = [f"recover --show --data {directory}" for directory in directories if "directory" in kinds]
    for command in commands + ["verify backup.snap"] * ("backup" in kinds):
        digests = re.findall(r"digest ([0-9a-f]{16})\b", run(report.options.quorate, *command.split()))
        require(digests, f"`{command}` has printed no digest")
        report.add(f"$ {command}", shown(digests))


def record_server(report: Report, scope: Scope, kind: str, group: int, groups: int) -> None:
    program, port = report.options.quorate, scope.port(groups + 1)
    data = "data" if kind == "directory" else "restored"
    if kind != "directory":
        run(program, "restore", "--from", backup_of(program, kind), "--id", 1, "--data", data)
    command = [program, "serve", "--id", 1, "--data", data, "--listen", f"{HOST}:{port}", "--peers", f"1={HOST}:{port + 1}"]
    command += ["--groups", groups, "--group", group] if groups else []
    report.add("", f"[{kind}]", f"connect 1 {group}")
    server = Server(scope, "server", command, port + 10 * group).start().await_reply()
    with server.connect() as client:
        report.ask_about_group(client)
        report.ask_about_data(client)
    report.ask_about_users(server.connect, group)


def record_machines(report: Report, scope: Scope, kind: str) -> None:
    program = report.options.quorate
    machines = Machines(scope, program, "restored" if kind in ("backup", "archive") else "data")
    groups = int(settings(1)["groups"]) + (kind != "set-aside")
    machines.start()
    if kind == "set-aside":
        machines.settle(groups + 1)
        machines.tool("machines", "restore", "--undo", "--yes")
    elif kind != "directory":
        machines.tool("machines", "restore", "--from", backup_of(report.options.next or program, kind), "--yes")
    report.add("", f"[{kind}]")
    if kind == "archive" and report.options.next:
        report.add("# Version 0.4.0 cannot restore fields with TTLs from an archive if the default user is off.")
        report.add(f"# So {version(report.options.next)} has made a backup of the archive, which version 0.4.0 has restored.")
    for number in NUMBERS:
        for group in range(1, groups + 1):
            report.add(f"connect {number} {group}")
            with machines.connect(number, group) as client:
                report.ask_about_group(client)
    if kind == "directory":
        report.retry_sessions(machines)
    report.add("connect 1 0")
    with machines.connect() as client:
        report.ask_about_data(client)
        if kind != "set-aside" and not report.options.next:
            report.ask_about_indexes(client)
    report.ask_about_users(machines.connect)
    if kind != "set-aside" and report.options.next:
        report.ask_after_upgrade(machines, groups)


def main() -> None:
    arguments = parser(__doc__)
    arguments.add_argument("quorate", type=os.path.abspath, help="the binary that has written the fixture")
    arguments.add_argument("name", help="of the fixture")
    arguments.add_argument("--next", type=os.path.abspath, help="the binary of version 0.5.0, for a fixture with indexes of format level 13")
    arguments.add_argument("--without-directory", metavar="REASON", help="why the binary cannot open its own data directory")
    options = arguments.parse_args()
    report = Report(options)
    with unpacked(options.name):
        has_machines = Path(settings_file(1)).exists()
        groups = len(list(Path("data").glob("group-*")))
        patterns = {"directory": "data*", "backup": "**/backup.snap", "archive": "archive", "set-aside": "data-1/set-aside"}
        kinds = [kind for kind, pattern in patterns.items() if any(Path().glob(pattern))]
        if options.without_directory:
            kinds.remove("directory")
            report.add(f"# The data directory is left out: {options.without_directory}")
        report.add(f"clock {clock_seconds()}", *[f"groups {groups}"] * bool(groups), *[f"decrypt {it}" for it in decryption()[1:]])
        record_digests(report, kinds)
    for kind in kinds:
        for group in range(1, groups + 1) if groups else [0]:
            with unpacked(options.name) as scope:
                if has_machines:
                    record_machines(report, scope, kind)
                else:
                    record_server(report, scope, kind, group, groups)
    head = [
        "# The answers of the binary that has written this fixture, as `record.py` has stored them. Do not edit them.",
        f"written by {version(options.quorate)} at format level {report.level}",
    ]
    (DATA / f"{options.name}.txt").write_text("\n".join(head + report.lines) + "\n")


if __name__ == "__main__":
    start(main)
