"""Replays the scenarios on standard input with the Python relay.

`scenario.rs` describes the scenarios. The argument is the directory of the client library.
"""

import importlib
import sys
import types
from typing import Any

# The relay needs no redis-py, which the `__init__.py` of the package would import.
package = types.ModuleType("quorate")
package.__path__ = [sys.argv[1]]
sys.modules["quorate"] = package
frames, relays, replies, states = (
    importlib.import_module(f"quorate.{name}") for name in ("frames", "relay", "reply", "state")
)

NO_REPLY = {replies.NoReply.UNKNOWN: b"?unknown\r\n", replies.NoReply.UNSENT: b"?unsent\r\n"}


def execute(relay: Any, event: str, argument: str) -> None:
    data = argument.replace("^", "\r\n").encode()
    if event == "client":
        relay.pipeline(frames.Commands().feed(data))
    elif event == "server":
        if any(relay.received(part, count) is not None for part, count in frames.Replies().feed(data)):
            relay.lost()
    elif event == "connected":
        relay.connected(*([data] if data else []))
    elif event == "crashed":
        relay.crashed(argument == "soon")
    elif event == "lost":
        relay.lost(argument == "alive")
    elif event == "time":
        relay.now_ms = int(argument)
    elif event == "give up":
        relay.give_up()
    else:
        raise ValueError(event)


def result(relay: Any) -> list[str]:
    """The bytes for the server, the bytes for the client, and the state."""
    is_connected = relay.state is not states.ConnectionState.DISCONNECTED
    sent = b"".join(relay.to_server) if is_connected else b""
    answers = b"".join(NO_REPLY.get(answer, answer) for answer in relay.to_client)
    relay.to_server.clear()
    relay.to_client.clear()
    state = {
        "over": relay.is_over,
        "idle": relay.is_idle,
        "waiting": relay.is_waiting,
        "connected": is_connected,
        "connect": relay.needs_connection,
    }
    shown = [data.decode().replace("\r\n", "^") for data in (sent, answers)]
    return [*shown, " ".join(name for name, holds in state.items() if holds)]


def main() -> None:
    count, steps, relay = 0, list[str](), None
    for line in sys.stdin:
        event, argument, *expected = line.rstrip("\n").split("\t")
        if event == "seed":
            count, steps, relay = count + 1, [line], relays.Relay(int(expected[0]))
            continue
        steps.append(line)
        execute(relay, event, argument)
        found = result(relay)
        if found != expected:
            raise SystemExit(f"{''.join(steps)}The last step differs.\nRust:   {expected}\nPython: {found}")
    print(f"{count} scenarios are equal")


main()
