"""The applications of the day.

The variable SETTINGS names a JSON file with the addresses and the login of a program. Each line of its input is the number
of a request. The program serves that request, and prints one line: an `Outcome`, and then any details. At the end of the
input, the program closes its connections and ends. Any text on its standard error is a failure.

Request n increments byte n / LEDGERS of the key `ledger:USER:(n mod LEDGERS)`. So each write has an id, and the data hardly grows.
"""

import enum
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

PROGRAMS = Path(__file__).with_name("programs")
LEDGERS = 16
CACHE_BYTES_MAX = 2 << 20
# The permissions that the page on security gives an application in database 0.
USUAL_RULES = "~* &* +@all -@dangerous +info +client|list"


class Outcome(enum.Enum):
    CONFIRMED = "confirmed"
    # The write is confirmed, but a subscriber has lost its connection.
    UNSUBSCRIBED = "unsubscribed"
    # The connection was refused or has ended, so the write is in doubt.
    DISCONNECTED = "disconnected"
    # An error reply, or a wrong result.
    FAILED = "failed"


@dataclass(frozen=True)
class Application:
    """The name is also that of the application's user, who can use only `database`."""

    name: str
    command: Sequence[object]
    database: int
    requests_per_second: float
    # Each worker is a process that serves one request at a time.
    workers: int = 1
    # An own proxy logs in for the application. The other applications share a proxy, at which each client logs in itself.
    has_own_proxy: bool = False
    # The flags of `quorate databases add`.
    limits: Sequence[str] = ()
    # The rules of further users, by their names.
    further_users: Mapping[str, str] = field(default_factory=dict)
    has_ledger: bool = True


# The split moves the databases 2 and 6, and a quarter of database 0.
SHOP = Application("shop", ["php", PROGRAMS / "site.php", "machines"], database=0, requests_per_second=12, workers=4)
BLOG = Application("blog", ["php", PROGRAMS / "site.php", "proxy"], database=0, requests_per_second=6, workers=2, has_own_proxy=True)
JOBS = Application(
    "jobs",
    ["sidekiq", "--require", PROGRAMS / "jobs.rb", "--concurrency", 4, "--environment", "production"],
    database=6,
    requests_per_second=5,
    has_own_proxy=True,
    limits=["--memory-max", "64MiB", "--memory-policy", "noeviction"],
)
# A ledger would be evicted. Instead, the program checks the value that each write replaces.
CACHE = Application(
    "cache",
    [sys.executable, "-m", "daily.programs.cache"],
    database=1,
    requests_per_second=15,
    limits=["--memory-max", f"{CACHE_BYTES_MAX}B", "--memory-policy", "allkeys-lru"],
    has_ledger=False,
)
SEARCH = Application(
    "search", [sys.executable, "-m", "daily.programs.search"], database=2, requests_per_second=5, further_users={"reader": "~* +@read +select"}
)
CHAT = Application("chat", ["node", PROGRAMS / "chat.cjs"], database=3, requests_per_second=5)
POLLS = Application("polls", ["node", PROGRAMS / "polls.cjs"], database=0, requests_per_second=5)
BATCH = Application("batch", [sys.executable, "-m", "daily.programs.batch"], database=4, requests_per_second=1)
APPLICATIONS = [SHOP, BLOG, JOBS, CACHE, SEARCH, CHAT, POLLS, BATCH]
