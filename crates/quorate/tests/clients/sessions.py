"""Clients that come and go leave no sessions behind, because a cluster holds a limited number. Argument: the addresses of all servers."""

import asyncio
import contextlib
import gc
import itertools
import socket
import subprocess
import sys
import threading
import time

import quorate.asyncio
import redis
from quorate import Redis

ROUNDS = 20


def closed(servers):
    for _ in range(ROUNDS):
        db = Redis(servers)
        db.incr("n")
        db.close()


def left_with(servers):
    for _ in range(ROUNDS):
        with Redis(servers) as db, db.pipeline() as pipeline:
            pipeline.incr("n").execute()


def forgotten(servers):
    for _ in range(ROUNDS):
        Redis(servers).incr("n")


def disconnected(servers):
    db = Redis(servers)
    for _ in range(ROUNDS):
        db.incr("n")
        db.connection_pool.disconnect()


def read_only(servers):
    """They open none, so even a process that is killed leaves none."""
    clients = [Redis(servers) for _ in range(ROUNDS)]
    for db in clients:
        assert int(db.get("n")) > 0 and db.ping() and db.exists("n")
        assert db.pipeline(transaction=False).get("n").ttl("n").execute()
    assert count() == 0


def with_asyncio(servers):
    async def run():
        for _ in range(ROUNDS):
            async with quorate.asyncio.Redis(servers) as db:
                await db.incr("n")

    asyncio.run(run())


def forgotten_with_asyncio(servers):
    async def run():
        for _ in range(ROUNDS):
            await quorate.asyncio.Redis(servers).incr("n")
        gc.collect()
        await asyncio.sleep(0)

    asyncio.run(run())


# The last commands of a client that has logged in and written. It reads the reply to each but `BLPOP`.
WAYS_TO_LEAVE = (["WATCH n"], ["MULTI", "INCR n"], ["SUBSCRIBE news"], ["BLPOP jobs 0"], ["RESET"], ["AUTH other secret"])


def in_any_state(servers):
    for commands in WAYS_TO_LEAVE:
        connection = Redis(servers, username="app", password="secret").connection_pool.make_connection()
        for command in ["INCR n", *commands]:
            connection.send_command(*command.split())
            if not command.startswith("BLPOP"):
                connection.read_response(**({"push_request": True} if is_push(connection, command) else {}))
        connection.disconnect()


def in_any_state_with_asyncio(servers):
    async def run():
        for commands in WAYS_TO_LEAVE:
            connection = quorate.asyncio.Redis(servers, username="app", password="secret").connection_pool.make_connection()
            for command in ["INCR n", *commands]:
                await connection.send_command(*command.split())
                if not command.startswith("BLPOP"):
                    await connection.read_response(**({"push_request": True} if is_push(connection, command) else {}))
            await connection.disconnect()

    asyncio.run(run())


# The connection cannot close the session behind these commands, and another connection must not overtake the write.
HOLDING_COMMANDS = (("BLPOP", "jobs", 0), ("MULTI",), ("SUBSCRIBE", "news"))


def held_behind_a_write(servers):
    for command in HOLDING_COMMANDS:
        connection = Redis(servers).connection_pool.make_connection()
        connection.send_command("SET", "last", 1)
        connection.read_response()
        connection.send_packed_command(connection.pack_commands([("INCR", "last"), command]))
        connection.disconnect()
        await_no_sessions(f"{command} behind a write")
        assert plain.get("last") == b"2"


def held_behind_a_write_with_asyncio(servers):
    async def run(command):
        connection = quorate.asyncio.Redis(servers).connection_pool.make_connection()
        await connection.send_command("SET", "last", 1)
        await connection.read_response()
        await connection.send_packed_command(connection.pack_commands([("INCR", "last"), command]))
        await connection.disconnect()

    for command in HOLDING_COMMANDS:
        asyncio.run(run(command))
        await_no_sessions(f"{command} behind a write, with asyncio")
        assert plain.get("last") == b"2"


def behind_a_write(servers):
    """The client leaves while a write is on its way, and a large command behind that write is half sent."""
    host, port = servers.split(",")[0].strip().split(":")
    is_passing, is_overtaken = threading.Event(), threading.Event()

    def copy(source, target, is_slow):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if is_slow:
                    is_passing.wait()
                elif b"CLOSE" in data and not is_passing.is_set():
                    is_overtaken.set()
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def relay(listener):
        for number in itertools.count():
            client, server = listener.accept()[0], socket.create_connection((host, port))
            for arguments in ((client, server, number == 0), (server, client, False)):
                threading.Thread(target=copy, args=arguments, daemon=True).start()

    listener = socket.create_server(("127.0.0.1", 0))
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    threading.Thread(target=relay, args=[listener], daemon=True).start()
    is_passing.set()
    connection = Redis(f"127.0.0.1:{listener.getsockname()[1]}").connection_pool.make_connection()
    connection.send_command("SET", "last", 1)
    connection.read_response()
    is_passing.clear()
    connection.send_command("INCR", "last")
    connection.send_command("SET", "large", b"v" * (16 << 20))
    connection.disconnect()
    assert not is_overtaken.wait(0.2), "the closing has overtaken a write"
    is_passing.set()
    await_no_sessions("behind_a_write")
    assert plain.get("last") == b"2"


def is_push(connection, command):
    return command.startswith("SUBSCRIBE") and str(getattr(connection, "protocol", 2)) == "3"


def ended(servers):
    program = f"import quorate; db = quorate.Redis({servers!r}); db.incr('n')"
    for end in ("", "; raise SystemExit(1)", "; db.execute_command('MULTI')"):
        subprocess.run([sys.executable, "-c", program + end], check=False, timeout=30)


def count():
    return plain.info()["quorate_sessions"]


def await_no_sessions(name):
    deadline = time.monotonic() + 5
    while count() > 0:
        assert time.monotonic() < deadline, f"{name}: {count()} sessions are left"
        time.sleep(0.01)


servers = sys.argv[1]
plain = redis.Redis.from_url(f"redis://{servers.split(',')[0].strip()}")
for user in ("app", "other"):
    plain.execute_command("ACL", "SETUSER", user, "on", ">secret", "~*", "&*", "+@all")
scenarios = (closed, left_with, forgotten, disconnected, read_only, with_asyncio, forgotten_with_asyncio)
scenarios += (in_any_state, in_any_state_with_asyncio, held_behind_a_write, held_behind_a_write_with_asyncio)
for scenario in (*scenarios, behind_a_write, ended):
    scenario(servers)
    await_no_sessions(scenario.__name__)
print("no sessions left")
