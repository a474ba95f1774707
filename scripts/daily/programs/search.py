"""A catalogue, which Quorate's client library writes. redis-py searches it through a proxy, as a user who can only read."""

import redis
from redis.backoff import NoBackoff
from redis.commands.search.query import Query
from redis.retry import Retry

from daily.programs.serving import (
    SETTINGS,
    WrongResult,
    connect_library,
    ledger_command,
    serve,
)

BOOKS = 200
GENRES = ["fiction", "history", "science", "travel"]
INDEX = "FT.CREATE books ON HASH PREFIX 1 book: SCHEMA title TEXT genre TAG edition NUMERIC"


class Catalogue:
    def __init__(self) -> None:
        self.writer = connect_library()
        if not self.writer.execute_command("FT._LIST"):
            self.writer.execute_command(*INDEX.split())
        host, port = SETTINGS["proxy"].split(":")
        self.reader = redis.Redis(
            host,
            int(port),
            db=SETTINGS["database"],
            username="reader",
            password=SETTINGS["passwords"]["reader"],
            socket_timeout=60,
            socket_connect_timeout=60,
            retry=Retry(NoBackoff(), 0),
            protocol=2,
        )

    def handle(self, number: int) -> None:
        key, genre = f"book:{number % BOOKS}", GENRES[number % len(GENRES)]
        with self.writer.pipeline() as transaction:
            transaction.hset(key, mapping={"title": f"Travels in {genre}", "genre": genre, "edition": number})
            transaction.execute_command(*ledger_command(number))
            transaction.execute()
        # The index must have this edition, and no longer the one that it has replaced.
        editions = " | ".join(f"@edition:[{edition} {edition}]" for edition in (number, number - BOOKS))
        found = self.reader.ft("books").search(Query(f"travel @genre:{{{genre}}} ({editions})").dialect(2))
        if (hits := [(book.id, book.edition) for book in found.docs]) != [(key, str(number))]:
            raise WrongResult(f"the search for {key} has found {hits}")


if __name__ == "__main__":
    catalogue = Catalogue()
    serve(catalogue.handle)
    catalogue.reader.close()
    catalogue.writer.close()
