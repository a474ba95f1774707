"""What the programs in Python share."""

import json
import os
import sys
from collections.abc import Callable
from pathlib import Path

import quorate
import redis

SETTINGS = json.loads(Path(os.environ["SETTINGS"]).read_text())


class WrongResult(Exception):
    """A reply differs from what the program has written."""


def connect_library() -> quorate.Redis:
    """Quorate's client library, at the proxies of the machines."""
    return quorate.Redis(
        ",".join(SETTINGS["machines"]),
        db=SETTINGS["database"],
        username=SETTINGS["user"],
        password=SETTINGS["passwords"][SETTINGS["user"]],
        ssl=True,
        ssl_ca_certs=SETTINGS["authority"],
        retry_for=SETTINGS["retry_seconds"],
        decode_responses=True,
    )


def ledger_command(number: int) -> list[str]:
    at, part = divmod(number, SETTINGS["ledgers"])
    return ["BITFIELD", f"ledger:{SETTINGS['user']}:{part}", "INCRBY", "u8", f"#{at}", "1"]


def serve(handle: Callable[[int], None]) -> None:
    for line in sys.stdin:
        try:
            handle(int(line))
            print("confirmed", flush=True)
        except (redis.RedisError, WrongResult) as error:
            print(f"failed {type(error).__name__}: {error}", flush=True)
