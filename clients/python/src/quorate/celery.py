"""Celery with Quorate as its broker and as the store of its results.

    servers = "redis://10.0.0.1,10.0.0.2,10.0.0.3/0"
    app = Celery("shop", broker=servers, backend=f"quorate.celery:Backend+{servers}")
    app.conf.broker_transport = "quorate.celery:Transport"

A queue is a stream, and the workers are a consumer group. So a single command takes a job and
records its worker, and no job is lost in between. A worker renews the claims on its jobs. A worker
that stops renewing counts as dead, and other workers get its jobs. Jobs in the lists of Celery's
Redis transport are moved into the streams.
"""

from __future__ import annotations

import json
import logging
import re
import socket
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import redis
from celery.backends.base import KeyValueStoreBackend
from celery.exceptions import TimeoutError
from kombu.transport import virtual
from redis.exceptions import NoPermissionError, RedisError, ResponseError

from . import Redis

__all__ = ["Backend", "Transport"]

logger = logging.getLogger(__name__)

GROUP = "workers"
# Other workers get the jobs of a worker that has not renewed its claims for this many seconds.
# Temporary queues expire after the same time.
VISIBILITY_TIMEOUT = 60.0
# How often per visibility timeout a worker renews its claims, and checks for overdue claims.
RENEWALS = 3
LOOKS = 2
# The maximum number of overdue jobs of one queue that a check finds.
LOOK_MAX = 100
# A blocking read waits at most this many seconds.
WAIT_MAX = 5.0
# A worker that has enough jobs checks after this many seconds whether it can take more.
PAUSE = 0.02
# The polling interval for results, in seconds, if the change feed is not available.
POLL = 0.5
# Separates the routing key, the pattern and the queue name in a binding.
SEPARATOR = "\x06\x16"

# Moves a job to the end of its queue, unless the job is no longer pending.
RELEASE = """
if redis.call('xack', KEYS[1], ARGV[1], ARGV[2]) == 0 then return 0 end
redis.call('xdel', KEYS[1], ARGV[2])
redis.call('xadd', KEYS[1], '*', 'message', ARGV[3])
return 1
"""

# Moves the oldest jobs from the lists of Celery's Redis transport into the stream, and returns how
# many it has moved. Keys that are not lists are skipped.
MOVE = """
local moved = 0
for place = 2, #KEYS do
  while moved < 1000 and redis.call('type', KEYS[place]).ok == 'list' do
    redis.call('xadd', KEYS[1], '*', 'message', redis.call('rpop', KEYS[place]))
    moved = moved + 1
  end
end
return moved
"""
# Celery's Redis transport has a list for each of these priorities. The first list has the name of
# the queue.
PRIORITIES = ("", f"{SEPARATOR}3", f"{SEPARATOR}6", f"{SEPARATOR}9")

Job = tuple[str, str, dict[str, str]]


def open_client(url: str, ssl: Any) -> Redis:
    return Redis.from_url(
        url, **{**(ssl if isinstance(ssl, dict) else {}), "decode_responses": True}
    )


def without_password(url: str, mask: str = "**") -> str:
    return re.sub(r"(://[^:/@]*:)[^@]*@", rf"\1{mask}@", url)


def binding(*names: str | None) -> str:
    return SEPARATOR.join(name or "" for name in names)


class QoS(virtual.QoS):
    """Tracks the jobs that this worker holds."""

    def ack(self, delivery_tag: str) -> None:
        self.channel.connection.finish(delivery_tag)
        super().ack(delivery_tag)

    def reject(self, delivery_tag: str, requeue: bool = False) -> None:
        if not requeue:
            self.channel.connection.finish(delivery_tag)
        super().reject(delivery_tag, requeue)


class Channel(virtual.Channel):
    QoS = QoS
    supports_fanout = True

    def _new_queue(self, queue: str, auto_delete: bool = False, **options: Any) -> None:
        self.connection.declare(
            queue, auto_delete or "x-expires" in (options.get("arguments") or {})
        )

    def _has_queue(self, queue: str, **_: Any) -> bool:
        return bool(self.connection.db.exists(self.connection.key(queue)))

    def _queue_bind(self, exchange: str, routing_key: str, pattern: str, queue: str) -> None:
        self.connection.bind(exchange, binding(routing_key, pattern, queue), queue)

    def get_table(self, exchange: str) -> list[tuple[str, ...]]:
        names = self.connection.db.hkeys(self.connection.key(exchange, "exchange"))
        return [tuple(name.split(SEPARATOR)) for name in names]

    def _put(self, queue: str, message: Any, **_: Any) -> None:
        self.connection.db.xadd(self.connection.key(queue), {"message": json.dumps(message)})

    def _put_fanout(self, exchange: str, message: Any, routing_key: str, **options: Any) -> None:
        for _, _, queue in self.get_table(exchange):
            self._put(queue, message)

    def _get(self, queue: str, timeout: float | None = None) -> Any:
        for _, job in self.connection.take([queue], None):
            return job
        raise virtual.base.Empty

    def basic_get(self, queue: str, no_ack: bool = False, **options: Any) -> Any:
        message = super().basic_get(queue, no_ack, **options)
        if message is not None and no_ack:
            self.connection.finish(message.delivery_tag)
        return message

    def basic_consume(self, queue: str, no_ack: bool, *named: Any, **options: Any) -> None:
        (self.connection.careless.add if no_ack else self.connection.careless.discard)(queue)
        super().basic_consume(queue, no_ack, *named, **options)

    def _restore(self, message: Any) -> None:
        payload = {**message.serializable(), "redelivered": True}
        self.connection.release(message.delivery_tag, json.dumps(payload))

    def _size(self, queue: str) -> int:
        key = self.connection.key(queue)
        with self.connection.db.pipeline() as pipeline:
            length, pending = pipeline.xlen(key).xpending(key, GROUP).execute()
        return int(length) - int(pending["pending"])

    def _purge(self, queue: str) -> int:
        """Removes the jobs that no worker has taken."""
        db, key = self.connection.db, self.connection.key(queue)
        last, count = db.xinfo_groups(key)[0]["last-delivered-id"], 0
        while jobs := db.xrange(key, f"({last}", count=1000):
            count += db.xdel(key, *[job for job, _ in jobs])
        return count

    def _delete(self, queue: str, exchange: str, *names: str, **_: Any) -> None:
        self.connection.unbind(exchange, binding(*names), queue)


class Transport(virtual.Transport):
    """The broker transport. Its options are `visibility_timeout` and `global_keyprefix`, as for
    Redis.
    """

    Channel = Channel
    can_parse_url = True
    driver_type = driver_name = "quorate"
    implements = virtual.Transport.implements.extend(
        exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self.db = open_client(client.hostname, client.ssl)
        self.prefix = client.transport_options.get("global_keyprefix", "")
        self.timeout = client.transport_options.get("visibility_timeout", VISIBILITY_TIMEOUT)
        self.consumer = uuid.uuid4().hex
        # The stream key and entry id of each job that this process holds, by delivery tag.
        self.jobs: dict[str, tuple[str, str]] = {}
        # Queues that end with this process, and their bindings.
        self.temporary: set[str] = set()
        self.bindings: dict[str, set[tuple[str, str]]] = defaultdict(set)
        # The queues that are consumed with `no_ack`. Their jobs are deleted on delivery.
        self.careless: set[str] = set()
        # Jobs that were overdue at the last check, jobs that were overdue at the last two checks,
        # and the time of the next check.
        self.late: set[tuple[str, str]] = set()
        self.dead: set[tuple[str, str]] = set()
        self.look_at = 0.0
        self.is_closed = threading.Event()
        self.renewal: threading.Thread | None = None

    def driver_version(self) -> str:
        return redis.__version__

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return uri if include_password else without_password(uri, mask)

    def key(self, name: str, kind: str = "queue") -> str:
        return f"{self.prefix}celery:{kind}:{name}"

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        self.is_closed.set()
        self.db.close()

    # ---- queues ----------------------------------------------------------------------------------

    def declare(self, queue: str, is_temporary: bool = False) -> None:
        try:
            self.db.xgroup_create(self.key(queue), GROUP, "0", mkstream=True)
        except ResponseError as error:
            if not str(error).startswith("BUSYGROUP"):
                raise
        if is_temporary:
            self.temporary.add(queue)
            self._keep(queue)

    def bind(self, exchange: str, names: str, queue: str) -> None:
        key = self.key(exchange, "exchange")
        self.bindings[queue].add((key, names))
        self.db.hset(key, names, "")
        if queue in self.temporary:
            self._keep(queue)

    def unbind(self, exchange: str, names: str, queue: str) -> None:
        self.bindings.pop(queue, None)
        self.temporary.discard(queue)
        with self.db.pipeline() as pipeline:
            pipeline.hdel(self.key(exchange, "exchange"), names)
            pipeline.delete(self.key(queue))
            pipeline.execute()

    def _keep(self, queue: str) -> None:
        """Renews the TTL of a temporary queue and its bindings."""
        ttl_ms = int(1000 * self.timeout)
        with self.db.pipeline() as pipeline:
            pipeline.pexpire(self.key(queue), ttl_ms)
            for exchange, names in self.bindings[queue]:
                pipeline.hset(exchange, names, "")
                pipeline.execute_command("HPEXPIRE", exchange, ttl_ms, "FIELDS", 1, names)
            pipeline.execute()
        self._renew_from_now_on()

    # ---- jobs ------------------------------------------------------------------------------------

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            left = WAIT_MAX if deadline is None else deadline - time.monotonic()
            try:
                if self._deliver_next(min(max(left, 0.0), WAIT_MAX)):
                    return
            except RedisError as error:
                # A `ConnectionError` makes the worker connect again.
                raise ConnectionError(str(error)) from error
            if deadline is not None and time.monotonic() >= deadline:
                raise socket.timeout("timed out")

    def _deliver_next(self, seconds: float) -> bool:
        ready = [channel for channel in self.channels if channel.qos.can_consume()]
        queues = [queue for channel in ready for queue in channel._active_queues]
        if not queues:
            time.sleep(min(seconds, PAUSE))
            return False
        self._renew_from_now_on()
        has_found = False
        for queue, job in self.take(queues, seconds):
            if queue in self.careless:
                self.finish(job["properties"]["delivery_tag"])
            self._deliver(job, queue)
            has_found = True
        return has_found

    def take(self, queues: list[str], seconds: float | None) -> Iterator[tuple[str, Any]]:
        """Takes one job from each of these queues that has one. Waits for the first job."""
        names = {self.key(queue): queue for queue in queues}
        for key, number, fields in self._orphans(names) or self._read(names, seconds):
            job = json.loads(fields["message"])
            tag = f"{number} {key}"
            job["properties"]["delivery_tag"] = tag
            self.jobs[tag] = (key, number)
            yield names[key], job

    def _read(self, names: dict[str, str], seconds: float | None) -> list[Job]:
        block = None if seconds is None else max(int(1000 * seconds), 1)
        places: Any = dict.fromkeys(names, ">")
        try:
            found: Any = self.db.xreadgroup(GROUP, self.consumer, places, count=1, block=block)
        except ResponseError as error:
            if not str(error).startswith("NOGROUP"):
                raise
            # The queue was deleted.
            for queue in names.values():
                self.declare(queue, queue in self.temporary)
            return []
        return [(key, number, fields) for key, jobs in found for number, fields in jobs]

    def _orphans(self, names: dict[str, str]) -> list[Job]:
        """Claims a job of a dead worker.

        The job must be overdue at two checks in a row, because after an outage, live workers also
        need time to renew their claims.
        """
        idle = int(1000 * self.timeout)
        if time.monotonic() >= self.look_at:
            self.look_at = time.monotonic() + self.timeout / LOOKS
            for key, queue in names.items():
                self._move_old(key, queue)
            late: set[tuple[str, str]] = set()
            for key in names:
                found: Any = self.db.xpending_range(key, GROUP, "-", "+", LOOK_MAX, idle=idle)
                late |= {(key, job["message_id"]) for job in found}
            self.dead, self.late = late & self.late, late
        while self.dead:
            key, number = self.dead.pop()
            # Another worker may have been faster.
            jobs: Any = self.db.xclaim(key, GROUP, self.consumer, idle, [number])
            if key in names and jobs and jobs[0][1]:
                return [(key, number, jobs[0][1])]
        return []

    def _move_old(self, key: str, queue: str) -> None:
        """Moves jobs from the lists. This is repeated, because other applications may still use
        Celery's Redis transport.
        """
        lists = [f"{self.prefix}{queue}{priority}" for priority in PRIORITIES]
        try:
            while moved := self.db.eval(MOVE, 1 + len(lists), key, *lists):
                logger.info("moved %s jobs from the list %s", moved, lists[0])
        except NoPermissionError:
            # The user has permissions only for the streams.
            pass

    def finish(self, tag: str) -> None:
        """Deletes a job that its worker has acknowledged, or that needs no acknowledgement."""
        key, number = self.jobs.pop(tag, None) or tag.split(" ", 1)[::-1]
        try:
            with self.db.pipeline() as pipeline:
                pipeline.xack(key, GROUP, number)
                pipeline.xdel(key, number)
                pipeline.execute()
        except RedisError as error:
            raise ConnectionError(str(error)) from error

    def release(self, tag: str, message: str) -> None:
        """Returns a job to its queue, so that another worker can take it."""
        key, number = self.jobs.pop(tag, None) or tag.split(" ", 1)[::-1]
        self.db.eval(RELEASE, 1, key, GROUP, number, message)

    # ---- renewing claims -------------------------------------------------------------------------

    def _renew_from_now_on(self) -> None:
        # Starts the renewal thread if it is not running. A thread does not survive a fork.
        if self.renewal is None or not self.renewal.is_alive():
            self.renewal = threading.Thread(target=self._renew, daemon=True)
            self.renewal.start()

    def _renew(self) -> None:
        """Renews the claims and the temporary queues. Runs in its own thread, because a job can
        keep the worker busy for hours.
        """
        while not self.is_closed.wait(self.timeout / RENEWALS):
            try:
                for queue in list(self.temporary):
                    self.declare(queue, True)
                claims = defaultdict(list)
                for key, number in list(self.jobs.values()):
                    claims[key].append(number)
                for key, numbers in claims.items():
                    self._claim(key, numbers)
            except RedisError as error:
                logger.warning("cannot renew the claims of this worker: %s", error)

    def _claim(self, key: str, numbers: list[str]) -> None:
        # Renews the claims on these jobs, except for jobs that another worker has taken meanwhile.
        own = self.db.xpending_range(key, GROUP, "-", "+", len(numbers) + 1000, self.consumer)
        kept = {job["message_id"] for job in own}.intersection(numbers)
        if kept:
            self.db.xclaim(key, GROUP, self.consumer, 0, list(kept), justid=True)


class Changes:
    """Waits until one of these keys changes. All changes since the creation of this object
    count.
    """

    def __init__(self, db: Redis, keys: Iterable[bytes], timeout: float | None) -> None:
        self.db = db
        number = int(db.connection_pool.connection_kwargs.get("db") or 0)
        self.feeds = [f"__changes@{number}__:{key.decode()}" for key in keys]
        self.deadline = None if timeout is None else time.monotonic() + timeout
        self.position = self._position()

    def _position(self) -> str | None:
        """The current position of the change feed; `None` if the feed is not available."""
        try:
            found: Any = self.db.xread({self.feeds[0]: "+"}, count=1) if self.feeds else None
        except ResponseError:
            return None
        return found[0][1][-1][0] if found else None

    def wait(self, seconds: float) -> None:
        """Waits for a change, for at most `seconds`, and not beyond the timeout."""
        if self.deadline is not None:
            seconds = min(seconds, self.deadline - time.monotonic())
            if seconds <= 0:
                raise TimeoutError("The operation timed out.")
        if self.position is None:
            time.sleep(min(seconds, POLL))
            return
        places: Any = dict.fromkeys(self.feeds, self.position)
        try:
            found: Any = self.db.xread(places, block=max(int(1000 * seconds), 1))
        except ResponseError:
            # The position is too old, because too much has changed meanwhile.
            self.position = self._position()
            return
        if found:
            ids = [entry[0] for _, entries in found for entry in entries]
            self.position = max(ids, key=lambda id: tuple(map(int, id.split("-"))))
            if len(self.feeds) > 1:
                # The other results of a Celery group often follow at once.
                time.sleep(PAUSE)


class Backend(KeyValueStoreBackend):
    """Stores the results of jobs. A waiting client learns of a result through the change feed."""

    implements_incr = True

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url=url, **options)
        self.db = open_client(url, self.app.conf.redis_backend_use_ssl)

    def as_uri(self, include_password: bool = False) -> str:
        return self.url if include_password else without_password(self.url)

    def wait_for(
        self,
        task_id: str,
        timeout: float | None = None,
        interval: float = POLL,
        no_ack: bool = True,
        on_interval: Callable[[], None] | None = None,
    ) -> Any:
        wait = self._waits([task_id], timeout, interval, on_interval)
        return super().wait_for(task_id, interval=0, no_ack=no_ack, on_interval=wait)

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = POLL,
        no_ack: bool = True,
        on_message: Callable[[Any], None] | None = None,
        on_interval: Callable[[], None] | None = None,
        **options: Any,
    ) -> Iterator[tuple[str, Any]]:
        ids = set(task_ids)
        wait = self._waits(ids, timeout, interval or POLL, on_interval)
        yield from super().get_many(
            ids, interval=0, no_ack=no_ack, on_message=on_message, on_interval=wait, **options
        )

    def _waits(
        self,
        task_ids: Iterable[str],
        timeout: float | None,
        interval: float,
        on_interval: Callable[[], None] | None,
    ) -> Callable[[], None]:
        """The function that Celery calls between two checks of the results. It replaces Celery's
        sleep.
        """
        changes = Changes(self.db, map(self.get_key_for_task, task_ids), timeout)

        def wait() -> None:
            if on_interval is not None:
                on_interval()
            changes.wait(WAIT_MAX if on_interval is None else interval)

        return wait

    def get(self, key: Any) -> Any:
        return self.db.get(key)

    def mget(self, keys: Any) -> Any:
        return self.db.mget(keys)

    def set(self, key: Any, value: Any) -> None:
        self.db.set(key, value, ex=int(self.expires) if self.expires else None)

    def delete(self, key: Any) -> None:
        self.db.delete(key)

    def incr(self, key: Any) -> int:
        return int(self.db.incr(key))

    def expire(self, key: Any, value: int) -> None:
        self.db.expire(key, int(value))
