"""What a relay remembers."""

from __future__ import annotations

from collections import deque
from enum import Enum, auto
from itertools import islice

from .reply import Answer
from .request import Command, Role, Settings

# An idle session ends after this time, if the caller names no other. The next command then opens another one, and nothing is lost.
SESSION_TTL_MS = 600_000
# After this many commands, the server is told that it can forget their answers. It keeps at most 16 MiB.
KEPT_ANSWERS_MAX = 1_000


class ConnectionState(Enum):
    """The reply that the relay expects next from the server."""

    # There is no connection.
    DISCONNECTED = auto()
    # The replies to the setup of the connection: the caller's commands and the client's settings.
    AWAITING_SETUP = auto()
    # The reply to `SESSION CLOSE`, for a session that has grown too old. `SESSION OPEN` is already sent.
    AWAITING_SESSION_CLOSE = auto()
    # The reply to `SESSION OPEN`.
    AWAITING_SESSION_OPEN = auto()
    # The reply to `SESSION CLOSE`, for a session that cannot be saved because it lacks a group. The relay then leaves the server.
    AWAITING_PARTIAL_SESSION_CLOSE = auto()
    # The reply to `SESSION USE`.
    AWAITING_SESSION_USE = auto()
    # The last entry of a stream. Its id replaces a `$` in the client's `XREAD BLOCK`.
    AWAITING_LAST_ENTRY = auto()
    # The reply to a probe, which shows whether a command has run that was stopped after crashes.
    AWAITING_OUTCOME = auto()
    # The replies to the client's commands, if any are in flight. This is the normal state.
    AWAITING_REPLIES = auto()
    # Messages for a subscriber. Commands and replies pass unchanged, without sequence numbers.
    AWAITING_MESSAGES = auto()
    # The reply to the relay's own `PING` after the last subscription has ended. Messages can precede it.
    AWAITING_PONG = auto()


class ClientTransaction(Enum):
    """Whether the next command that the client sends belongs to a transaction."""

    NONE = auto()
    # The client has sent `MULTI`, and no `EXEC`, `DISCARD` or `RESET` since.
    OPEN = auto()
    # The relay has given up the beginning of the open transaction, so the rest must not run. The relay answers the rest itself.
    ABORTED = auto()


class Watch(Enum):
    """Whether the client watches keys."""

    NONE = auto()
    # The server of this connection knows about the `WATCH`.
    ACTIVE = auto()
    # The keys were watched on a connection that has ended, so they may have changed unnoticed. The next `SESSION USE` reports this with `WATCHED`.
    LOST = auto()


class ReplyMode(Enum):
    """The modes of `CLIENT REPLY`. The relay implements this command itself, because it needs every reply."""

    ON = b"on"
    OFF = b"off"
    # The client wants no reply to its next command only.
    SKIP = b"skip"


class Probe(Enum):
    """A question about a stopped command. Each takes its number, so that it never runs if it has not run yet."""

    # `EXISTS` gets its usual answer only if the number was free.
    IS_FREE = auto()
    # `DISCARD` gets the answer of what has run, and else `OK`. So `OK` says that the command has run, …
    ANSWER_OF_RUN = auto()
    # … or has not run, because a transaction has another answer, …
    ANSWER_OF_EXEC = auto()
    # … or one of both: the client may not use `EXISTS`.
    ANSWER = auto()


class RelayState:
    """See the module."""

    def __init__(self, kept_answers_max: int = KEPT_ANSWERS_MAX) -> None:
        self.to_server: list[bytes] = []
        self.to_client: list[Answer] = []
        self.ttl_ms = SESSION_TTL_MS
        self.state = ConnectionState.DISCONNECTED
        # Commands that describe the connection and have no answer yet.
        self.setup_replies_missing = 0
        # What it has asked about a command that must not be sent again.
        self.probe: Probe | None = None
        # A command that asks for messages has no answer yet.
        self.is_subscribing = False
        # Of a client that listens: whether the first message has come, and whether the last command ends a subscription.
        self.has_first_reply = self.is_unsubscribing = False
        # Whether it has channels or patterns, and whether it has sharded channels, which a server counts separately.
        self.has_channels = self.has_shards = False
        # It has changed the connection, for example with `SELECT`. The relay does not know whether the server has accepted that, so it
        # cannot continue on another connection, even after the last subscription.
        self.is_pinned = False
        self.session: bytes | None = None
        # The caller's monotonic clock when the client sent its latest command, and when the session was requested.
        self.now_ms = self.session_since_ms = 0.0
        # The highest number that was sent in this session, …
        self.latest = 0
        # … and the highest one that another process may have sent.
        self.latest_elsewhere = 0
        # Another process may continue the session.
        self.is_saved = False
        # It waits for the session that the client wants to save.
        self.is_beginning = False
        self.kept_max = kept_answers_max
        # Commands since the last `SESSION USE`.
        self.kept = 0
        # The server counts the commands on this connection.
        self.is_counted = False
        # Those without an answer, and those of a transaction that has not ended.
        self.commands: deque[Command] = deque()
        # How many of them were sent on this connection, …
        self.sent = 0
        # … how many answered, and how many answers the next one has, if it consists of several.
        self.answered = self.partial_replies = 0
        # What is sent next belongs to a transaction.
        self.sends_transaction = False
        # `MULTI` was answered, and its transaction has not ended.
        self.is_queueing = False
        self.settings = Settings()
        self.watch = Watch.NONE
        self.client_transaction = ClientTransaction.NONE
        self.reply_mode = ReplyMode.ON
        self.is_over = False

    @property
    def caches(self) -> bool:
        """The client caches keys, so that it must hear of every change."""
        return self.settings.has_cache

    @property
    def last_session(self) -> bytes | None:
        """The session that ends with the client."""
        return self.session if self.is_counted and not self.is_saved else None

    @property
    def is_idle(self) -> bool:
        """Whether nothing waits for an answer."""
        return not self.commands or all(command.is_answered for command in self.commands)

    @property
    def is_listening(self) -> bool:
        """Whether the client waits for messages."""
        return self.is_subscribing or self.state in (
            ConnectionState.AWAITING_MESSAGES,
            ConnectionState.AWAITING_PONG,
        )

    def was_idle(self) -> None:
        """The connection was idle for a while, so it may have ended unnoticed, and the session may have expired.

        The next command is sent only after the server has confirmed the session. Otherwise, nothing would show that the command has not run.
        """
        # A saved session lives for a day, and the server must keep its answers until the next state is saved.
        if (
            self.state is ConnectionState.AWAITING_REPLIES
            and not self.commands
            and not self.is_saved
        ):
            self.kept = max(self.kept, self.kept_max)

    @property
    def has_old_session(self) -> bool:
        """Whether half of the session's TTL has passed, so that no write may begin in this session.

        If a retry found the session expired, nothing would show whether the first attempt has run. A saved session cannot be replaced.
        """
        is_old = self.now_ms - self.session_since_ms > self.ttl_ms / 2
        return is_old and self.session is not None and not self.is_saved

    @property
    def gets_messages(self) -> bool:
        return (
            self.state is ConnectionState.AWAITING_PONG
            or self.state is ConnectionState.AWAITING_MESSAGES
            and self.has_first_reply
        )

    @property
    def needs_connection(self) -> bool:
        """Whether it needs a connection and has none."""
        if self.state is not ConnectionState.DISCONNECTED or self.is_over:
            return False
        return not self.is_idle or self.caches or self.is_beginning

    @property
    def is_waiting(self) -> bool:
        """Whether an answer to something that was sent is missing. The server may need time for it, but must not be silent."""
        if self.state is ConnectionState.AWAITING_REPLIES:
            return self.answered < self.sent
        return self.state is not ConnectionState.DISCONNECTED

    def end_of_transaction(self, place: int) -> int | None:
        """The place of the first command from this place on that ends a transaction."""
        ends = (Role.EXEC, Role.DISCARD, Role.RESET)
        rest = enumerate(islice(self.commands, place, None), place)
        return next((at for at, command in rest if command.role in ends), None)

    def remember(self, command: Command, is_in_transaction: bool) -> None:
        """This command has run. If it is a setting, each connection begins with it from now on."""
        if command.role not in (Role.SETTING, Role.LOGIN):
            return
        if not (is_in_transaction and command.selects_no_database):
            self.settings.remember(command)
        if command.role is Role.LOGIN:
            # A session belongs to one user.
            self.session, self.latest, self.is_counted = None, 0, False
