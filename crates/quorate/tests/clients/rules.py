"""Runs the scripts of clients/rules with the relay of our client library. Arguments: the scripts.

With WRITE_RULES=1, it writes down what the relay does.
"""

import json
import os
import re
import sys
from pathlib import Path

from quorate.clusters import KnownClusters
from quorate.frames import Commands, Replies, encoded, texts
from quorate.leaving import close_session
from quorate.relay import Relay
from quorate.reply import FORGET, NoReply

ANSWERS = {
    FORGET: "forget all keys",
    NoReply.UNKNOWN: "no answer, may have run",
    NoReply.UNSENT: "no answer, has not run",
}


def command(text):
    """Splits at spaces, but not in quotes."""
    words = re.findall(r'(?:[^ "]|"[^"]*")+', text)
    return encoded(*[word.replace('"', "").encode() for word in words])


def encode(text):
    """`+OK`, `-ERR text`, `1`, `"text"`, `nil`, `[1, "a"]`, and `>["a"]` for a message. Returns the rest, too."""
    text = text.lstrip()
    if text[0] in "+-":
        return text.encode() + b"\r\n", ""
    if text[0] == '"':
        content, _, rest = text[1:].partition('"')
        return b"$%d\r\n%s\r\n" % (len(content), content.encode()), rest
    if text[0] == ">":
        reply, rest = encode(text[1:])
        return b">" + reply[1:], rest
    if text[0] == "[":
        items, text = [], text[1:]
        while not text.lstrip().startswith("]"):
            item, text = encode(text)
            items.append(item)
            text = text.lstrip().removeprefix(",")
        return b"*%d\r\n%s" % (len(items), b"".join(items)), text.lstrip()[1:]
    word = re.match(r"[^,\]]+", text)[0]
    return b"$-1\r\n" if word == "nil" else b":%s\r\n" % word.encode(), text[len(word) :]


def decode(frame):
    """The inverse of `encode`."""
    line, _, rest = frame.partition(b"\r\n")
    kind, text = line[:1].decode(), line[1:].decode()
    if kind in "+-":
        return kind + text, rest
    if kind == ":":
        return text, rest
    if text == "-1":
        return "nil", rest
    if kind == "$":
        return f'"{rest[: int(text)].decode()}"', rest[int(text) + 2 :]
    items = []
    for _ in range(int(text)):
        item, rest = decode(rest)
        items.append(item)
    return f"{kind.replace('*', '')}[{', '.join(items)}]", rest


class Run:
    """The relay, and what a driver does with it."""

    def __init__(self):
        self.relay = Relay()
        self.login = []
        self.is_connecting = False

    def execute(self, line):
        """Executes a line and returns what follows from it."""
        subject, _, what = line.partition(": ")
        lines = []
        if subject == "window":
            self.relay = Relay(int(what))
        elif subject == "retry for":
            self.relay.retry_for(int(what[:-2]))
        elif subject == "login":
            self.login = [command(what)]
        elif subject == "continue":
            self.relay.continue_session("" if what == "a new session" else what)
        elif subject == "application":
            if deferred := close_session(self.relay):
                self.relay.released.append(deferred)
        elif subject == "state":
            return [f"→ {self.relay.saved_state() or 'none'}"]
        elif subject == "client":
            self.relay.pipeline(Commands().feed(command(what)))
        elif subject == "pipeline":
            self.relay.pipeline(Commands().feed(b"".join(map(command, what.split(", ")))))
        elif what == "connected":
            self.is_connecting = False
            self.relay.connected(*self.login)
        elif subject == "server" and what.startswith("closed"):
            self.relay.lost(is_alive=what.endswith("alive"))
        elif subject == "server" and what.startswith("crashed"):
            self.relay.crashed(is_soon=what == "crashed")
        elif subject == "time" and what == "idle":
            self.relay.was_idle()
        elif subject == "time" and what.endswith(" s"):
            self.relay.now_ms = 1000 * int(what[:-2])
        elif subject == "time":
            self.relay.give_up()
        else:
            for data, count in Replies().feed(encode(what)[0]):
                if self.relay.received(data, count) is not None:
                    lines.append("→ leave the server")
                    self.relay.lost()
        return lines + self.outputs()

    def outputs(self):
        lines = []
        for data, count in Commands().feed(b"".join(self.relay.to_server)):
            words = list(texts(data))
            for _ in range(count):
                length = int(data[1 : data.index(b"\r")])
                shown = [word.decode() for word in words[:length]]
                lines.append("→ server: " + " ".join(f'"{word}"' if " " in word else word for word in shown))
                words = words[length:]
                data = data[len(encoded(*[word.encode() for word in shown])) :]
        while self.relay.released:
            commands = [b" ".join(texts(one)).decode() for one in self.relay.released.pop()]
            lines.append(f"→ another connection: {', '.join(commands)}")
        for answer in self.relay.to_client:
            shown = ANSWERS.get(answer)
            while shown is None and answer:
                reply, answer = decode(answer)
                lines.append(f"→ client: {reply}")
            if shown:
                lines.append(f"→ client: {shown}")
        self.relay.to_server.clear()
        self.relay.to_client.clear()
        if self.relay.is_over:
            lines.append("→ client: closed")
        if self.relay.needs_connection and not self.is_connecting:
            self.is_connecting = True
            lines.append("→ connect")
        return lines


for path in sys.argv[1:]:
    with open(path, encoding="utf-8") as file:
        script = file.read()
    run, done = Run(), []
    for line in script.splitlines():
        if line.startswith("→"):
            continue
        done.append(line)
        if not line:
            run = Run()
        elif not line.startswith("#"):
            done += run.execute(line)
    text = "\n".join(done) + "\n"
    if os.environ.get("WRITE_RULES"):
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
    elif text != script:
        import difflib

        difference = difflib.unified_diff(script.splitlines(), text.splitlines(), path, "the relay", n=8, lineterm="")
        raise SystemExit("\n".join(difference))

for case in json.loads(Path(sys.argv[1]).with_name("clusters.json").read_text(encoding="utf-8")):
    clusters = KnownClusters()
    for step in case["steps"]:
        found, refusal = json.dumps(step["map"]).encode(), None
        try:
            clusters.accept("host:1", b"$%d\r\n%s\r\n" % (len(found), found))
        except OSError as error:
            refusal = str(error)
        assert refusal == step["refusal"], (case["name"], refusal)
print(f"{len(sys.argv) - 1} scripts ok")
