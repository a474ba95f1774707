"""An operator who types the commands of the guides in docs/guides, and counts them."""

import re
import subprocess
from collections.abc import Sequence

from harness.script import ROOT
from harness.steps import require

from guide.hosts import Host

GUIDES = ROOT / "docs/guides"


def block(page: str, heading: str, number: int = 0) -> list[tuple[str, str]]:
    """The commands of a block in this section of the page, each with the place that its comment names."""
    section = re.split(r"\n#+ ", (GUIDES / page).read_text().split(f"# {heading}\n")[1])[0]
    lines = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[number].splitlines()
    return [(line.split("# on ")[0].strip(), line.split("# on ")[1]) for line in lines]


class Operator:
    """Types commands on the machines."""

    def __init__(self, hosts: dict[str, Host], version: str) -> None:
        self.hosts, self.version = hosts, version
        self.typed = 0

    def follow(self, commands: list[tuple[str, str]], on: Sequence[str] = (), answer: str = "y") -> str:
        """Runs commands, and returns their output. `on` are the machines for a place such as "each machine"."""
        output = ""
        for command, place in commands:
            for name in [place] if place in self.hosts else on:
                self.typed += 1
                output += self.hosts[name].type(command, {"VERSION": self.version}, answer)
        return output

    def upgrade(self) -> None:
        """Follows the section on upgrades, whose first command keeps running and names the machines."""
        (first, _), *on_named, last = block("upgrade.md", "Upgrade the machines")
        self.typed += 1
        guide: subprocess.Popen[str] = self.hosts["host1"].begin(first, {"VERSION": self.version})
        said = ""
        for line in guide.stdout or []:
            said += line
            self.follow(on_named, re.findall(r"^Machine (\S+) .*is next", line))
        require(guide.wait() == 0 and f"All servers run quorate {self.version}" in said, f"{first}:\n{said}")
        self.follow([last])

    def count(self, job: str, most: int) -> None:
        """Reports the number of commands since the last count."""
        typed, self.typed = self.typed, 0
        print(f"{typed:3} of at most {most:2} commands: {job}", flush=True)
        require(typed <= most, f"too many commands to {job}")
