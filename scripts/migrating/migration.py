"""What all migrations share: the commands of an operator, the loss of a leader, and the verdict on the writes."""

import itertools
import time
from collections import Counter
from collections.abc import Callable, Hashable, Iterable

from harness.processes import Process
from harness.quorate import Quorate
from harness.steps import require, wait_until

# A failed cutover is repeated after this time, as an operator would do it.
REPEAT_AFTER_S = 0.5
# The copy and the comparison grow with the data.
STEP_SECONDS_MAX = 1_800


class Migration:
    """The commands of one migration. A command that fails is repeated, as the manual says, at most `repeats_max` times in all."""

    numbers = itertools.count(1)

    def __init__(self, cluster: Quorate, repeats_max: int, seconds_max: float = STEP_SECONDS_MAX) -> None:
        self.cluster, self.repeats_max, self.seconds_max = cluster, repeats_max, seconds_max
        self.words: list[object] = []
        self.commands: list[Process] = []
        # The errors after which a command was repeated.
        self.errors: list[str] = []

    @property
    def latest(self) -> Process:
        return self.commands[-1]

    def start(self, *words: object) -> None:
        """Starts this subcommand, or else the previous one."""
        self.words = list(words) or self.words
        self.commands.append(Process(self.cluster.scope, f"{self.words[0]}-{next(self.numbers)}", self.cluster.command(*self.words)).start())

    def repeat(self) -> None:
        self.errors.append(self.latest.last_line())
        require(len(self.errors) <= self.repeats_max, f"`{self.words[0]}` has failed {len(self.errors)} times: {self.errors[-1]}")
        self.start()

    def phase(self) -> str:
        """The phase of the migration into the cluster, or an empty text."""
        return self.cluster.servers[0].info("default").get("quorate_moves", "").rpartition("=")[2]

    def await_following(self) -> None:
        """Waits until the copy is complete."""

        def follows() -> bool:
            if self.latest.has_ended():
                self.repeat()
            return self.phase() == "following"

        wait_until("the copy is complete", follows, self.seconds_max)

    def has_switched(self) -> bool:
        return "--switch" in self.words and self.latest.child.poll() == 0

    def await_switch(self, before_repeat: Callable[[], object] = lambda: None) -> None:
        """Waits for the cutover that was started, and repeats it until it succeeds."""
        while wait_until("the cutover ends", self.latest.has_ended, self.seconds_max) and not self.has_switched():
            before_repeat()
            time.sleep(REPEAT_AFTER_S)
            self.repeat()


def lose_leader(cluster: Quorate, group: int, *, freezes: bool = False) -> None:
    """Takes the leader of a group away until the group has another leader."""
    with cluster.leader(group).absent(freezes=freezes):
        cluster.leader(group)
    cluster.settle()


def require_each_once(confirmed: Iterable[Hashable], doubtful: Iterable[Hashable], found: Iterable[Hashable]) -> None:
    """Fails unless each confirmed write has happened once, and each write with an unknown outcome at most once."""
    must, has = Counter(confirmed), Counter(found)
    lost, further = list(must - has), list(has - must - Counter(doubtful))
    require(not lost and not further, f"{len(lost)} writes are lost: {lost[:8]}; {len(further)} are duplicated or invented: {further[:8]}")
