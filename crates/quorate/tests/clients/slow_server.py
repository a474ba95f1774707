"""Waits for a job on a server whose health checks are slow, with both kinds of client.

Arguments: the server's address, the seconds for retries, and the seconds to wait.
"""

import asyncio
import sys

import quorate
import quorate.asyncio

server, retry_for, seconds = sys.argv[1], float(sys.argv[2]), int(sys.argv[3])


async def main():
    async with quorate.asyncio.Redis(server, retry_for=retry_for) as db:
        blocking = quorate.Redis(server, retry_for=retry_for)
        jobs = await asyncio.gather(db.blpop("jobs", seconds), asyncio.to_thread(blocking.blpop, "jobs", seconds))
        assert jobs == [None, None], jobs


asyncio.run(main())
print("no job")
