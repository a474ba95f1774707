"""What the parts of the test need beyond the harness."""

import os
import shlex
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any

from harness.steps import attempt, require

# An object of Kubernetes, or a part of one.
Json = dict[str, Any]


def refused(reason: str, *command: object, text: str = "") -> None:
    """Runs a command that must fail, with this reason in its message."""
    done = attempt(*command, text=text)
    require(done.returncode and reason in done.stderr, f"{shlex.join(done.args)} must fail with {reason!r}, but says:\n{done.stderr}")


def in_background(task: Callable[[], object]) -> threading.Thread:
    """Starts a thread. An error in it ends the test, which would otherwise wait in vain."""

    def guarded() -> None:
        try:
            task()
        except Exception:  # noqa: BLE001
            traceback.print_exc()
            sys.stdout.flush()
            os._exit(1)

    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread
