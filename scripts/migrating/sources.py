"""The sharded sources of a migration: their faults, and the check that they refuse writes afterwards."""

import functools
import random
from collections.abc import Callable
from dataclasses import dataclass

from harness.client import Refused, key_in
from harness.others import RedisCluster
from harness.processes import Scope
from harness.quorate import Quorate
from harness.servers import Server
from harness.steps import Failed, wait_until

MASTERS = 3
# A replica replaces a master that has been silent for this long.
NODE_TIMEOUT_MS = 1_500
# The number of slots that one resharding moves.
SLOTS_MOVED = 150
# A server that does not answer a write within this time lets writes wait.
PAUSED_S = 0.3


def refuses(server: Server, key: str, *, may_wait: bool = False) -> bool:
    """Whether a migration keeps the server from writing. Fails if the server accepts the write."""
    try:
        server.call("SET", key, "late", seconds=PAUSED_S if may_wait else 5.0)
    except Refused as error:
        return str(error).startswith(("READONLY", "NOREPLICAS"))
    except TimeoutError:
        return may_wait
    raise Failed(f"{server.name} of the source accepts writes after the cutover")


def shards_of(cluster: Quorate) -> list[tuple[int, str]]:
    """For each group, a port and a key with which a client writes to it."""
    return [(cluster.entrances()[0].port, cluster.key_of(group)) for group in range(1, cluster.groups + 1)]


def check_groups_closed(cluster: Quorate) -> None:
    """Fails unless all servers refuse writes, also after a change of each leader."""

    def is_closed(group: int) -> bool:
        return all(refuses(server, cluster.key_of(group)) for server in cluster.members(group) if server.is_present)

    for group in range(1, cluster.groups + 1):
        wait_until("all servers refuse writes", functools.partial(is_closed, group))
        cluster.leader(group).kill()
        wait_until("the other servers refuse writes", functools.partial(is_closed, group))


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


class RedisSource(RedisCluster):
    """Three masters with one replica each."""

    def __init__(self, scope: Scope, program: str) -> None:
        settings = ["notify-keyspace-events AE", f"cluster-node-timeout {NODE_TIMEOUT_MS}"]
        settings += ["cluster-replica-validity-factor 0", "cluster-allow-replica-migration no"]
        super().__init__(scope, *settings, program=program, masters=MASTERS, replicas=1)
        self.by_port: dict[int, Server] = {server.port: server for server in self.servers}

    def nodes(self, port: int = 0) -> list[Node]:
        """All nodes, as the node with this port sees them."""
        return [Node.parse(line) for line in self.by_port.get(port, self.servers[0]).call("CLUSTER", "NODES").splitlines()]

    def masters(self) -> list[Node]:
        """The masters that have slots, in the same order in each run."""
        return sorted((node for node in self.nodes() if node.slots), key=lambda node: self.by_port[node.port].name)

    def shards(self) -> list[tuple[int, str]]:
        """For each master, a port and a key with which a client writes to it."""
        return [(master.port, master.key()) for master in self.masters()]

    def settle(self) -> None:
        """Waits until all nodes agree, and each master has a replica with its data."""

        def is_settled() -> bool:
            views = [sorted((it.port, it.master, [*map(repr, it.slots)]) for it in self.nodes(port)) for port in self.by_port]
            links = [server.info("replication").get("master_link_status") for server in self.servers]
            has_failure = any("fail" in flag for port in self.by_port for it in self.nodes(port) for flag in it.flags)
            return links.count("up") == MASTERS and not has_failure and all(view == views[0] for view in views)

        wait_until("the nodes of the Redis Cluster agree", is_settled, every=0.1)
        super().settle()

    def lose_master(self, chance: random.Random, *, freezes: bool) -> None:
        """Takes a master away until its replica has replaced it. If the master came back earlier, it would be empty, and would empty its replica."""
        master = chance.choice(self.masters())
        replica = next(self.by_port[node.port] for node in self.nodes() if node.master == master.id)
        with self.by_port[master.port].absent(freezes=freezes):
            wait_until("a failover", lambda: replica.info("replication")["role"] == "master")
        self.by_port[master.port].await_reply("PING")

    def reshard(self, chance: random.Random, is_over: Callable[[], bool]) -> None:
        """Moves slots key by key. That fails if the cutover closes the masters meanwhile."""
        giver, taker = chance.sample(self.masters(), 2)
        words = ["--cluster-from", giver.id, "--cluster-to", taker.id, "--cluster-slots", str(SLOTS_MOVED)]
        if not self.manage("reshard", self.by_port[giver.port].address, *words, is_over=is_over) and not is_over():
            self.fix(is_over)

    def fix(self, is_over: Callable[[], bool]) -> None:
        """Finishes the move of a slot that was interrupted."""
        if any("[" in server.call("CLUSTER", "NODES") for server in self.servers):
            self.manage("fix", self.servers[0].address, is_over=is_over)

    def migrate_slots(self, chance: random.Random, is_over: Callable[[], bool]) -> bool:
        """Moves slots atomically. Returns whether they have arrived, which the cutover can prevent."""
        giver, taker = chance.sample(self.masters(), 2)
        slots = max(giver.slots, key=len)[:SLOTS_MOVED]
        is_valkey = "valkey_version" in self.by_port[giver.port].info("server")
        if is_valkey:
            self.by_port[giver.port].call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slots[0], slots[-1], "NODE", taker.id)
        else:
            self.by_port[taker.port].call("CLUSTER", "MIGRATION", "IMPORT", slots[0], slots[-1])

        def has_arrived() -> bool:
            return any(slots[0] in own for node in self.nodes(giver.port) if node.id == taker.id for own in node.slots)

        def has_failed() -> bool:
            return is_valkey and "failed" in self.by_port[giver.port].call("CLUSTER", "GETSLOTMIGRATIONS")[0]

        wait_until("the slots to arrive", lambda: has_arrived() or has_failed() or is_over())
        return has_arrived()

    def check_closed(self, *, may_wait: bool) -> None:
        """Fails unless all masters refuse writes, and so does each replica after its promotion."""

        def is_closed(port: int) -> bool:
            own = next(node for node in self.nodes(port) if "myself" in node.flags)
            return bool(own.slots) and refuses(self.by_port[port], own.key(), may_wait=may_wait)

        replicas = [port for port, server in self.by_port.items() if server.info("replication")["role"] == "slave"]
        wait_until("all masters refuse writes", lambda: all(is_closed(port) for port in self.by_port if port not in replicas))
        for port in replicas:
            self.by_port[port].call("CLUSTER", "FAILOVER", "TAKEOVER")
            wait_until("a promoted replica refuses writes", functools.partial(is_closed, port))
