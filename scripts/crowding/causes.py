"""Whether `quorate top` names the cause of a load. The server tests have the slow disk."""

import argparse

from harness.processes import Scope
from harness.quorate import Quorate
from harness.steps import require

from crowding.loads import FLOOD, LARGE, PIPED_SCRIPTS, Load

CAUSES = {
    "A hot key: stock in database 1": Load("", "get", ["GET", "stock"]),
    "A slow script:": PIPED_SCRIPTS,
    "A large value: the key": LARGE,
    "Many connections:": FLOOD,
}


def run(_options: argparse.Namespace) -> None:
    for cause, load in CAUSES.items():
        with Scope() as scope:
            cluster = Quorate(scope, groups=2).start()
            with load.running(cluster.proxies[2], cluster.servers):
                screen = cluster.tool("top")
            print(screen)
            require(cause in screen, f"the first screen lacks {cause!r}")
