"""Increments a counter for each line of the standard input, with both kinds of client, and prints the results.

Arguments: the servers, and optionally a password.
"""

import asyncio
import sys

import quorate
import quorate.asyncio
from redis import RedisError

servers, *password = sys.argv[1:]
options = {"retry_for": 3, "password": password[0] if password else None}


async def attempt(call):
    try:
        return str(await call)
    except RedisError as error:
        return " ".join(str(error).split())


async def main():
    blocking, db = quorate.Redis(servers, **options), quorate.asyncio.Redis(servers, **options)
    while await asyncio.to_thread(sys.stdin.readline):
        calls = asyncio.to_thread(blocking.incr, "blocking"), db.incr("asyncio")
        print(*await asyncio.gather(*map(attempt, calls)), sep="\n", flush=True)


asyncio.run(main())
