"""A read takes effect before every later write of its connection, even if the relay must retry it.

A retry would run the read again, and see the writes that were sent behind it. So the relay sends a
write only if each read in flight is *stored*: after `SESSION USE … STORED`, reads pass through the
log, and the session keeps their replies. Otherwise, the write waits for the replies.

A stored read costs as much as a write. So the relay asks for that only while the client *mixes*,
which means that it sends writes behind unanswered reads. The mode changes only when nothing is in
flight.
"""

from __future__ import annotations

from collections.abc import Iterable

from .effect import NEVER_STORED, Effect, by_effect, effect_of
from .frames import is_special, texts
from .request import Command, Role, role_of
from .state import ClientTransaction, RelayState

# For how many milliseconds a client counts as mixing after it has sent a write behind an unanswered
# read.
MIXING_MS = 1_000
# While reads are stored, the relay lets the server forget the replies after this many commands,
# unless commands are in flight. The replies to reads can be large.
KEPT_READS_MAX = 32
# A read that cannot be stored needs a retry. So a caller that retries for fewer seconds than this
# gets no stored reads.
RETRY_MIN = 1.0
# The storing of reads ends before these commands. The commands of a client that listens have no
# numbers, a login ends the session, and a client that caches must not get an old reply.
_ENDS_STORING = (Role.LISTEN, Role.SETTING, Role.LOGIN)


def preview(
    relay: RelayState, parts: Iterable[tuple[bytes, int]]
) -> list[tuple[bytes, int, Effect]]:
    """Looks at the commands and runs that the client has sent together, before they enter the
    queue. Returns them with their effects.
    """
    if relay.client_transaction is ClientTransaction.NONE:
        relay.queued_effect = None
    runs: list[tuple[bytes, int, Effect]] = []
    for data, count in parts:
        if count == 1 and is_special(data):
            runs.append((data, 1, _effect_of_special(relay, data)))
        elif relay.queued_effect is None:
            runs += by_effect(data, count)
        else:
            _queue(relay, max(effect for _, _, effect in by_effect(data, count)))
            runs.append((data, count, Effect.NEITHER))
    has_read = has_write = is_mixed = False
    for _, _, effect in runs:
        if effect >= Effect.WRITE:
            has_write, is_mixed = True, has_read
        elif effect is Effect.READ:
            has_read = True
    if relay.mixes_briefly and not relay.commands:
        relay.mixes_until_ms = 0
    is_late = has_write and relay.has_read and relay.answered < relay.sent
    if is_late or is_mixed:
        is_new = relay.now_ms >= relay.mixes_until_ms
        relay.mixes_briefly = not is_late and (relay.mixes_briefly or is_new)
        relay.mixes_until_ms = relay.now_ms + MIXING_MS
    return runs


def _effect_of_special(relay: RelayState, data: bytes) -> Effect:
    """The effect of a command that can affect the connection. `EXEC` has the effect of its
    transaction.
    """
    words = [word.lower() for word in texts(data)]
    role, queued = role_of(words), relay.queued_effect
    uses_data = role in (Role.ORDINARY, Role.READ_NEW) or words[0] == b"once"
    effect = effect_of(data) if uses_data else Effect.NEITHER
    if role in (Role.EXEC, Role.DISCARD, Role.RESET):
        relay.queued_effect = None
        return max(effect, queued or Effect.NEITHER) if role is Role.EXEC else effect
    if queued is not None:
        _queue(relay, effect)
        return Effect.NEITHER
    if role is Role.MULTI:
        relay.queued_effect = Effect.NEITHER
    return effect


def _queue(relay: RelayState, effect: Effect) -> None:
    # Nothing blocks in a transaction.
    relay.queued_effect = max(relay.queued_effect or Effect.NEITHER, min(effect, Effect.WRITE))


def waits_for_reads(relay: RelayState, command: Command) -> bool:
    """Whether this command must wait until the commands in flight are answered."""
    least = Effect.READ if relay.stores_reads else Effect.WRITE
    return relay.has_unstored and command.effect >= least


def must_stop_storing(relay: RelayState, command: Command) -> bool:
    """Whether the storing of reads must end before this command."""
    ends = command.role in _ENDS_STORING and (command.role is Role.LISTEN or relay.is_counted)
    return ends and not relay.sends_transaction


def wants_storing(relay: RelayState) -> bool:
    """Whether reads are to be stored from the next command on. A retry keeps the mode of its first
    attempt.
    """
    if relay.sent == len(relay.commands):
        return False
    command = relay.commands[relay.sent]
    if command.number:
        is_wanted = relay.stores_reads
    else:
        is_wanted = relay.now_ms < relay.mixes_until_ms and not relay.has_old_session
    return is_wanted and _may_store(relay) and command.role not in _ENDS_STORING


def _may_store(relay: RelayState) -> bool:
    """In a saved session, another process must be able to count in the same way."""
    return not (relay.is_storing_refused or relay.is_impatient or relay.caches or relay.is_saved)


def must_renew(relay: RelayState, command: Command) -> bool:
    """Whether another `SESSION USE` must precede this command. Nothing is in flight."""
    if relay.sends_transaction or command.number:
        return False
    wants = wants_storing(relay)
    return wants != relay.stores_reads or wants and relay.kept >= KEPT_READS_MAX


def note_sent(relay: RelayState, effect: Effect, is_first: bool) -> None:
    """Records that a command with a number is sent. `is_first` says that nothing else is in
    flight.
    """
    if is_first:
        relay.has_read = relay.has_unstored = False
    if effect is Effect.READ:
        relay.has_read = True
        relay.has_unstored |= not relay.stores_reads
    elif effect in NEVER_STORED:
        relay.has_unstored = True
