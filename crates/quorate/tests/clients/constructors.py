"""Our client library accepts the arguments of redis-py, and other libraries find the address where they expect it."""

import asyncio
import sys
from unittest import TestCase

import quorate
import quorate.asyncio
import redis

expect = TestCase()
servers = sys.argv[1]
first = servers.split(",")[0]
host, port = first.split(":")[0], int(first.split(":")[1])

FORMS = [
    ((servers,), {}, 0),
    (([first], 1, 2), {}, 2),
    ((host, port), {}, 0),
    ((host, port, 2), {}, 2),
    ((), {"host": host, "port": port, "db": 2}, 2),
    ((), {"port": port}, 0),
    ((servers,), {"ssl": False, "ssl_cert_reqs": None, "single_connection_client": True}, 0),
    ((servers,), {"retry_for": "20", "unix_socket_path": None}, 0),
]


def check_pool(db, number):
    options = db.connection_pool.connection_kwargs
    assert (options["host"], options["port"], options["db"]) == (host, port, number), options


async def check_async():
    clients = [(quorate.asyncio.Redis(*args, **options), number) for args, options, number in FORMS]
    clients += [(quorate.asyncio.Redis.from_url(f"redis://{servers}{end}"), 2) for end in ("/2", "?db=2&retry_for=20")]
    clients += [(quorate.asyncio.from_url(f"redis://{servers}", db=2), 2)]
    clients += [(quorate.asyncio.Redis(connection_pool=clients[1][0].connection_pool), 2)]
    for db, number in clients:
        check_pool(db, number)
        assert await db.get("place") == str(number).encode()
        steps = await db.continued()
        assert await steps.get("place") == str(number).encode()
        await steps.aclose()
        await db.aclose()


for number in (0, 2):
    quorate.Redis(servers, db=number).set("place", number)
clients = [(quorate.Redis(*args, **options), number) for args, options, number in FORMS]
clients += [(quorate.Redis.from_url(f"redis://{servers}{end}"), 2) for end in ("/2", "?db=2&retry_for=20")]
clients += [(quorate.from_url(f"redis://{servers}", db=2), 2)]
clients += [(clients[1][0].client(), 2), (quorate.Redis(connection_pool=clients[1][0].connection_pool), 2)]
for db, number in clients:
    check_pool(db, number)
    assert db.get("place") == str(number).encode()
    assert db.continued().get("place") == str(number).encode()
asyncio.run(check_async())
# As in redis-py, the next command connects again.
clients[0][0].quit()
assert clients[0][0].get("place") == b"0"
for wrong in ({"retry_for": "long"}, {"unix_socket_path": "/run/redis.sock"}):
    with expect.assertRaisesRegex(ValueError, next(iter(wrong))):
        quorate.Redis(servers, **wrong)
with expect.assertRaisesRegex(ValueError, "damaged"):
    clients[0][0].continued("cut off")
# Django and others create the client themselves.
plain = redis.Redis(connection_pool=quorate.ConnectionPool.from_url(f"redis://{servers}/2"))
check_pool(plain, 2)
assert plain.get("place") == b"2"
with expect.assertRaises(redis.AuthenticationError):
    quorate.Redis(servers, username="me", password="wrong").get("place")
with expect.assertRaisesRegex(ValueError, "is not an address such as"):
    quorate.Redis("10.0.0.1:port")
print("all forms ok")
