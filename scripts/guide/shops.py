"""The applications that write while the operator works."""

import json
import os
import select
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from harness.script import CLIENTS, ROOT
from harness.steps import require, wait_until

PROGRAMS = {"Python": [sys.executable, "machine_shop.py"], "JavaScript": ["node", "machine_shop.cjs"]}
ANSWER_SECONDS = 30


@dataclass
class Figures:
    """What a shop has seen. Each counter must rise by exactly one with each payment; other answers are `wrong`."""

    paid: dict[str, int]
    errors: int
    wrong: int
    pause: float


class Shop:
    """One client that increments a counter in each group, again and again."""

    def __init__(self, language: str, kind: str, name: str, addresses: list[str], secrets: Path, log_file: Path = Path("/mnt/shops.log"), source: Path = ROOT) -> None:
        """`source` is the tree from which the program and Quorate's client library come."""
        self.name = name
        password = (secrets / "admin-password").read_text().strip()
        arguments = [kind, name, ",".join(addresses), str(secrets / "ca.crt"), password]
        modules = f"{source}/clients/python/src:{os.environ.get('PYTHONPATH', '')}"
        with log_file.open("ab") as log:
            self.process = subprocess.Popen(
                [*PROGRAMS[language], *arguments],
                cwd=source / CLIENTS.relative_to(ROOT),
                env={**os.environ, "PYTHONPATH": modules},
                text=True,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )

    def figures(self) -> Figures:
        """The figures so far, also while the client hangs."""
        print(file=self.process.stdin, flush=True)
        output = self.process.stdout
        line = output.readline() if output and select.select([output], [], [], ANSWER_SECONDS)[0] else ""
        require(line, f"the shop {self.name} has ended, or cannot connect")
        return Figures(**json.loads(line))

    def payments(self) -> int:
        """The lowest of the counters."""
        return min(self.figures().paid.values())

    def goes_on(self) -> None:
        """Waits for further payments in all groups."""
        enough = self.payments() + 5
        wait_until(f"more payments of {self.name}", lambda: self.payments() >= enough)

    def close(self) -> Figures:
        """Ends the shop after its current payment, and checks that each payment has run exactly once."""
        figures = Figures(**json.loads(self.process.communicate(timeout=ANSWER_SECONDS)[0]))
        require(not figures.errors and not figures.wrong, f"the shop {self.name} has seen {figures}")
        return figures
