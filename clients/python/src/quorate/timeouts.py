"""A blocking command keeps its deadline across retries, like in `crates/client/src/relay/timeouts.rs`.

Each retry names the time that is left. The relay never answers nil itself, because an earlier attempt
may have taken an element. A server takes a command with another timeout for another command, and
refuses the retry if such an attempt has run. The relay then sends the earlier timeouts, one after the
other, until it gets the stored reply.
"""

from __future__ import annotations

import re

from .crashes import TAKEN
from .effect import Effect
from .frames import texts
from .request import Command, Timeout
from .state import RelayState

# A timeout is not shortened by fewer milliseconds than this.
SHORTENING_MS_MIN = 100
# The most timeouts with which a write is sent. Later retries keep the last timeout.
ATTEMPTS_MAX = 16
_seconds = re.compile(rb"(\d{1,9})(?:\.(\d*))?")
_milliseconds = re.compile(rb"\d{1,9}")


def _place_of_timeout(words: list[bytes]) -> tuple[int, bool] | None:
    """The index of the timeout among the words of a blocking command, and whether its unit is the
    second.
    """
    name = words[0].lower()
    if name not in (b"xread", b"xreadgroup"):
        return 1 if name in (b"blmpop", b"bzmpop") else len(words) - 1, True
    for place in range(1 if name == b"xread" else 4, len(words)):
        if words[place].lower() == b"streams":
            break
        if words[place].lower() == b"block":
            return place + 1, False
    return None


def timeout_of(relay: RelayState, command: Command) -> Timeout | None:
    """The timeout of a blocking command that enters the queue now. `None` if it has no deadline."""
    words = list(texts(command.data))
    found = _place_of_timeout(words)
    if found is None or found[0] >= len(words):
        return None
    place, is_in_seconds = found
    number = (_seconds if is_in_seconds else _milliseconds).fullmatch(words[place])
    if number is None:
        return None
    length_ms = int(number[1] + (number[2] or b"")[:3].ljust(3, b"0") if is_in_seconds else number[0])
    is_first = not any(other.blocks for other in reversed(relay.commands))
    since_ms = relay.now_ms if is_first else None
    return Timeout(place, is_in_seconds, length_ms, length_ms, since_ms) if length_ms else None


def begin_next_timeout(relay: RelayState) -> None:
    """Begins the timeout of the first blocking command in the queue, because an earlier one has ended."""
    command = next((one for one in relay.commands if one.blocks), None)
    if command is not None and command.timeout is not None and command.timeout.since_ms is None:
        command.timeout.since_ms = relay.now_ms


def shorten_timeout(relay: RelayState) -> None:
    """Gives the first blocking command in the queue the time that is left, because a connection
    begins.
    """
    command = next((one for one in relay.commands if one.blocks), None)
    # Another process repeats the commands of a saved session with their first timeouts.
    if command is None or command.timeout is None or relay.is_saved:
        return
    timeout = command.timeout
    if timeout.since_ms is None:
        timeout.since_ms = relay.now_ms
    # A timeout of 0 would never end.
    left_ms = max(timeout.length_ms - int(relay.now_ms - timeout.since_ms), 1)
    is_shorter = left_ms + SHORTENING_MS_MIN <= timeout.left_ms
    if not is_shorter or timeout.has_run or len(timeout.earlier) + 1 == ATTEMPTS_MAX:
        return
    if timeout.is_sent and command.effect >= Effect.WRITE:
        timeout.earlier.append(list(texts(command.data))[timeout.place])
    word = b"%d.%03d" % divmod(left_ms, 1000) if timeout.is_in_seconds else b"%d" % left_ms
    command.replace_word(timeout.place, word)
    timeout.left_ms, timeout.is_sent = left_ms, False


def try_earlier_timeout(command: Command, error: bytes) -> bool:
    """If this error says that an earlier attempt has run, gives the command the timeout of the next
    such attempt. Returns whether the command must be sent again.
    """
    timeout = command.timeout
    if timeout is None or not timeout.earlier or not error.endswith(TAKEN):
        return False
    timeout.has_run = True
    command.replace_word(timeout.place, timeout.earlier.pop(0))
    return True
