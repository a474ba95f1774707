"""A cache of pages that do not all fit, with Quorate's client library. A page may be missing, but never stale."""

import os
import random

from daily.programs.serving import WrongResult, connect_library, serve

PAGES = 1_000
PAGE_BYTES = 8 << 10
TTL_SECONDS = 3_600
# Like a worker of a web server, the program replaces its client after this many requests.
CLIENT_REQUESTS_MAX = 200


class Cache:
    def __init__(self) -> None:
        self.db = connect_library()
        self.written: dict[str, str] = {}

    def compare(self, key: str, found: object) -> None:
        if found not in (None, self.written.get(key)):
            raise WrongResult(f"{key} is {str(found)[:20]}, but should be {str(self.written.get(key))[:20]}")

    def handle(self, number: int) -> None:
        if number % CLIENT_REQUESTS_MAX == 0:
            self.db.close()
            self.db = connect_library()
        key = f"page:{os.getpid()}:{random.randrange(PAGES)}"
        # GETEX is a write, so the session stores the page as its reply.
        found = self.db.getex(key, ex=TTL_SECONDS) if number % 2 else self.db.get(key)
        self.compare(key, found)
        if found is None or number % 5 == 0:
            page = str(number).ljust(PAGE_BYTES, ".")
            try:
                # A duplicate would return the page that it writes.
                self.compare(key, self.db.set(key, page, ex=TTL_SECONDS, get=True))
            finally:
                self.written[key] = page


if __name__ == "__main__":
    cache = Cache()
    serve(cache.handle)
    cache.db.close()
