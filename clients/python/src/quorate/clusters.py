"""Keeps a client with its cluster, like `crates/client/src/clusters.rs`.

An address can come to lead to another cluster. So each connection begins with `GROUP MAP`, which
names the cluster id of each group. That command needs no login, so it also keeps the password from
a server that demands TLS.
"""

from __future__ import annotations

import json
import os
import threading

from .frames import encoded
from .reply import error_of

QUESTION = encoded(b"GROUP", b"MAP")
# Is part of the error for a connection that must be encrypted.
DEMANDS_TLS = "use TLS"
# How Redis answers `QUESTION`. The next commands get errors that explain more.
OF_REDIS = ("ERR unknown command", "NOAUTH")


class Refused(OSError):
    """The server has answered `QUESTION` with an error."""


class KnownClusters:
    """The cluster ids that a client has found first."""

    def __init__(self) -> None:
        self._ids: dict[str, str] = {}
        # Why a server of another cluster was refused, unless a server was accepted since.
        self.rival = ""

    def accept(self, server: str, reply: bytes) -> None:
        """Accepts the reply to `QUESTION`, and learns its new groups. Raises `OSError` if the
        server must not be used.
        """
        if reply[:1] in (b"-", b"!"):
            error = error_of(reply).decode(errors="replace")
            if self._ids or not error.startswith(OF_REDIS):
                raise Refused(error)
            return
        try:
            found = json.loads(reply.partition(b"\n")[2])
            named = {group: members["cluster"] for group, members in found.get("groups", {}).items()}
            named.update(found.get("unlocated", {}))
            retired = set(found.get("retired", ()))
        except (ValueError, LookupError, TypeError, AttributeError):
            named, retired = {}, set()
        with _LOCK:
            shared = [(group, own) for group, own in sorted(self._ids.items()) if group in named]
            if not named or self._ids and not shared:
                raise OSError(f"{server} does not know this cluster yet")
            for group, own in shared:
                # Only a supervised machine names the ids that a restore has replaced.
                if named[group] != own and own not in retired:
                    self.rival = (
                        f"{server} belongs to another cluster: its group {group} has the cluster id "
                        f"{named[group]}, but this program has used {own}. If the cluster was restored "
                        "or replaced on purpose, restart the program"
                    )
                    raise OSError(self.rival)
            self._ids.update(named)
            self.rival = ""


def _renew_lock() -> None:
    global _LOCK
    _LOCK = threading.RLock()


# The threads of a pool connect at the same time. A child process must not inherit a held lock.
_LOCK = threading.RLock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_renew_lock)
