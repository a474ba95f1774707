"""The relay answers `INDOUBT` itself if a command may have run, and no retry can find out, like
`crates/client/src/relay/doubts.rs`:

- A server refuses the retry of a write before it looks for the stored reply, because a permission
  was revoked or the cluster was split. That refusal alone would say that the write has not run.
- A change of the users has no stored reply. A retry would run it again, and could undo a newer
  change.
"""

from __future__ import annotations

from .crashes import refuse
from .effect import Effect
from .request import Command, Role
from .state import ConnectionState, RelayState

RETRY_REFUSED = b"-INDOUBT the command may have run, and its retry was refused: %s\r\n"
USERS_IN_DOUBT = (
    b"-INDOUBT the change of the users may have run, so it was not sent again. "
    b"Check the result with ACL LIST\r\n"
)
# A server or a proxy can send these errors although an earlier attempt has run.
EARLY_REFUSALS = (b"NOPERM", b"CROSSSLOT")


def doubt_refusal(relay: RelayState, command: Command, error: bytes) -> bytes | None:
    """The `INDOUBT` that replaces this error for a retry, if the command may have run."""
    is_early = error.startswith(EARLY_REFUSALS)
    relay.has_refused_retry |= is_early and relay.is_queueing
    is_aborted = error.startswith(b"EXECABORT") and (
        relay.has_refused_retry or any(one in error for one in EARLY_REFUSALS)
    )
    is_in_doubt = command.effect >= Effect.WRITE and (is_early or is_aborted)
    return RETRY_REFUSED % error if is_in_doubt else None


def _awaited_change_of_users(relay: RelayState) -> Command | None:
    """The change of the users that gets the next reply. Such a command is sent only when nothing is
    in flight.
    """
    is_awaited = relay.state is ConnectionState.AWAITING_REPLIES and relay.answered < relay.sent
    if not is_awaited or relay.is_queueing:
        return None
    command = relay.commands[relay.answered]
    return command if command.role is Role.CHANGE_OF_USERS else None


def note_temporary_error(relay: RelayState, error: bytes) -> None:
    """All temporary errors but `INDOUBT` show that a change of the users has not run."""
    command = _awaited_change_of_users(relay)
    if command is not None and not error.startswith(b"INDOUBT"):
        command.sends = 0


def doubt_change_of_users(relay: RelayState) -> None:
    """Keeps a change of the users from being sent again, because its connection has ended."""
    command = _awaited_change_of_users(relay)
    if command is not None and command.sends:
        refuse(command, USERS_IN_DOUBT)
