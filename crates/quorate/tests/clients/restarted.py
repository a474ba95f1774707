"""Runs the program of clients/python/README.md that continues after a restart, and kills it again and again, while servers die, too.

Arguments: the page, and the addresses of the servers. With a third one, it is that program.
"""

import random
import re
import subprocess
import sys
import tempfile

from quorate import Redis

ORDERS = 2_000
# On a busy machine, each life does so little that the starts would take minutes.
KILLS_MAX = 40


def program(page, servers):
    with open(page, encoding="utf-8") as file:
        blocks = re.findall(r"```python\n(.*?)```", file.read(), re.DOTALL)
    [code] = [block for block in blocks if "def work(" in block]
    defined = {}
    exec(code, defined)  # noqa: S102 (code of this repository)
    defined["work"](Redis(servers), [str(order) for order in range(ORDERS)])


def main(page, servers):
    db = Redis(servers, decode_responses=True)
    print("now", flush=True)
    kills = 0
    with tempfile.TemporaryDirectory() as folder:
        while True:
            command = [sys.executable, __file__, page, servers, "run"]
            child = subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE)
            assert child.stdout.readline() == b"started\n"
            try:
                status = child.wait(random.uniform(0.1, 0.8) if kills < KILLS_MAX else None)
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()
                kills += 1
                continue
            assert status == 0, status
            break
    orders = db.lrange("orders", 0, -1)
    assert orders == [str(order) for order in range(ORDERS)], f"{len(orders)} orders after {kills} kills"
    assert int(db.get("stock")) == -ORDERS
    assert kills > 0
    print("all applications ok")


if sys.argv[3:]:
    print("started", flush=True)
    program(*sys.argv[1:3])
else:
    main(*sys.argv[1:])
