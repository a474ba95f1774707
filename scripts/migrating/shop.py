"""The clients: a shop that writes during a migration and checks its data afterwards, and probes that time the cutover."""

import itertools
import threading
import time
from collections.abc import Callable
from typing import Any

import redis
from harness.processes import HOST
from harness.steps import require, wait_until
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisClusterException
from redis.retry import Retry

from migrating.migration import require_each_once

CLERKS = 3
SHELVES = 12
CARTS = 1_000
PRODUCTS = 300
TIMEOUT_S = 1.0
WAIT_MS = 500
# The pause between two writes of a clerk, and of a probe.
CLERK_PACE_S = 0.025
PROBE_PACE_S = 0.01
FAR_FUTURE_MS = 4_102_444_800_000
ENQUEUE = "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('INCR', KEYS[2])"

Client = redis.Redis | RedisCluster


class NotedConnection(redis.Connection):
    """Notes the connection that a thread has used last, because `WAIT` concerns only the writes of its connection."""

    last = threading.local()

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        """Sends a command."""
        self.last.connection = self
        super().send_packed_command(command, check_health)


def is_refusal(error: Exception) -> bool:
    """Whether a migration keeps the server from writing. The write has then had no effect."""
    return isinstance(error, redis.ReadOnlyError) or (isinstance(error, redis.RedisError) and "NOREPLICAS" in str(error))


def connect(port: int, timeout_s: float = 5.0) -> redis.Redis:
    """A client of one server, which connects again after an error, but sends no command twice."""
    return redis.Redis(HOST, port, socket_timeout=timeout_s, retry=Retry(NoBackoff(), 0), decode_responses=True, protocol=2)


def cluster_client(ports: list[int], timeout_s: float = TIMEOUT_S) -> RedisCluster:
    """A cluster client that follows redirections, but never repeats a write whose outcome is unknown."""
    # Only a client with a URL uses the class of connections.
    return RedisCluster(
        url=f"redis://{HOST}:{ports[0]}",
        startup_nodes=[ClusterNode(HOST, port) for port in ports[1:]],
        dynamic_startup_nodes=False,
        connection_class=NotedConnection,
        retry=Retry(NoBackoff(), 0),
        socket_timeout=timeout_s,
        decode_responses=True,
        protocol=2,
    )


def stock(client: Client) -> None:
    """Writes the data that exists before the migration."""
    pipeline: Any = client.pipeline(transaction=False)
    for number in range(CARTS):
        pipeline.sadd(f"cart:{number}", "tea", number)
    for number in range(PRODUCTS):
        pipeline.hset(f"product:{number}", mapping={"name": f"product {number}", "price": number})
        pipeline.set(f"session:{number}", number, pxat=FAR_FUTURE_MS + number)
    pipeline.execute()


class Clerk(threading.Thread):
    """Places orders. If one side refuses a write or does not answer, the clerk tries the other side."""

    def __init__(self, number: int, shop: "Shop") -> None:
        super().__init__(daemon=True)
        self.number, self.shop = number, shop
        self.clients: dict[bool, Client] = {}
        self.tries_new = False
        # The number of writes that the new cluster has accepted. After the first, the clerk stays there.
        self.new_writes = 0
        # The time between the last write to the source and the first write to the new cluster.
        self.pause_s = 0.0
        self.accepted_at = 0.0
        # The writes that are confirmed, and those whose outcome is unknown: each as a kind and a name.
        self.confirmed: list[tuple[str, str]] = []
        self.doubtful: list[tuple[str, str]] = []

    def run(self) -> None:
        """Writes until the shop closes."""
        for number in itertools.count(self.number, CLERKS):
            order, shelf, cart = f"order:{number}", f"{{shelf:{number // CLERKS % SHELVES}}}", f"cart:{number}"
            self.write(("order", order), "SET", order, f"paid {order}")
            self.write(("queued", order), "EVAL", ENQUEUE, 2, f"{shelf}:orders", f"{shelf}:count", order)
            self.write(("revenue", f"revenue:{number % SHELVES}"), "INCR", f"revenue:{number % SHELVES}")
            self.write(("deleted", cart), "DEL", cart)
            if self.shop.is_closed:
                return

    def write(self, name: tuple[str, str], *words: object) -> None:
        """Sends a write until it may have had an effect."""
        while not self.shop.is_closed:
            time.sleep(CLERK_PACE_S)
            is_sent = False
            try:
                if self.tries_new not in self.clients:
                    self.clients[self.tries_new] = self.shop.new() if self.tries_new else self.shop.old()
                is_sent = True
                self.clients[self.tries_new].execute_command(*words)
                self.note_accepted()
                (self.confirmed if self.is_replicated() else self.doubtful).append(name)
            except (redis.RedisError, RedisClusterException) as error:
                self.tries_new = self.new_writes > 0 or (self.shop.may_change and not self.tries_new)
                if not is_sent or is_refusal(error):
                    continue
                self.doubtful.append(name)
            return

    def note_accepted(self) -> None:
        """Measures the pause."""
        now = time.monotonic()
        if self.tries_new and self.new_writes == 0:
            self.pause_s = now - self.accepted_at
        self.new_writes += self.tries_new
        self.accepted_at = now

    def is_replicated(self) -> bool:
        """Whether the last write would survive the loss of its master."""
        if self.tries_new or not self.shop.needs_wait:
            return True
        connection = NotedConnection.last.connection
        connection.send_command("WAIT", 1, WAIT_MS)
        return bool(connection.read_response() >= 1)


class Shop:
    """Several clerks, which know the addresses of both sides."""

    def __init__(self, old: Callable[[], Client], new: Callable[[], Client], *, needs_wait: bool) -> None:
        self.old, self.new, self.needs_wait = old, new, needs_wait
        # Until an import has reserved the databases, the new cluster would accept writes too.
        self.may_change = False
        self.is_closed = False
        self.clerks = [Clerk(number, self) for number in range(CLERKS)]
        for clerk in self.clerks:
            clerk.start()

    def await_orders(self) -> None:
        """Waits until each clerk has placed some more orders."""
        before = [len(clerk.confirmed) for clerk in self.clerks]
        wait_until("orders", lambda: all(len(it.confirmed) >= count + 8 for it, count in zip(self.clerks, before, strict=True)))

    def close(self) -> None:
        """Stops all clerks."""
        self.is_closed = True
        for clerk in self.clerks:
            clerk.join()

    def audit(self, client: Client) -> int:
        """Fails unless each confirmed write has happened once, and each other write at most once. Returns the number of confirmed orders."""
        confirmed = [name for clerk in self.clerks for name in clerk.confirmed]
        doubtful = [name for clerk in self.clerks for name in clerk.doubtful]

        def read(command: str, keys: list[str], *more: int) -> dict[str, Any]:
            pipeline: Any = client.pipeline(transaction=False)
            for key in keys:
                pipeline.execute_command(command, key, *more)
            return dict(zip(keys, pipeline.execute(), strict=True))

        orders = read("GET", [name for kind, name in confirmed + doubtful if kind == "order"])
        found = [("order", order) for order, value in orders.items() if value == f"paid {order}"]
        shelves = [f"{{shelf:{number}}}" for number in range(SHELVES)]
        lists, counts = read("LRANGE", [f"{it}:orders" for it in shelves], 0, -1), read("GET", [f"{it}:count" for it in shelves])
        for (key, queued), count in zip(lists.items(), counts.values(), strict=True):
            found += [("queued", order) for order in queued]
            require(len(queued) == int(count or 0), f"{key} has {len(queued)} orders, and its counter says {count}")
        revenues = read("GET", [f"revenue:{number}" for number in range(SHELVES)])
        found += [("revenue", key) for key, value in revenues.items() for _ in range(int(value or 0))]
        carts = read("EXISTS", [f"cart:{number}" for number in range(CARTS)])
        found += [("deleted", cart) for cart, exists in carts.items() if not exists]
        found += [name for name in confirmed + doubtful if name[0] == "deleted" and name[1] not in carts]
        require_each_once(confirmed, doubtful, found)

        products = read("HGETALL", [f"product:{number}" for number in range(PRODUCTS)])
        deadlines = read("PEXPIRETIME", [f"session:{number}" for number in range(PRODUCTS)])
        for number, (product, deadline) in enumerate(zip(products.values(), deadlines.values(), strict=True)):
            # Moving a key between masters turns its deadline into a TTL, and back.
            is_intact = product == {"name": f"product {number}", "price": str(number)} and abs(deadline - FAR_FUTURE_MS) <= 5_000
            require(is_intact, f"product:{number} or session:{number} has changed")
        return sum(kind == "queued" for kind, _ in confirmed)


class Probes:
    """Write to each shard of both sides, and note when the source stops and the new cluster begins to accept writes."""

    def __init__(self, old: list[tuple[int, str]], new: list[tuple[int, str]]) -> None:
        self.last_old = time.monotonic()
        self.first_new = [0.0] * len(new)
        self.is_over = False
        # Refused writes would slow the new cluster down, so its probes wait until the source is about to close.
        self.is_closing = threading.Event()
        self.threads = [threading.Thread(target=self.probe_old, args=(old,), daemon=True)]
        self.threads += [threading.Thread(target=self.probe_new, args=(at, *it), daemon=True) for at, it in enumerate(new)]
        for thread in self.threads:
            thread.start()

    @staticmethod
    def accepts(client: redis.Redis, key: str) -> bool:
        """Tries one write."""
        try:
            return bool(client.set(key, "probe"))
        except redis.RedisError:
            return False

    def probe_old(self, shards: list[tuple[int, str]]) -> None:
        """Writes to the shards of the source in turn."""
        for client, key in itertools.cycle([(connect(port, TIMEOUT_S), key) for port, key in shards]):
            if self.is_over:
                return
            if self.accepts(client, key):
                self.last_old = time.monotonic()
            time.sleep(PROBE_PACE_S)

    def probe_new(self, at: int, port: int, key: str) -> None:
        """Writes to a group of the new cluster, until that succeeds."""
        with connect(port) as client:
            client.exists(key)
            self.is_closing.wait()
            while not self.is_over:
                if self.accepts(client, key):
                    self.first_new[at] = time.monotonic()
                    return
                time.sleep(PROBE_PACE_S)

    def gap_s(self) -> float:
        """The time from the last write of the source to the first write of the last group that has begun."""
        wait_until("writes to all groups", lambda: all(self.first_new))
        self.stop()
        require(self.last_old <= min(self.first_new), "the source has accepted a write after the new cluster has")
        return max(self.first_new) - self.last_old

    def stop(self) -> None:
        """Ends all probes."""
        self.is_over = True
        self.is_closing.set()
        for thread in self.threads:
            thread.join()
