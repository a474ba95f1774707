"""Classifies the commands of the client by their role for the connection."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from .effect import Effect
from .frames import each_command, encoded, leading_reads, split_commands, texts


class Role(Enum):
    """How a command affects the connection."""

    # The command does not affect the connection.
    ORDINARY = auto()
    MULTI = auto()
    EXEC = auto()
    DISCARD = auto()
    WATCH = auto()
    UNWATCH = auto()
    # The command configures the connection, so every new connection begins with it.
    SETTING = auto()
    LOGIN = auto()
    # Commands pass without sequence numbers from here on: the client monitors, or numbers its
    # commands itself with `SESSION USE`.
    LISTEN = auto()
    # The command begins or ends subscriptions.
    SUBSCRIPTION = auto()
    # `CLIENT CACHING YES`, which belongs to the next command.
    CACHING = auto()
    # `ACL SETUSER` or `ACL DELUSER`, whose reply no session stores.
    CHANGE_OF_USERS = auto()
    # `XREAD BLOCK`, which can wait for entries that are added after the call.
    READ_NEW = auto()
    # `CLIENT REPLY`
    CLIENT_REPLY = auto()
    RESET = auto()
    QUIT = auto()
    # Servers have crashed during the command, so it is not retried. It may have run.
    STOPPED = auto()
    STOPPED_EXEC = auto()
    # The relay answers without a server.
    ANSWERED = auto()


ROLES = {
    b"multi": Role.MULTI,
    b"exec": Role.EXEC,
    b"discard": Role.DISCARD,
    b"watch": Role.WATCH,
    b"unwatch": Role.UNWATCH,
    b"auth": Role.LOGIN,
    b"select": Role.SETTING,
    b"monitor": Role.LISTEN,
    b"reset": Role.RESET,
    b"quit": Role.QUIT,
}
# The subcommands of `CLIENT` that are settings. The others are not repeated on a new connection.
CLIENT_SETTINGS = (b"setname", b"setinfo", b"tracking", b"no-evict", b"no-touch")
# With these notifications, a server that shuts down would send the client away from the relay.
NO_NOTIFICATIONS = (
    b"-ERR this connection goes to another server by itself, "
    b"so it needs no CLIENT MAINT_NOTIFICATIONS\r\n"
)
# After `SESSION AT`, the server would count differently than the relay.
OWN_NUMBERS = b"-ERR SESSION AT must follow SESSION USE\r\n"
REFUSALS = {(b"client", b"maint_notifications"): NO_NOTIFICATIONS, (b"session", b"at"): OWN_NUMBERS}
# The relay answers these commands itself.
FOR_RELAY = (Role.RESET, Role.QUIT, Role.CLIENT_REPLY, Role.ANSWERED)
# The numbers of the databases of a server.
DATABASES = [b"%d" % number for number in range(16)]


def role_of(words: list[bytes]) -> Role:
    """The role of a command. `words` are in lower case."""
    name, first = words[0], words[1] if len(words) > 1 else b""
    if name.endswith(b"subscribe"):
        return Role.SUBSCRIPTION
    if name == b"session" and first == b"use":
        return Role.LISTEN
    if name == b"acl" and first in (b"setuser", b"deluser"):
        return Role.CHANGE_OF_USERS
    if words[:3] == [b"client", b"caching", b"yes"]:
        return Role.CACHING
    if name == b"multi" and len(words) > 1:
        # The server refuses `MULTI` with arguments, so no transaction begins.
        return Role.ORDINARY
    if name == b"hello":
        return Role.LOGIN if b"auth" in words else Role.SETTING
    if name == b"client" and first in CLIENT_SETTINGS:
        return Role.SETTING
    if (name, first) in REFUSALS:
        return Role.ANSWERED
    if name == b"once" and words[4:5] == [b"exec"]:
        return Role.EXEC
    if name == b"client" and first == b"reply" and words[2:3] in ([b"on"], [b"off"], [b"skip"]):
        return Role.CLIENT_REPLY
    if name == b"xread" and b"block" in words:
        return Role.READ_NEW
    return ROLES.get(name, Role.ORDINARY)


def setting_name(words: list[bytes]) -> bytes:
    """The name of a setting. A later setting with the same name replaces it. `words` are in lower
    case.
    """
    length = 1
    if words[0] == b"hello" and b"auth" in words:
        # A later `HELLO` without `AUTH` must not replace this login.
        return b"hello auth"
    if words[0] == b"client":
        # Several `CLIENT TRACKING` commands can be in effect at once.
        length = {b"setinfo": 3, b"tracking": len(words)}.get(words[1], 2)
    return b" ".join(words[:length])


class Settings(dict[bytes, tuple[bytes, bool]]):
    """The commands that every new connection begins with: name → (bytes, whether it is a login)."""

    has_cache = False

    @property
    def knows_messages(self) -> bool:
        """Whether the client has chosen RESP3, so that it can read push messages."""
        hellos = [data for name, (data, _) in self.items() if name.startswith(b"hello")]
        return bool(hellos) and list(texts(hellos[-1]))[1:2] == [b"3"]

    @property
    def logins(self) -> list[bytes]:
        """The commands with which the client has logged in."""
        return [data for data, is_login in self.values() if is_login]

    def remember(self, command: Command) -> None:
        words = [word.lower() for word in texts(command.data)]
        if len(words) == 1:
            # `HELLO` without arguments changes nothing, so it must not replace the chosen protocol.
            return
        name = setting_name(words)
        if name == b"client tracking off":
            for other in [other for other in self if other.startswith(b"client tracking")]:
                del self[other]
            self.has_cache = False
            return
        self.has_cache |= name.startswith(b"client tracking")
        if name == b"hello auth":
            # `HELLO … AUTH` replaces both the protocol and the login.
            self.pop(b"hello", None)
            self.pop(b"auth", None)
        self[name] = (command.data, command.role is Role.LOGIN)


@dataclass
class Timeout:
    """The timeout of a blocking command in the queue."""

    # The index of the timeout among the words of the command.
    place: int
    is_in_seconds: bool
    # The timeout that the client has named, and the timeout that the command names now.
    length_ms: int
    left_ms: int
    # When the wait began. Unknown if the command stood behind another blocking command.
    since_ms: float | None
    # The command was sent with its present timeout.
    is_sent: bool = False
    # The other timeouts with which the command may have run, oldest first.
    earlier: list[bytes] = field(default_factory=list)
    # An earlier attempt has run, so the timeout is no longer shortened.
    has_run: bool = False


class Command:
    """A command of the client, or a *run*: several ordinary commands with the same effect that
    were sent in a row.
    """

    __slots__ = (
        "answer",
        "closed",
        "count",
        "crashes",
        "effect",
        "has_run",
        "is_answered",
        "is_once",
        "is_silent",
        "number",
        "parts",
        "role",
        "sends",
        "timeout",
        "transaction",
    )

    def __init__(self, part: tuple[bytes, int], role: Role, effect: Effect, is_silent: bool) -> None:
        self.parts = [part]
        self.count = part[1]
        self.role = role
        self.effect = effect
        # The client has switched off the answer with `CLIENT REPLY`.
        self.is_silent = is_silent
        # The answer, if the relay answers without a server.
        self.answer = b""
        # The sequence number of the first command of the run; 0 if it has none.
        self.number = 0
        # How often the command was sent in this session.
        self.sends = 0
        # How many healthy servers have closed the connection instead of answering.
        self.closed = 0
        # How many servers have crashed instead of answering.
        self.crashes = 0
        # The client has the answer. The command stays in the queue because its transaction may have
        # to be retried from `MULTI` on.
        self.is_answered = False
        # For an `EXEC` that was stopped after crashes: the commands before it, from `MULTI` on.
        self.transaction: Sequence[Command] = ()
        # This `EXEC` is known to have run, and is sent again only for its complete reply.
        self.has_run = False
        # The command is `ONCE`, which runs in a session of the client instead of the relay's
        # session. It is never part of a run.
        self.is_once = False
        # Set for a blocking command with a deadline.
        self.timeout: Timeout | None = None

    @property
    def data(self) -> bytes:
        return b"".join([data for data, _ in self.parts])

    @property
    def only_reads(self) -> bool:
        """Whether the command certainly changes nothing."""
        return self.role is Role.ORDINARY and leading_reads(self.data) == self.count

    @property
    def changes_settings(self) -> bool:
        """Whether the command changes how later commands run."""
        own = self.role in (Role.SETTING, Role.LOGIN, Role.RESET)
        return own or any(command.changes_settings for command in self.transaction)

    @property
    def selects_no_database(self) -> bool:
        """Whether the command is a `SELECT` of a database that does not exist. In a transaction,
        the server still queues such a `SELECT`, and the other commands run.
        """
        words = [*texts(self.data), b""]
        return words[0].lower() == b"select" and words[1] not in DATABASES

    @property
    def blocks(self) -> bool:
        """Whether the command may wait for an element or an entry. Nothing blocks in a transaction."""
        is_read = self.role is Role.READ_NEW and self.effect is not Effect.NEITHER
        return is_read or self.effect is Effect.BLOCKING_WRITE

    @property
    def is_split_write(self) -> bool:
        """Whether the command is a write that a proxy with parallel groups may split by group."""
        return next(texts(self.parts[0][0])).lower() in (b"mset", b"del", b"unlink")

    @property
    def names_session(self) -> bool:
        """Whether a `SESSIONEXPIRED` for this command refers to a session of the client instead of
        the relay's session.
        """
        return next(texts(self.parts[0][0])).lower() in (b"once", b"session")

    def singles(self) -> list[Command]:
        """Splits the run into single commands."""
        if self.count == 1:
            return [self]
        parts = enumerate(each_command(self.data))
        return [self._copy([(data, 1)], 1, at) for at, data in parts]

    def _copy(self, parts: list[tuple[bytes, int]], count: int, at: int) -> Command:
        """A run of these parts, which begin at command number `at` of this run."""
        other = Command(parts[0], self.role, self.effect, self.is_silent)
        other.parts, other.count = parts, count
        other.sends, other.crashes, other.is_answered = self.sends, self.crashes, self.is_answered
        other.closed = 0 if at else self.closed
        other.number = self.number + at if self.number else 0
        return other

    def abort(self) -> None:
        """Makes the relay answer this command itself, because its transaction was given up."""
        if self.role is Role.EXEC:
            self.answer = b"-EXECABORT Transaction discarded because of previous errors.\r\n"
        elif self.role is Role.DISCARD:
            self.answer = b"+OK\r\n"
        elif self.role in (Role.RESET, Role.QUIT, Role.CLIENT_REPLY):
            return
        else:
            self.answer = b"+QUEUED\r\n"
        self.role = Role.ANSWERED

    def split(self, count: int) -> Command:
        """Keeps the first `count` commands of the run, and returns the rest."""
        first, missing = [], count
        for at, (data, length) in enumerate(self.parts):
            if length > missing:
                head, tail = split_commands(data, missing)
                others = [(tail, length - missing), *self.parts[at + 1 :]]
                if missing:
                    first.append((head, missing))
                break
            first.append((data, length))
            missing -= length
        rest = self._copy(others, self.count - count, count)
        self.parts, self.count = first, count
        return rest

    def unknown_start(self) -> tuple[bytes, int] | None:
        """The key of the first stream or change feed that `XREAD` reads from `$`, and the index of
        that `$` among the words.

        A retry with `$` would miss the entries that were added since the first attempt.
        """
        words = list(texts(self.data))
        names = [word.lower() for word in words]
        if b"streams" not in names:
            return None
        keys = names.index(b"streams") + 1
        ids = keys + (len(words) - keys) // 2
        for place in range(ids, len(words)):
            if words[place] == b"$":
                return words[place + keys - ids], place
        return None

    def start_after(self, reply: bytes) -> None:
        """Replaces the first `$` by the id of the stream's last entry, taken from this reply to
        `XREAD … +`.
        """
        start = self.unknown_start()
        if start is None or reply[:1] in (b"-", b"!"):
            # The command is sent unchanged, and the server answers it with the same error.
            self.role = Role.ORDINARY
            return
        found = list(texts(reply))
        self.replace_word(start[1], found[1] if len(found) > 1 else b"0-0")

    def replace_word(self, place: int, word: bytes) -> None:
        words = list(texts(self.data))
        words[place] = word
        self.parts = [(encoded(*words), 1)]
