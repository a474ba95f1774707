"""Our client library while real servers are frozen. It prints "now" when it is connected, and continues after a line on its input.

Arguments: cases such as `fails,KEY,URL` (a write of this key must end with `NoAnswer`) and `waits,KEY,URL` (a `BLPOP` must reach its own
time-out). Each case runs with threads and with asyncio.
"""

import asyncio
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import quorate.asyncio
from quorate import NoAnswer, Redis

RETRY_FOR = 3
BLOCK_FOR = 9
CASES = [case.split(",", 2) for case in sys.argv[1:]]
connected = threading.Barrier(2 * len(CASES) + 1, timeout=30)
frozen = threading.Event()


def run(is_async: bool, kind: str, key: str, url: str) -> None:
    loop = asyncio.new_event_loop()
    db: Any = (quorate.asyncio.Redis if is_async else Redis).from_url(url, retry_for=RETRY_FOR)
    result = loop.run_until_complete if is_async else lambda answer: answer
    assert result(db.incr(key)) > 0
    connected.wait()
    frozen.wait()
    if kind == "waits":
        assert result(db.blpop(f"{{{key}}}jobs", BLOCK_FOR)) is None
        return
    try:
        result(db.incr(key))
    except NoAnswer:
        return
    raise AssertionError("it got an answer")


def main() -> None:
    runs = [(is_async, *case) for case in CASES for is_async in (False, True)]
    threads = ThreadPoolExecutor(len(runs))
    running = [threads.submit(run, *arguments) for arguments in runs]
    connected.wait()
    print("now", flush=True)
    sys.stdin.readline()
    frozen.set()
    deadline, failures = time.monotonic() + 30, []
    for arguments, result in zip(runs, running):
        try:
            result.result(max(0, deadline - time.monotonic()))
        except Exception as error:  # noqa: BLE001
            failures.append(f"{arguments}: {error!r}")
    print(failures or "all outages ok", flush=True)


try:
    main()
finally:
    # Without waiting for a command that never ends.
    os._exit(0)
