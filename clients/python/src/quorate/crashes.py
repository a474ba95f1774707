"""A command that ends a server would end all of them if it was sent to one after the other.

So a command during which two servers have crashed is not sent to a third. Its number shows whether it has run: if so, the client gets
its answer. If not, it never will. `crates/client/src/relay/crashes.rs` is the same in Rust.
"""

from __future__ import annotations

from collections import deque
from copy import copy

from .frames import encoded, texts
from .reply import length_of
from .request import FOR_RELAY, Command, Role
from .state import ClientTransaction, ConnectionState, Probe, RelayState, Watch

# This many servers may crash during a command. One crash has another reason almost always.
CRASHES_MAX = 2
STOPPED = (
    b"-ERR not executed: two servers have crashed during this command, so it was not sent to another one. "
    b"Their logs say why. If it was not the reason, send it again\r\n"
)
IN_DOUBT = (
    b"-INDOUBT the command may have run: two servers have crashed during it, so it was not sent to another one. "
    b"Their logs say why\r\n"
)
# The end of the error for a number that another command has.
TAKEN = b"used for another command"
STOPPED_ROLES = (Role.STOPPED, Role.STOPPED_EXEC, *FOR_RELAY)
# Each connection begins with these, so that stopping them would not protect a server. And the rest would run in another database.
SETTINGS = (Role.SETTING, Role.LOGIN)


def waits(command: bytes) -> bool:
    """Whether it can wait for hours, so that servers crash meanwhile for other reasons."""
    name, *words = [word[:32].lower() for word in texts(command)]
    takes = name.startswith(b"b") and (b"pop" in name or b"move" in name)
    return takes or b"wait" in name or b"block" in words


def count_crash(commands: list[Command], is_soon: bool) -> None:
    """A server has crashed instead of answering these."""
    for command in commands:
        if command.role in SETTINGS:
            continue
        counts = is_soon or not waits(command.data)
        command.crashes = command.crashes + 1 if counts else 1


def stop(relay: RelayState) -> bool:
    """Stops the commands during which too many servers have crashed, and returns whether there are any.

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
    place = 0
    while place <= found[-1]:
        first = commands[place]
        if first.role is not Role.MULTI:
            if first.role not in STOPPED_ROLES + SETTINGS:
                _stop_one(first)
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


def _stop_one(command: Command) -> None:
    """Only a write can have run, and it has a number."""
    if command.number and command.role is Role.ORDINARY and not command.only_reads:
        _stop_write(command, Role.STOPPED)
    else:
        refuse(command, STOPPED)


def _stop_write(command: Command, role: Role) -> None:
    """It may have run. `ONCE` has a number of the client, which only the client may ask about."""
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
        # Its reply is lost, but its settings hold.
        refuse(end, IN_DOUBT)
        for command in transaction:
            relay.remember(command, True)
    else:
        _stop_write(end, Role.STOPPED_EXEC)
        end.transaction = transaction


def _repeat_transaction(relay: RelayState) -> None:
    """The next command is the `EXEC` of a transaction that has run.

    The cluster has stored only the replies to its commands on keys, and none for commands such as `SELECT` or `PING`. So the transaction
    is sent again after `SESSION USE … WATCHED`. Then the server runs no command on keys, adds the missing replies to the stored ones, and
    changes the settings of the connection.
    """
    end = relay.commands[relay.sent]
    for command in reversed(end.transaction):
        command.is_answered, command.crashes = True, CRASHES_MAX - 1
        relay.commands.insert(relay.sent, command)
    end.role, end.has_run, end.crashes, end.transaction = Role.EXEC, True, CRASHES_MAX - 1, ()
    relay.watch = Watch.LOST
    relay.state = ConnectionState.AWAITING_REPLIES


def refuse_transaction(relay: RelayState, error: bytes, has_begun: bool) -> None:
    """`MULTI` could not be sent, so the rest of its transaction gets the same error. Otherwise, those commands would run one by one."""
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
    """The relay answers itself."""
    command.role, command.answer = Role.ANSWERED, answer * command.count


def ask_for_outcome(relay: RelayState, probe: Probe | None = None) -> None:
    """Asks whether the next command has run."""
    command = relay.commands[relay.sent]
    if probe is None:
        is_exec = command.role is Role.STOPPED_EXEC
        probe = Probe.ANSWER_OF_EXEC if is_exec else Probe.IS_FREE
    words = [b"DISCARD"]
    if probe is Probe.IS_FREE:
        # The client has a permission for its own key.
        words = [b"EXISTS", [*texts(command.data), b"quorate"][1]]
    session = relay.session or b""
    relay.to_server.append(encoded(b"ONCE", session, b"%d" % command.number, b"0", *words))
    relay.probe, relay.state = probe, ConnectionState.AWAITING_OUTCOME
    # If the server counts the commands on this connection, it counts the question, too.
    relay.is_counted = False


def on_outcome(relay: RelayState, reply: bytes, error: bytes | None) -> bytes | None:
    """The answer for the client, if this reply decides it."""
    probe = relay.probe
    if probe is Probe.IS_FREE:
        if error is None:
            return STOPPED
        has_run = error.endswith(TAKEN)
        ask_for_outcome(relay, Probe.ANSWER_OF_RUN if has_run else Probe.ANSWER)
        return None
    if reply == b"+OK\r\n" and probe is Probe.ANSWER_OF_EXEC:
        return STOPPED
    if reply == b"+OK\r\n" and probe is Probe.ANSWER:
        return IN_DOUBT
    length = length_of(reply)
    transaction = relay.commands[relay.sent].transaction
    if length is not None and length + 1 < sum(command.count for command in transaction):
        _repeat_transaction(relay)
        return None
    # Without memory, nothing can note that it never runs.
    return IN_DOUBT if error is not None and error.startswith(b"OOM") else reply
