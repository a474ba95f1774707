"""A Redis Cluster and a Quorate cluster on loopback, and the faults that can happen to them."""

import binascii
import contextlib
import ctypes
import itertools
import os
import random
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import redis
from comparison.clusters import Failed
from comparison.machines import MACHINES, STEP, free_range
from redis.backoff import NoBackoff
from redis.retry import Retry

HOST = "127.0.0.1"
SLOTS = 16_384
MASTERS = 3
# A replica replaces a master that has been silent for this long.
NODE_TIMEOUT_MS = 1_500
WAIT_MAX_S = 120.0
# The number of slots that one resharding moves.
SLOTS_MOVED = 150
# A server that does not answer a write within this time lets writes wait.
PAUSED_S = 0.3
PR_SET_PDEATHSIG = 1


def wait_until(what: str, is_done: Callable[[], object], every_s: float = 0.03) -> None:
    """Waits for a condition. An error of a server counts as "not yet"."""
    end, error = time.monotonic() + WAIT_MAX_S, ""
    while time.monotonic() < end:
        try:
            if is_done():
                return
        except redis.RedisError as caught:
            error = f" ({caught})"
        time.sleep(every_s)
    raise Failed(f"waited {WAIT_MAX_S:.0f} s for {what}{error}")


def connect(port: int, timeout_s: float = 5.0) -> redis.Redis:
    """A client of one server, which sends no command twice."""
    retry = Retry(NoBackoff(), 0)
    return redis.Redis(HOST, port, socket_timeout=timeout_s, retry=retry, decode_responses=True, protocol=2)


def call(port: int, *words: object, timeout_s: float = 5.0) -> Any:
    """Sends one command on a new connection, and returns the reply as the server has sent it."""
    with connect(port, timeout_s) as client:
        client.response_callbacks.clear()
        return client.execute_command(*words)


def info(port: int, section: str, timeout_s: float = 5.0) -> dict[str, str]:
    """The fields of a section of `INFO`."""
    lines = call(port, "INFO", section, timeout_s=timeout_s).splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def key_in(slots: Callable[[int], bool]) -> str:
    """A key that the shop does not use, in one of these slots."""
    keys = (f"probe:{number}" for number in itertools.count())
    return next(key for key in keys if slots(binascii.crc_hqx(key.encode(), 0) % SLOTS))


def is_refusal(error: redis.RedisError) -> bool:
    """Whether a migration keeps the server from writing. The write has then had no effect."""
    return isinstance(error, redis.ReadOnlyError) or "NOREPLICAS" in str(error)


def refuses(port: int, key: str, *, may_wait: bool = False) -> bool:
    """Whether the server refuses a write. Fails if it accepts the write."""
    try:
        call(port, "SET", key, "late", timeout_s=PAUSED_S if may_wait else 5.0)
    except redis.RedisError as error:
        if is_refusal(error) or (may_wait and isinstance(error, redis.TimeoutError)):
            return True
        raise
    raise Failed(f"the server on port {port} of the source accepts writes after the cutover")


class Process:
    """A program that ends with this script, and writes its output to a file."""

    def __init__(self, command: list[str], log: str) -> None:
        self.command, self.log = command, log
        self.start()

    def start(self) -> None:
        """Starts the program."""
        prctl = ctypes.CDLL(None).prctl
        with open(self.log, "ab") as log:
            self.child = subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, signal.SIGKILL),  # noqa: PLW1509
            )

    def kill(self) -> None:
        """Ends the program without warning, even if it is frozen."""
        self.child.kill()
        self.child.wait()

    def freeze(self) -> None:
        """Stops the program, but keeps its connections open."""
        self.child.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Lets a frozen program continue."""
        self.child.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def absent(self, *, freezes: bool) -> Iterator[None]:
        """Freezes or kills the program, and lets it run again afterwards."""
        leave, come_back = (self.freeze, self.thaw) if freezes else (self.kill, self.start)
        leave()
        yield
        come_back()

    def last_line(self) -> str:
        """The end of the output."""
        with open(self.log, errors="replace") as log:
            return (log.read().splitlines() or [""])[-1]


class Quorate:
    """Three machines with a server of each group. With several groups, each machine also has a proxy."""

    def __init__(self, folder: str, program: str, groups: int) -> None:
        os.makedirs(folder)
        self.groups = groups
        first = free_range(STEP * (groups + 1))
        self.ports = [first + machine for machine in range(MACHINES)]
        self.cluster_ports = [port + 2 * MACHINES for port in self.ports]
        servers = ",".join(f"{HOST}:{port}" for port in self.ports)
        peers = ",".join(f"{at + 1}={HOST}:{port + MACHINES}" for at, port in enumerate(self.ports))
        self.arguments = ["--servers", servers, *(["--groups", str(groups)] if groups > 1 else [])]
        self.url = f"redis://{HOST}:{self.ports[0]}"
        # The phase is read many times a second, so that connection stays open, and its replies are not parsed.
        self.watcher = connect(self.ports_of(1)[0])
        self.watcher.response_callbacks.clear()
        # The processes by the port for their clients.
        self.processes: dict[int, Process] = {}
        for at, port in enumerate(self.ports):
            listen = ["--listen", f"{HOST}:{port}"]
            for_clients = ["--cluster-listen", f"{HOST}:{self.cluster_ports[at]}"]
            serve = [program, "serve", "--id", str(at + 1), "--data", f"{folder}/{at + 1}", "--peers", peers, *listen]
            commands = {port: [*serve, *for_clients]}
            if groups > 1:
                commands = {port: [program, "proxy", *self.arguments, *listen, *for_clients]}
                for group in range(1, groups + 1):
                    commands[port + STEP * group] = [*serve, "--groups", str(groups), "--group", str(group)]
            self.processes |= {own: Process(command, f"{folder}/{own}.log") for own, command in commands.items()}

    def ports_of(self, group: int) -> list[int]:
        """The ports of the servers of a group."""
        return [port + (STEP * group if self.groups > 1 else 0) for port in self.ports]

    def key_of(self, group: int) -> str:
        """A key of this group."""
        return key_in(lambda slot: slot * self.groups // SLOTS + 1 == group)

    def shards(self) -> list[tuple[int, str]]:
        """For each group, a port and a key with which a client writes to it."""
        return [(self.ports[0], self.key_of(group)) for group in range(1, self.groups + 1)]

    def leader(self, group: int, without: int = 0) -> int:
        """The port of the leader, or 0 if there is none."""
        ports = (port for port in self.ports_of(group) if port != without)
        return next((port for port in ports if info(port, "all")["raft_role"] == "leader"), 0)

    def settle(self) -> None:
        """Waits until all servers and proxies answer reads."""
        for port in self.processes:
            wait_until(f"Quorate on port {port}", lambda port=port: call(port, "DBSIZE") >= 0)  # type: ignore[misc]

    def phase(self) -> str:
        """The phase of the migration into this cluster, or an empty text."""
        return str(self.watcher.execute_command("INFO")).partition("quorate_moves:")[2].partition("\r")[0].rpartition("=")[2]

    def lose_leader(self, chance: random.Random, *, freezes: bool) -> None:
        """Takes the leader of a group away until the group has another leader."""
        # The first group decides the phase of the migration, so it is hit most often.
        group, port = chance.choice([1, chance.randint(1, self.groups)]), 0
        while not (port := self.leader(group)):
            wait_until("a leader", lambda: self.leader(group))
        with self.processes[port].absent(freezes=freezes):
            wait_until("another leader", lambda: self.leader(group, without=port))
        self.settle()

    def check_closed(self) -> None:
        """Fails unless all servers refuse writes, also after a change of each leader."""
        for group in range(1, self.groups + 1):
            self.check_group_closed(group)

    def check_group_closed(self, group: int) -> None:
        """Kills the leader of a group, and checks its servers before and afterwards."""
        key, ports = self.key_of(group), self.ports_of(group)
        wait_until("refusals", lambda: all(refuses(port, key) for port in ports))
        leader = self.leader(group) or ports[0]
        self.processes[leader].kill()
        wait_until("refusals", lambda: all(refuses(port, key) for port in ports if port != leader))

    def stop(self) -> None:
        """Kills all processes."""
        for process in self.processes.values():
            process.kill()


@dataclass
class Node:
    """A line of `CLUSTER NODES`."""

    id: str
    port: int
    flags: list[str]
    master: str
    slots: list[range]

    @staticmethod
    def parse(line: str) -> "Node":
        """Leaves out the marks of moving slots."""
        words = line.split()
        ends = [word.split("-") for word in words[8:] if not word.startswith("[")]
        slots = [range(int(pair[0]), int(pair[-1]) + 1) for pair in ends]
        return Node(words[0], int(words[1].split("@")[0].split(":")[-1]), words[2].split(","), words[3], slots)

    def key(self) -> str:
        """A key of this master."""
        return key_in(lambda slot: any(slot in slots for slots in self.slots))


class RedisCluster:
    """Three masters with one replica each, without persistence."""

    def __init__(self, folder: str, binaries: str) -> None:
        self.cli = os.path.join(binaries, "redis-cli")
        self.folder = folder
        first = free_range(4 * MASTERS)
        self.ports = list(range(first, first + 2 * MASTERS))
        self.url = f"redis://{HOST}:{first}"
        self.processes: dict[int, Process] = {}
        for port in self.ports:
            os.makedirs(data := f"{folder}/{port}")
            with open(f"{data}/redis.conf", "w", encoding="utf-8") as file:
                file.write(
                    f'bind {HOST}\nport {port}\ndir {data}\nsave ""\nnotify-keyspace-events AE\n'
                    f"repl-diskless-sync-delay 0\ncluster-enabled yes\ncluster-port {port + 2 * MASTERS}\n"
                    f"cluster-node-timeout {NODE_TIMEOUT_MS}\ncluster-replica-validity-factor 0\n"
                    "cluster-allow-replica-migration no\n"
                )
            self.processes[port] = Process([os.path.join(binaries, "redis-server"), f"{data}/redis.conf"], f"{data}/log")

    def create(self) -> None:
        """Joins the servers into a cluster."""
        wait_until("the servers of the source", lambda: all(call(port, "PING") for port in self.ports))
        if not self.manage(["create", *(f"{HOST}:{port}" for port in self.ports), "--cluster-replicas", "1"]):
            raise Failed(f"the Redis Cluster cannot be created: see {self.folder}/cli.log")
        self.settle()

    def manage(self, words: list[str], is_over: Callable[[], bool] = lambda: False) -> bool:
        """Runs `redis-cli --cluster` until it ends, or until `is_over`. Returns whether it has succeeded."""
        cli = Process([self.cli, "--cluster", *words, "--cluster-yes"], f"{self.folder}/cli.log")
        try:
            wait_until(f"redis-cli --cluster {words[0]}", lambda: cli.child.poll() is not None or is_over())
        finally:
            cli.kill()
        return cli.child.returncode == 0

    def nodes(self, port: int = 0) -> list[Node]:
        """All nodes, as the node with this port sees them."""
        return [Node.parse(line) for line in call(port or self.ports[0], "CLUSTER", "NODES").splitlines()]

    def masters(self, port: int = 0) -> list[Node]:
        """The masters that have slots."""
        return sorted((node for node in self.nodes(port) if node.slots), key=lambda node: node.port)

    def shards(self) -> list[tuple[int, str]]:
        """For each master, a port and a key with which a client writes to it."""
        return [(master.port, master.key()) for master in self.masters()]

    def settle(self) -> None:
        """Waits until all nodes agree, and each master has a replica with its data."""

        def is_settled() -> bool:
            views = [sorted((it.port, it.master, [*map(repr, it.slots)]) for it in self.nodes(port)) for port in self.ports]
            states = [call(port, "CLUSTER", "INFO") for port in self.ports]
            links = [info(port, "replication").get("master_link_status") for port in self.ports]
            is_up = all("cluster_state:ok" in state for state in states) and links.count("up") == MASTERS
            has_failure = any("fail" in flag for port in self.ports for it in self.nodes(port) for flag in it.flags)
            return is_up and not has_failure and all(view == views[0] for view in views)

        wait_until("the Redis Cluster to settle", is_settled, every_s=0.1)

    def lose_master(self, chance: random.Random, *, freezes: bool) -> None:
        """Takes a master away until its replica has replaced it. If the master came back earlier, it would be empty, and would empty its replica."""
        master = chance.choice(self.masters())
        replica = next(node for node in self.nodes() if node.master == master.id)
        with self.processes[master.port].absent(freezes=freezes):
            wait_until("a failover", lambda: info(replica.port, "replication")["role"] == "master")
        wait_until("the return of the master", lambda: call(master.port, "PING"))

    def reshard(self, chance: random.Random, is_over: Callable[[], bool]) -> None:
        """Moves slots key by key. That fails if the cutover closes the masters meanwhile."""
        giver, taker = chance.sample(self.masters(), 2)
        words = ["--cluster-from", giver.id, "--cluster-to", taker.id, "--cluster-slots", str(SLOTS_MOVED)]
        if not self.manage(["reshard", f"{HOST}:{giver.port}", *words], is_over) and not is_over():
            self.fix(is_over)

    def fix(self, is_over: Callable[[], bool]) -> None:
        """Finishes the move of a slot that was interrupted."""
        if any("[" in call(port, "CLUSTER", "NODES") for port in self.ports):
            self.manage(["fix", f"{HOST}:{self.ports[0]}"], is_over)

    def migrate_slots(self, chance: random.Random, is_over: Callable[[], bool]) -> bool:
        """Moves slots atomically. Returns whether they have arrived, which the cutover can prevent."""
        giver, taker = chance.sample(self.masters(), 2)
        slots = max(giver.slots, key=len)[:SLOTS_MOVED]
        if "valkey_version" in info(giver.port, "server"):
            call(giver.port, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slots[0], slots[-1], "NODE", taker.id)
        else:
            call(taker.port, "CLUSTER", "MIGRATION", "IMPORT", slots[0], slots[-1])

        def has_arrived() -> bool:
            return any(slots[0] in own for node in self.nodes(giver.port) if node.id == taker.id for own in node.slots)

        def has_failed() -> bool:
            is_valkey = "valkey_version" in info(giver.port, "server")
            return is_valkey and "failed" in call(giver.port, "CLUSTER", "GETSLOTMIGRATIONS")[0]

        wait_until("the slots to arrive", lambda: has_arrived() or has_failed() or is_over())
        return has_arrived()

    def check_closed(self, *, may_wait: bool) -> None:
        """Fails unless all masters refuse writes, and so does each replica after its promotion."""

        def is_closed(port: int) -> bool:
            own = next(node for node in self.nodes(port) if "myself" in node.flags)
            return bool(own.slots) and refuses(port, own.key(), may_wait=may_wait)

        replicas = [port for port in self.ports if info(port, "replication")["role"] == "slave"]
        wait_until("refusals", lambda: all(is_closed(port) for port in self.ports if port not in replicas))
        for port in replicas:
            call(port, "CLUSTER", "FAILOVER", "TAKEOVER")
            wait_until("a promoted replica's refusal", lambda port=port: is_closed(port))  # type: ignore[misc]

    def stop(self) -> None:
        """Kills all processes."""
        for process in self.processes.values():
            process.kill()
