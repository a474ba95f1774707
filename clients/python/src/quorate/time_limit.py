"""Decides when commands without an answer are given up. `crates/client/src/time_limit.rs` is the same in Rust.

A command may take as long as it needs while its server is well, because it may wait for an element. So the limit is not the age of a
command. It is the time since the first failure that no answer has followed.
"""

from __future__ import annotations

from enum import Enum, auto

# A server answers within 4 seconds, if only with an error. So a server that has kept a command for longer has accepted it.
ACCEPTED_AFTER = 5.0


class Prospect(Enum):
    """What is known about the server that should answer."""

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

    def restart(self) -> None:
        """A command has got its answer, or none is waiting. The next command gets the whole time."""
        self._failing_since = None

    def connected(self, now: float) -> None:
        self._connected_at, self._prospect = now, Prospect.TRYING

    def server_is_well(self) -> None:
        """The server of the connection has passed a health check while a command was waiting."""
        self._prospect = Prospect.WELL

    def server_failed(self, now: float) -> None:
        """The server cannot be reached, has crashed, or has failed a health check."""
        if self._failing_since is None or self._prospect is Prospect.WELL:
            self._failing_since = now
        self._prospect = Prospect.FAILING

    def server_refused(self, now: float) -> None:
        """The server runs, but has answered with a temporary error or closed the connection."""
        # A server can pass every health check and still refuse every write. Its health must not extend the time again and again.
        if now - self._connected_at <= ACCEPTED_AFTER:
            self._prospect = Prospect.FAILING
        self.server_failed(now)

    def is_over(self, now: float) -> bool:
        if self._failing_since is None or self._prospect is not Prospect.FAILING:
            return False
        return now >= self._failing_since + self._limit
