"""Failures, waits and commands."""

import contextlib
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

WAIT_SECONDS = 180
COMMAND_SECONDS = 400

Found = TypeVar("Found")


class Failed(Exception):
    """A script has found something wrong."""


def require(condition: object, complaint: str) -> None:
    if not condition:
        raise Failed(complaint)


def say(text: str) -> None:
    """Shows progress on standard error, apart from the results."""
    print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)


def wait_until(what: str, condition: Callable[[], Found | None], seconds: float = WAIT_SECONDS, every: float = 0.05) -> Found:
    """Returns the first true value of the condition. A failed connection or an error reply counts as not yet."""
    end, error = time.monotonic() + seconds, ""
    while time.monotonic() < end:
        try:
            if found := condition():
                return found
        except OSError as cause:
            error = f" ({cause})"
        time.sleep(every)
    raise Failed(f"not within {seconds} s: {what}{error}")


@contextlib.contextmanager
def repeating(task: Callable[[], object], every: float) -> Iterator[None]:
    """Runs the task on another thread, at once and then after each pause, until the `with` statement ends."""
    is_over = threading.Event()

    def repeat() -> None:
        task()
        while not is_over.wait(every):
            task()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def attempt(*command: object, text: str = "", seconds: float | None = COMMAND_SECONDS, **popen: Any) -> subprocess.CompletedProcess[str]:
    """Runs a command with `text` as its input."""
    words = [str(word) for word in command]
    try:
        return subprocess.run(words, input=text, text=True, capture_output=True, timeout=seconds, check=False, **popen)
    except subprocess.TimeoutExpired:
        raise Failed(f"not within {seconds} s: {shlex.join(words)}") from None


def run(*command: object, **options: Any) -> str:
    """Returns the output of a command that must succeed. The options are those of `attempt`."""
    done = attempt(*command, **options)
    require(done.returncode == 0, f"{shlex.join(done.args)} failed with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout
