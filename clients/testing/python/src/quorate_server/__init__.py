"""A temporary Quorate cluster for tests. `quorate demo --temporary --json` does the work."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from typing_extensions import Self

__all__ = ["Cluster", "ClusterError", "binary"]


class ClusterError(Exception):
    """The cluster has not started, or has not done what the test has asked for."""


def binary() -> str:
    """The path of the server: the variable QUORATE_TEST_BINARY, or the binary of this package."""
    packaged = Path(__file__).with_name("quorate")
    if named := os.environ.get("QUORATE_TEST_BINARY"):
        return shutil.which(named) or named
    if packaged.is_file():
        return str(packaged)
    raise ClusterError(
        "this package has no server for this system, because Quorate runs only on Linux with "
        "x86-64 or arm64. On a Mac or on Windows, run the tests in a Linux container. To use a "
        "binary of your own, set QUORATE_TEST_BINARY to its path"
    )


def main() -> None:
    """The command `quorate`."""
    try:
        path = binary()
        os.execv(path, [path, *sys.argv[1:]])
    except (ClusterError, OSError) as error:
        sys.exit(f"quorate: {error}")


class Cluster:
    """One or three servers on free ports. They end with `close()`, or with this process."""

    url: str
    """The URL for any Redis client. It leads to a running server."""
    addresses: list[str]
    """The addresses of the servers 1, 2 and 3. Connections to them never lose a reply."""
    log: Path
    """The file with the log output of the servers, until the cluster is closed."""

    def __init__(self, size: int = 1) -> None:
        command = [binary(), "demo", "--temporary", "--json", "--size", str(size)]
        self._lock = threading.Lock()
        self._unanswered = 1
        # With a session of its own, the cluster survives a Ctrl-C that a debugger handles.
        self._launcher = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
            start_new_session=True,
        )
        try:
            ready = self._answer()
        except BaseException:
            self.close()
            raise
        self.url = ready["url"]
        self.addresses = ready["addresses"]
        self.log = Path(ready["log"])

    def leader(self) -> int:
        """The number of the leader. Waits for an election."""
        return int(self._ask("leader")["server"])

    def kill(self, server: int | None = None) -> int:
        """Kills this server, or else the leader, and returns its number."""
        return int(self._ask("kill", server=server)["server"])

    def freeze(self, server: int | None = None) -> int:
        """Stops this server, or else the leader, but leaves its connections open."""
        return int(self._ask("freeze", server=server)["server"])

    def restart(self, server: int | None = None) -> None:
        """Revives this server, or else all that are dead or frozen, with their data."""
        self._ask("restart", server=server)

    def lose_reply(self, command: str, key: str | None = None) -> None:
        """Runs the next such command, but closes the connection instead of sending its reply."""
        self._ask("lose-reply", command=command, key=key)

    def reset(self) -> None:
        """Revives all servers and deletes all data. Fails if a reply was not lost as requested."""
        self._ask("reset")

    def close(self) -> None:
        """Ends the servers, and deletes their data."""
        self._launcher.terminate()
        self._launcher.wait()
        for pipe in (self._launcher.stdin, self._launcher.stdout):
            with contextlib.suppress(BrokenPipeError):
                if pipe:
                    pipe.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ask(self, request: str, **arguments: object) -> dict[str, Any]:
        line = json.dumps({"request": request, **arguments})
        with self._lock:
            if self._launcher.poll() is not None:
                raise ClusterError("the cluster has ended")
            self._unanswered += 1
            print(line, file=self._launcher.stdin, flush=True)
            return self._answer()

    def _answer(self) -> dict[str, Any]:
        assert self._launcher.stdout
        # If a timeout of the test has interrupted a request, its answer comes first.
        while self._unanswered:
            if not (line := self._launcher.stdout.readline()):
                raise ClusterError("the cluster has ended, and has written why to standard error")
            self._unanswered -= 1
        answer: dict[str, Any] = json.loads(line)
        if "error" in answer:
            raise ClusterError(answer["error"])
        return answer
