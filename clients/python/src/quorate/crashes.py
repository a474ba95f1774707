"""Stops a command that crashes servers, like `crates/client/src/relay/crashes.rs`.

Such a command would crash the whole cluster if it was retried on one server after another. So a
command during which two servers have crashed is not sent to a third. The relay then probes the
command's sequence number. If the command has run, the client gets the stored reply. If not, the
probe uses up the number, so the command never runs.
"""

from __future__ import annotations

from collections import deque
from copy import copy

from .effect import Effect
from .frames import encoded, texts
from .reply import length_of
from .request import FOR_RELAY, Command, Role
from .state import ClientTransaction, ConnectionState, Probe, RelayState, Watch

# A command is stopped after this many crashes. A single crash almost always has another cause.
CRASHES_MAX = 2
STOPPED = (
    b"-ERR not executed: two servers have crashed during this command, so it was not sent to another one. "
    b"Their logs say why. If it was not the reason, send it again\r\n"
)
IN_DOUBT = (
    b"-INDOUBT the command may have run: two servers have crashed during it, so it was not sent to another one. "
    b"Their logs say why\r\n"
)
# The end of the error for a sequence number that another command has used.
TAKEN = b"used for another command"
STOPPED_ROLES = (Role.STOPPED, Role.STOPPED_EXEC, *FOR_RELAY)
# Settings, such as `SELECT` or `AUTH`, are never stopped. Every connection begins with them, so
# stopping them would not protect a server, and later commands would run in another database.
SETTINGS = (Role.SETTING, Role.LOGIN)


def waits(command: bytes) -> bool:
    """Whether the command can block for hours. A crash during that time may have another cause."""
    name, *words = [word[:32].lower() for word in texts(command)]
    takes = name.startswith(b"b") and (b"pop" in name or b"move" in name)
    return takes or b"wait" in name or b"block" in words


def count_crash(commands: list[Command], is_soon: bool) -> None:
    """Counts a crash for each command that the server has not answered."""
    for command in commands:
        if command.role in SETTINGS:
            continue
        counts = is_soon or not waits(command.data)
        command.crashes = command.crashes + 1 if counts else 1


def stop(relay: RelayState) -> bool:
    """Stops the commands during which too many servers have crashed, and returns whether there are
    any.

    A transaction is sent as a whole, so it is stopped as a whole.
    """
    commands = list(relay.commands)
    found = [
        place
        for place, command in enumerate(commands)
        if command.crashes >= CRASHES_MAX and command.role not in STOPPED_ROLES
    ]
    if not found:
        return False
    place, end = 0, found[-1] + 1
    if any(command.role is Role.WATCH for command in commands[:end]):
        # A transaction must not be sent without its `WATCH`, even if it has seen fewer crashes.
        commands[end:] = [one for command in commands[end:] for one in command.singles()]
        relay.commands = deque(commands)
        ends = [at + 1 for at, command in enumerate(commands) if command.role is Role.EXEC]
        end = max([end, *ends])
    while place < end:
        first = commands[place]
        if first.role is not Role.MULTI:
            if first.role not in STOPPED_ROLES + SETTINGS:
                _stop_one(first, relay.is_parallel, relay.stores_reads)
            place += 1
            continue
        last = relay.end_of_transaction(place)
        if last is None:
            relay.client_transaction = ClientTransaction.ABORTED
            last = len(commands) - 1
        else:
            relay.watch = Watch.NONE
        _stop_transaction(relay, commands[place : last + 1])
        place = last + 1
    relay.commands = deque(command for command in commands if not command.is_answered)
    return True


def _stop_one(command: Command, is_parallel: bool, stores_reads: bool) -> None:
    """Stops a command outside a transaction. Only a command in the log needs a probe."""
    # The write behind a stored read may have run. With parallel groups, the read may have several
    # parts.
    is_stored = stores_reads and not is_parallel and command.effect is Effect.READ
    is_plain_read = command.only_reads and not is_stored
    if not command.number or command.role is not Role.ORDINARY or is_plain_read:
        refuse(command, STOPPED)
    elif is_parallel and command.is_split_write:
        # A probe would return the reply of one group, although the other groups may not have run
        # their parts.
        refuse(command, IN_DOUBT)
    else:
        _stop_write(command, Role.STOPPED)


def _stop_write(command: Command, role: Role) -> None:
    """Stops a write that may have run. A `ONCE` is not probed: its session belongs to the client.
    """
    if command.is_once:
        refuse(command, IN_DOUBT)
    else:
        command.role = role


def _stop_transaction(relay: RelayState, commands: list[Command]) -> None:
    end = commands[-1]
    if end.role is not Role.EXEC or not end.sends:
        for command in commands:
            if command.role in (Role.EXEC, Role.DISCARD):
                command.abort()
            elif command.role not in FOR_RELAY:
                refuse(command, STOPPED)
        return
    transaction = [copy(command) for command in commands[:-1]]
    for command in commands[:-1]:
        refuse(command, b"+OK\r\n" if command.role is Role.MULTI else b"+QUEUED\r\n")
    if end.has_run:
        # The reply of the transaction is lost, but its settings are in effect.
        refuse(end, IN_DOUBT)
        for command in transaction:
            relay.remember(command, True)
    else:
        _stop_write(end, Role.STOPPED_EXEC)
        end.transaction = transaction


def _repeat_transaction(relay: RelayState) -> None:
    """Completes the reply of a transaction that has run. Its `EXEC` is the next command.

    The cluster stores only the replies to commands on keys, and none for commands such as `SELECT`
    or `PING`. So the relay sends the transaction again after `SESSION USE … WATCHED`. The server
    then runs no command on keys, adds the missing replies to the stored ones, and applies the
    settings to the connection.
    """
    end = relay.commands[relay.sent]
    for command in reversed(end.transaction):
        command.is_answered, command.crashes = True, CRASHES_MAX - 1
        relay.commands.insert(relay.sent, command)
    end.role, end.has_run, end.crashes, end.transaction = Role.EXEC, True, CRASHES_MAX - 1, ()
    relay.watch = Watch.LOST
    relay.state = ConnectionState.AWAITING_REPLIES


def refuse_transaction(relay: RelayState, error: bytes, has_begun: bool) -> None:
    """Refuses the rest of a transaction whose `MULTI` could not be sent.

    Otherwise, those commands would run one by one.
    """
    end = relay.end_of_transaction(0)
    commands = list(relay.commands)[: None if end is None else end + 1]
    for command in commands:
        if command.role not in FOR_RELAY:
            refuse(command, error)
    relay.commands = deque(command for command in relay.commands if not command.is_answered)
    if end is not None:
        relay.watch = Watch.NONE
    elif has_begun or commands:
        relay.client_transaction = ClientTransaction.ABORTED
    else:
        relay.client_transaction = ClientTransaction.NONE


def refuse(command: Command, answer: bytes) -> None:
    """Makes the relay answer the command without a server."""
    command.role, command.answer = Role.ANSWERED, answer * command.count


def ask_for_outcome(relay: RelayState, probe: Probe | None = None) -> None:
    """Sends a probe to find out whether the next command has run. The default is `ANSWER_OF_EXEC`
    for an `EXEC`, and otherwise `IS_FREE`.
    """
    command = relay.commands[relay.sent]
    if probe is None:
        is_exec = command.role is Role.STOPPED_EXEC
        probe = Probe.ANSWER_OF_EXEC if is_exec else Probe.IS_FREE
    words = [b"DISCARD"]
    if probe is Probe.IS_FREE:
        # The probe names the key of the command, because the client has the permission for that
        # key.
        words = [b"EXISTS", [*texts(command.data), b"quorate"][1]]
    session = relay.session or b""
    relay.to_server.append(encoded(b"ONCE", session, b"%d" % command.number, b"0", *words))
    relay.probe, relay.state = probe, ConnectionState.AWAITING_OUTCOME
    # The server counts the probe like any command, so its count no longer matches the relay's.
    relay.is_counted = False


def doubt_probe(relay: RelayState) -> None:
    """Ends the probing if the lost `DISCARD` may have used up the number.

    Another `EXISTS` would then find the number taken, and the relay would take the `OK` of that
    `DISCARD` for the reply of the command.
    """
    if relay.state is ConnectionState.AWAITING_OUTCOME and relay.probe is Probe.ANSWER:
        refuse(relay.commands[relay.sent], IN_DOUBT)


def on_outcome(relay: RelayState, reply: bytes, error: bytes | None) -> bytes | None:
    """Handles the reply to a probe. Returns the answer for the client, if the reply decides it."""
    probe = relay.probe
    if probe is Probe.IS_FREE:
        if error is None:
            return STOPPED
        has_run = error.endswith(TAKEN)
        ask_for_outcome(relay, Probe.ANSWER_OF_RUN if has_run else Probe.ANSWER)
        return None
    if reply == b"+OK\r\n" and probe is Probe.ANSWER_OF_EXEC:
        return STOPPED
    # A server uses up the number of a blocking command with `DISCARD` when its time is over.
    if reply == b"+OK\r\n" and relay.commands[relay.sent].blocks:
        return STOPPED
    if reply == b"+OK\r\n" and probe is Probe.ANSWER:
        return IN_DOUBT
    length = length_of(reply)
    transaction = relay.commands[relay.sent].transaction
    if length is not None and length + 1 < sum(command.count for command in transaction):
        _repeat_transaction(relay)
        return None
    # After `OOM`, the cluster has not recorded that the command must never run.
    return IN_DOUBT if error is not None and error.startswith(b"OOM") else reply
