"""Decides when unanswered commands are given up, like `crates/client/src/time_limit.rs`.

A command may take any time while its server is healthy, because the command may block. So the limit
does not apply to the age of a command. It applies to the time since the first failure that no
answer has followed.

A passed health check does not prove that the connection works. Behind a load balancer, the check can
reach another server than the frozen one. So a connection that stays silent for long is replaced.
"""

from __future__ import annotations

import re
from enum import Enum, auto

# A server answers within 4 seconds, if only with an error. So if a command has waited on a server
# for longer than this time, the server has accepted the command.
ACCEPTED_AFTER = 5.0
# The error with which a group refuses commands after its split.
SPLIT_REFUSAL = re.compile(r"TRYAGAIN the number of groups has grown to (\d\d?) ")
GROUPS_MAX = 16
# The shortest and the longest time that a health check may take.
PATIENCE_MIN = 1.0
PATIENCE_MAX = 4.0
# A health check that takes longer than `PATIENCE_MIN` takes at most this part of the limit.
CHECKS_PER_LIMIT = 8
# A silent connection is replaced after its address has passed this many health checks, which are a
# second apart. A blocking command gets more time, because its retry loses its place among the
# waiting clients.
CHECKS_UNTIL_STALLED = 10
CHECKS_UNTIL_STALLED_WHILE_BLOCKED = 30


class Prospect(Enum):
    """The latest knowledge about the server that should answer."""

    # There is no connection, or its server has failed the last health check.
    FAILING = auto()
    # There is a new connection. The attempt may finish, even if the time is over meanwhile.
    TRYING = auto()
    # The server of the connection has passed the last health check.
    WELL = auto()


class TimeLimit:
    """The time limit of the commands of one connection. All times are in seconds."""

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self._failing_since: float | None = None
        self._connected_at = 0.0
        self._prospect = Prospect.TRYING
        # The highest number of groups that an error has named.
        self._groups = 0
        # How long the last health check of the silent server has taken, whatever its result.
        self.check_time = 0.0
        # The health checks that were passed since the last answer on this connection.
        self._passed_checks = 0
        self._checks_until_stalled = CHECKS_UNTIL_STALLED

    @property
    def patience(self) -> float:
        """How long the next health check may take. This time grows while all servers are slow,
        because slow servers must not use up the limit.
        """
        return max(PATIENCE_MIN, min(2 * self.check_time, self._limit / CHECKS_PER_LIMIT, PATIENCE_MAX))

    @property
    def greeting_patience(self) -> float:
        """How long a new connection may wait for its first reply: as long as it takes to give up a
        silent server.
        """
        return PATIENCE_MIN + self.patience

    def restart(self) -> None:
        """Restarts the limit, because a command has received its answer or no command is waiting."""
        self._failing_since, self.check_time = None, 0.0
        self._passed_checks, self._checks_until_stalled = 0, CHECKS_UNTIL_STALLED

    def connected(self, now: float) -> None:
        self._connected_at, self._prospect = now, Prospect.TRYING
        self._passed_checks = 0

    def server_is_well(self) -> None:
        """Records that the server has passed a health check while a command was waiting."""
        self._prospect = Prospect.WELL

    def note_silence(self, is_blocked: bool) -> bool:
        """Counts a health check that has passed while the connection was silent. Returns whether the
        caller must replace the connection. The time doubles each time, so that a large command gets
        through a slow link.
        """
        self._passed_checks += 1
        if is_blocked:
            return self._passed_checks >= CHECKS_UNTIL_STALLED_WHILE_BLOCKED
        is_stalled = self._passed_checks >= self._checks_until_stalled
        if is_stalled:
            self._checks_until_stalled *= 2
        return is_stalled

    def server_failed(self, now: float) -> None:
        """Records that the server cannot be reached, has crashed, or has failed a health check."""
        if self._failing_since is None or self._prospect is Prospect.WELL:
            self._failing_since = now
        self._prospect = Prospect.FAILING

    def server_refused(self, now: float, reason: str) -> None:
        """Records that a running server has sent a temporary error or closed the connection."""
        # Several splits in a row must not end a blocking command. A script can return the same text
        # again and again, so each number of groups counts only once.
        if (split := SPLIT_REFUSAL.search(reason)) and self._groups < int(split[1]) <= GROUPS_MAX:
            self._groups = int(split[1])
            self.restart()
        # A server can pass every health check and still refuse every write. Its health checks must
        # not keep extending the deadline.
        if now - self._connected_at <= ACCEPTED_AFTER:
            self._prospect = Prospect.FAILING
        self.server_failed(now)

    def is_over(self, now: float) -> bool:
        if self._failing_since is None or self._prospect is not Prospect.FAILING:
            return False
        return now >= self._failing_since + self._limit
