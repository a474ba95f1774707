"""The state of a relay, on which the modules for sending, receiving, crashes and subscribers
work.
"""

from __future__ import annotations

from collections import deque
from enum import Enum, auto
from itertools import islice

from .effect import Effect
from .frames import encoded
from .reply import Answer
from .request import Command, Role, Settings

# The default TTL of a session. If an idle session expires, the next command opens another session,
# and nothing is lost.
SESSION_TTL_MS = 600_000
# After this many commands, the relay sends `SESSION USE` again, so that the server can forget their
# stored replies. The server stores at most 64 MiB of replies.
KEPT_ANSWERS_MAX = 1_000
# The most released sessions that wait for the caller. Further sessions are left to expire.
RELEASED_MAX = 64


class ConnectionState(Enum):
    """The reply that the relay expects next from the server."""

    # There is no connection.
    DISCONNECTED = auto()
    # The replies to the setup of the connection: the commands given to `connected`, such as a
    # login, and the client's settings.
    AWAITING_SETUP = auto()
    # The reply to `SESSION CLOSE`, for a session that has grown too old. `SESSION OPEN` is already
    # sent.
    AWAITING_SESSION_CLOSE = auto()
    # The reply to `SESSION OPEN`.
    AWAITING_SESSION_OPEN = auto()
    # The reply to `SESSION CLOSE`, for a new session that lacks one group of a sharded cluster
    # because that group is down. A session that the application saves for a restart needs all
    # groups, so the relay then leaves the server.
    AWAITING_PARTIAL_SESSION_CLOSE = auto()
    # The reply to `SESSION USE`.
    AWAITING_SESSION_USE = auto()
    # The last entry of a stream. Its id replaces a `$` in the client's `XREAD BLOCK`.
    AWAITING_LAST_ENTRY = auto()
    # The reply to a probe, which finds out whether a command has run. The relay probes a command
    # that it no longer retries because servers have crashed during it.
    AWAITING_OUTCOME = auto()
    # The replies to the client's commands, if any are in flight. This is the normal state.
    AWAITING_REPLIES = auto()
    # Anything, for a client that listens. Commands and replies pass unchanged, without sequence
    # numbers.
    AWAITING_MESSAGES = auto()


class ClientTransaction(Enum):
    """Whether the next command that the client sends belongs to a transaction."""

    NONE = auto()
    # The client has sent `MULTI`, and no `EXEC`, `DISCARD` or `RESET` since.
    OPEN = auto()
    # The relay has given up the beginning of the open transaction, so the rest must not run. The
    # relay answers the rest itself.
    ABORTED = auto()


class Watch(Enum):
    """Whether the client watches keys."""

    NONE = auto()
    # The server of this connection knows about the `WATCH`.
    ACTIVE = auto()
    # The keys were watched on a connection that has ended, so they may have changed unnoticed. The
    # next `SESSION USE` reports this with `WATCHED`.
    LOST = auto()


class ReplyMode(Enum):
    """The modes of `CLIENT REPLY`. The relay implements this command itself, because it needs every
    reply.
    """

    ON = b"on"
    OFF = b"off"
    # The client wants no reply to its next command only.
    SKIP = b"skip"


class Probe(Enum):
    """A harmless command that is sent with the sequence number of a stopped command.

    A probe uses up the number, so the stopped command never runs if it has not run yet. All probes
    but the first are `DISCARD`, which gets the stored reply if the command has run, and otherwise
    `OK`.
    """

    # `EXISTS` gets a normal reply only if the sequence number was unused.
    IS_FREE = auto()
    # `DISCARD` after `EXISTS` has shown that the command has run. `OK` is the stored reply.
    ANSWER_OF_RUN = auto()
    # `DISCARD` for an `EXEC`, whose reply is never `OK`. `OK` means that the transaction has not
    # run.
    ANSWER_OF_EXEC = auto()
    # `DISCARD` after `EXISTS` was refused, for example without the permission. `OK` proves nothing.
    ANSWER = auto()


class RelayState:
    """The fields of a relay, and the properties that its caller reads."""

    def __init__(self, kept_answers_max: int = KEPT_ANSWERS_MAX) -> None:
        self.to_server: list[bytes] = []
        self.to_client: list[Answer] = []
        self.ttl_ms = SESSION_TTL_MS
        # The caller retries too briefly for stored reads.
        self.is_impatient = False
        self.state = ConnectionState.DISCONNECTED
        # In `AWAITING_SETUP`: how many replies are missing.
        self.setup_replies_missing = 0
        # In `AWAITING_OUTCOME`: the probe that was sent.
        self.probe: Probe | None = None
        # The client has sent a command that subscribes or listens at some time.
        self.has_listened = False
        # In `AWAITING_MESSAGES`: whether the first reply has come.
        self.has_first_reply = False
        # The numbers of the client's subscriptions on this connection, and whether there is any.
        self.channels = self.patterns = self.sharded_channels = 0
        self.is_subscribed = False
        # How many confirmations the oldest command in flight has.
        self.confirmations = 0
        # The client was subscribed or listening when a connection ended. It is disconnected as soon
        # as the queue is empty.
        self.has_missed_messages = False
        # For each session that the relay no longer uses, the commands that close it. The caller
        # sends them on a connection of their own.
        self.released: list[list[bytes]] = []
        # The previous session, until the server has answered its `SESSION CLOSE`.
        self.replaced: bytes | None = None
        self.session: bytes | None = None
        # The caller's monotonic clock at the client's latest command or when the connection began,
        # and when the session was requested.
        self.now_ms = self.session_since_ms = 0.0
        # The highest sequence number that was sent in this session.
        self.latest = 0
        # The highest sequence number that another process may have sent in this session.
        self.latest_elsewhere = 0
        # Another process may continue the session.
        self.is_saved = False
        # The relay waits for the session that the client wants to save.
        self.is_beginning = False
        self.kept_max = kept_answers_max
        # The number of commands since the last `SESSION USE`. The server keeps their replies.
        self.kept = 0
        # The size of the replies that the session has stored since the relay last acknowledged them.
        self.stored_bytes = 0
        # The next reply answers the relay's acknowledgement, whatever the connection state.
        self.awaits_acknowledgement = False
        # The server has accepted `SESSION USE`, so it numbers the commands on this connection as
        # the relay does.
        self.is_counted = False
        # The queue: unanswered commands, and the answered commands of an open transaction.
        self.commands: deque[Command] = deque()
        # How many elements of the queue were sent on this connection. An element is a command, or a
        # run of ordinary commands.
        self.sent = 0
        # How many elements of the queue were answered on this connection, and how many commands of
        # the next element have their replies.
        self.answered = self.partial_replies = 0
        # `MULTI` was sent on this connection, but not yet the end of its transaction.
        self.sends_transaction = False
        # The server has accepted `MULTI`, and has not yet answered the end of the transaction.
        self.is_queueing = False
        # The server has refused a command of this transaction that was sent before.
        self.has_refused_retry = False
        self.settings = Settings()
        # The last answered command was `CLIENT CACHING YES`, which belongs to the next command.
        self.caches_next = False
        self.watch = Watch.NONE
        self.client_transaction = ClientTransaction.NONE
        self.reply_mode = ReplyMode.ON
        self.is_over = False
        # The latest `PING` with which the relay has tested its connection.
        self.own_ping: Command | None = None
        # The remaining fields belong to `read_order`.
        # A server has refused `STORED` or a read. The relay asks again in its next session.
        self.is_storing_refused = False
        # The last `SESSION USE` had `STORED`.
        self.stores_reads = False
        # The next reply answers a `SESSION USE` for which the relay has not waited.
        self.skips_reply = False
        # The greatest effect among the commands since `MULTI`; `None` outside of a transaction.
        self.queued_effect: Effect | None = None
        # The client counts as mixing until this time. If it has mixed only within pipelines, it
        # stops mixing when it has their answers.
        self.mixes_until_ms = 0.0
        self.mixes_briefly = False
        # Since nothing was in flight, the relay has sent a read that can be stored, and a command
        # that a retry would run again.
        self.has_read = self.has_unstored = False

    @property
    def caches(self) -> bool:
        """Whether the client caches keys, so that it must receive every invalidation."""
        return self.settings.has_cache

    @property
    def is_parallel(self) -> bool:
        """Whether the relay accepts parallel groups, which a proxy offers in the id of the session.

        A proxy may then split a command, and run a later command in one group although an earlier
        command fails in another group.
        """
        return self.session is not None and self.session.endswith(b",parallel")

    @property
    def is_restricted(self) -> bool:
        """Whether the client is a subscriber in RESP2. A server refuses its commands, except for
        `PING` and those about subscriptions. So they need no session.
        """
        return self.is_subscribed and not self.settings.knows_messages

    @property
    def is_idle(self) -> bool:
        """Whether every command has its answer."""
        return not self.commands or all(command.is_answered for command in self.commands)

    @property
    def owes_answer(self) -> bool:
        """Whether a command of the client lacks its answer."""
        return not self.is_idle and self.commands[-1] is not self.own_ping

    @property
    def is_listening(self) -> bool:
        """Whether the client waits for messages, or is about to."""
        return self.has_listened and (
            self.is_subscribed
            or self.has_missed_messages
            or self.state is ConnectionState.AWAITING_MESSAGES
            or any(command.role in (Role.SUBSCRIPTION, Role.LISTEN) for command in self.commands)
        )

    def was_idle(self) -> None:
        """Reports that the connection was idle for a while.

        The connection may have ended unnoticed, and the session may have expired. The relay sends
        the next command only after the server has confirmed the session. If the command were sent
        first and the session had expired, the relay could not tell whether the command has run.
        """
        # A saved session lives for a day, and the server must keep its answers until the next state
        # is saved.
        if (
            self.state is ConnectionState.AWAITING_REPLIES
            and not self.commands
            and not self.is_saved
        ):
            self.kept = max(self.kept, self.kept_max)

    @property
    def has_old_session(self) -> bool:
        """Whether half of the session's TTL has passed, so that no write may begin in this session.

        Otherwise the session could expire before a retry, and the relay could not tell whether the
        first attempt has run.
        A saved session cannot be replaced.
        """
        is_old = self.now_ms - self.session_since_ms > self.ttl_ms / 2
        return is_old and self.session is not None and not self.is_saved

    @property
    def passes_everything(self) -> bool:
        """Whether the server has begun to answer a client that listens."""
        return self.state is ConnectionState.AWAITING_MESSAGES and self.has_first_reply

    @property
    def needs_connection(self) -> bool:
        """Whether the relay needs a connection and has none."""
        if self.state is not ConnectionState.DISCONNECTED or self.is_over:
            return False
        return not self.is_idle or self.caches or self.is_beginning

    @property
    def is_waiting(self) -> bool:
        """Whether the relay expects a reply or a message. That may take long, but the caller must
        check the health of a silent server.
        """
        if self.state is ConnectionState.AWAITING_REPLIES:
            return self.answered < self.sent or self.is_subscribed
        return self.state is not ConnectionState.DISCONNECTED

    def end_of_transaction(self, place: int) -> int | None:
        """The place in the queue of the first command that ends a transaction, from `place` on."""
        ends = (Role.EXEC, Role.DISCARD, Role.RESET)
        rest = enumerate(islice(self.commands, place, None), place)
        return next((at for at, command in rest if command.role in ends), None)

    def remember(self, command: Command, is_in_transaction: bool) -> None:
        """Notes that this command has run. If the command is a setting, every later connection
        begins with it.
        """
        if command.role not in (Role.SETTING, Role.LOGIN):
            return
        if command.role is Role.LOGIN:
            # A session belongs to one user, so the commands after a login need another session.
            self.end_session()
        if not (is_in_transaction and command.selects_no_database):
            self.settings.remember(command)
        # A subscriber that has returned to RESP2 cannot repeat `SESSION USE`.
        self.is_counted &= not self.is_restricted

    def end_session(self) -> None:
        """Stops using the session, and releases it unless another process may continue it."""
        if not self.is_saved:
            self.release(self.session)
        self.session, self.latest, self.stored_bytes, self.is_counted = None, 0, 0, False

    def release(self, session: bytes | None) -> None:
        """Hands a session to the caller, which closes it on another connection."""
        if session is not None and len(self.released) < RELEASED_MAX:
            self.released.append([*self.settings.logins[-1:], encoded(b"SESSION", b"CLOSE", session)])
