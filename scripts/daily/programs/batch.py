"""A busy neighbour: each request is a pipeline of slow scripts, with far more work than a server admits at once."""

from daily.programs.serving import WrongResult, connect_library, ledger_command, serve

SCRIPTS = 40
SLOW_SCRIPT = "local sum = 0 for i = 1, 100000 do sum = sum + i end return redis.call('INCR', KEYS[1])"


def handle(number: int) -> None:
    pipeline = db.pipeline(transaction=False)
    pipeline.delete("done")
    for _ in range(SCRIPTS):
        pipeline.eval(SLOW_SCRIPT, 1, "done")
    pipeline.execute_command(*ledger_command(number))
    if (counts := pipeline.execute()[1:-1]) != list(range(1, SCRIPTS + 1)):
        raise WrongResult(f"the scripts have counted {counts}")


if __name__ == "__main__":
    db = connect_library()
    serve(handle)
    db.close()
