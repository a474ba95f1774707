"""Clients of both kinds write, and stay idle until the input ends. Then they leave.

Arguments: the addresses of the servers, and the number of clients of each kind.
"""

import asyncio
import sys

import quorate
import quorate.asyncio

servers, count = sys.argv[1], int(sys.argv[2])


async def main():
    pairs = [(quorate.Redis(servers), quorate.asyncio.Redis(servers)) for _ in range(count)]
    for blocking, db in pairs:
        blocking.incr("n")
        await db.incr("n")
    print("idle", flush=True)
    await asyncio.to_thread(sys.stdin.read)
    for blocking, db in pairs:
        blocking.close()
        await db.aclose()


asyncio.run(main())
