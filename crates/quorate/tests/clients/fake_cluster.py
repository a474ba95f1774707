"""Servers in this process that keep the rules of sessions, and break when a test wants it."""

import socket
import ssl
import subprocess
import threading

WRITES = {"SET", "INCRBY", "RPUSH", "BLPOP", "XADD", "PUBLISH"}


class Lost(Exception):
    """The connection has ended."""


def text(value):
    return b"$-1\r\n" if value is None else b"$%d\r\n%s\r\n" % (len(value), value)


def array(items):
    return b"*%d\r\n%s" % (len(items), b"".join(items))


def tls_with_new_certificate(key, certificate, name):
    """Writes a key and a self-signed certificate for this name to these paths. Returns the context of a server."""
    options = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -subj /CN=test"
    options += f" -addext subjectAltName={name} -keyout {key} -out {certificate}"
    subprocess.run(["openssl", *options.split()], check=True, capture_output=True)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificate, key)
    return tls


class Server:
    def __init__(self, cluster):
        self.cluster = cluster
        self.is_silent = False
        self.connections = set()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            try:
                client, _ = self.listener.accept()
            except OSError:
                return
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.cluster.tls is not None:
                try:
                    client = self.cluster.tls.wrap_socket(client, server_side=True)
                except OSError:
                    continue
            connection = Connection(self, client)
            self.connections.add(connection)
            threading.Thread(target=connection.serve, daemon=True).start()

    def crash(self):
        """Ends as a process does: with all its sockets."""
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        self.cut()

    def cut(self):
        """Ends all connections. The server is well."""
        for connection in list(self.connections):
            connection.end()


class Cluster:
    """All servers share the data at once. `received` are the commands, also repeated ones."""

    def __init__(self, tls=None, servers=2):
        self.tls = tls
        self.changed = threading.Condition()
        self.values, self.lists, self.streams = {}, {}, {}
        self.replies, self.received = {}, []
        self.sessions = 0
        # From now on, the first ones are unknown, because their time is over.
        self.expired = 0
        # Those of Redis have none.
        self.has_sessions = True
        self.faults = {}
        # The server at which `cut` or `always cut` has last ended a connection.
        self.last_cutter = None
        # For the name of a command: the errors that its next attempts get.
        self.errors = {}
        self.servers = [Server(self) for _ in range(servers)]
        self.addresses = ",".join(f"127.0.0.1:{server.port}" for server in self.servers)

    def break_at(self, name, fault):
        """After the next command with this name has run, its answer is lost: `cut`, `always cut` or `silent`.

        With `crash`, its server ends before it runs, and so does each one that gets it again.
        """
        self.faults[name] = fault

    def cut(self):
        for server in self.servers:
            server.cut()

    def set_silent(self, is_silent):
        for server in self.servers:
            server.is_silent = is_silent

    def count(self, *words):
        with self.changed:
            return sum(command[: len(words)] == list(words) for command in self.received)

    def wait_until(self, condition):
        with self.changed:
            assert self.changed.wait_for(condition, 10)

    def tell(self, message):
        for server in self.servers:
            for connection in list(server.connections):
                message(connection)


class Connection:
    def __init__(self, server, client):
        self.server, self.cluster, self.client = server, server.cluster, client
        self.input = client.makefile("rb")
        self.session, self.next = None, 0
        self.channels, self.protocol, self.tracks = [], 2, False

    def end(self):
        self.server.connections.discard(self)
        try:
            self.client.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass

    def line(self):
        line = self.input.readline()
        if not line:
            raise Lost
        return int(line[1:])

    def serve(self):
        try:
            while True:
                words = []
                for _ in range(self.line()):
                    words.append(self.input.read(self.line()).decode())
                    self.input.read(2)
                words[0] = words[0].upper()
                self.answer(words)
        except ValueError:
            self.client.sendall(b"-ERR Protocol error\r\n")
            self.end()
        except (Lost, OSError):
            self.end()

    def send(self, data):
        if self.protocol == 3 and data in (b"$-1\r\n", b"*-1\r\n"):
            data = b"_\r\n"
        if not self.server.is_silent:
            self.client.sendall(data)

    def push(self, *items):
        kind = b">" if self.protocol == 3 else b"*"
        self.send(kind + array(items)[1:])

    def answer(self, words):
        cluster, name = self.cluster, words[0]
        if words == ["GROUP", "MAP"] and cluster.has_sessions:
            self.send(text(b'{"groups": {"1": {"cluster": "c"}}}'))
            return
        with cluster.changed:
            cluster.received.append(words)
            cluster.changed.notify_all()
            if cluster.errors.get(name):
                self.send(f"-{cluster.errors[name].pop(0)}\r\n".encode())
                return
        if cluster.faults.get(name) == "crash":
            self.server.crash()
            raise Lost
        number, self.next = (self.session, self.next), self.next + 1
        if self.session is None or name not in WRITES:
            reply = self.run(words, None)
        else:
            reply = cluster.replies.get(number) or self.run(words, number)
            cluster.replies[number] = reply
        fault = cluster.faults.get(name)
        if fault != "always cut":
            cluster.faults.pop(name, None)
        if fault in ("cut", "always cut"):
            cluster.last_cutter = self.server
            raise Lost
        if fault == "silent":
            self.server.is_silent = True
        self.send(reply)

    def run(self, words, number):
        cluster, (name, *rest) = self.cluster, words
        run = getattr(self, f"run_{name.lower()}", None)
        with cluster.changed:
            reply = run(number, *rest) if run else b"+OK\r\n"
            cluster.changed.notify_all()
            return reply

    # ---- commands ----

    def run_session(self, _, word, *rest):
        if not self.cluster.has_sessions:
            return b"-ERR unknown command 'SESSION', with args beginning with: 'OPEN'\r\n"
        if word == "OPEN":
            self.cluster.sessions += 1
            return text(b"session%d" % self.cluster.sessions)
        if word == "CLOSE":
            return b"+OK\r\n"
        if int(rest[0].removeprefix("session")) <= self.cluster.expired:
            return b"-SESSIONEXPIRED the session has ended\r\n"
        self.session, self.next = rest[0], int(rest[1])
        return b"+OK\r\n"

    def run_group(self, *_):
        return b"+OK\r\n" if self.cluster.has_sessions else b"-ERR unknown command 'GROUP'\r\n"

    def run_once(self, _, session, number, acknowledged, *words):
        """The number is free, because only commands that crash servers are asked for."""
        assert (session, int(number)) not in self.cluster.replies
        return b":0\r\n"

    def run_hello(self, _, protocol="2", *rest):
        self.protocol = int(protocol)
        fields = [text(b"proto"), b":%d\r\n" % self.protocol, text(b"server"), text(b"redis")]
        fields += [text(b"version"), text(b"8.0.0")]
        return (b"%3\r\n" if self.protocol == 3 else b"*6\r\n") + b"".join(fields)

    def run_client(self, _, word, *rest):
        if word == "TRACKING":
            self.tracks = rest[0] == "ON"
        return b"+OK\r\n"

    def run_exists(self, _, key):
        return b":%d\r\n" % (key in self.cluster.values)

    def run_get(self, _, key):
        return text(self.cluster.values.get(key))

    def set_value(self, key, value):
        self.cluster.values[key] = value
        invalid = [text(b"invalidate"), array([text(key.encode())])]
        self.cluster.tell(lambda other: other.tracks and other.push(*invalid))

    def run_set(self, _, key, value):
        self.set_value(key, value.encode())
        return b"+OK\r\n"

    def run_incrby(self, _, key, step):
        value = int(self.cluster.values.get(key, 0)) + int(step)
        self.set_value(key, b"%d" % value)
        return b":%d\r\n" % value

    def run_rpush(self, _, key, *values):
        self.cluster.lists.setdefault(key, []).extend(values)
        return b":%d\r\n" % len(self.cluster.lists[key])

    def run_blpop(self, number, key, seconds):
        """The element goes to the client, even if that has sent the command through another server meanwhile."""
        cluster = self.cluster
        values = cluster.lists.setdefault(key, [])

        def is_done():
            return values or number in cluster.replies or self not in self.server.connections

        cluster.changed.wait_for(is_done, float(seconds) or None)
        if self not in self.server.connections:
            raise Lost
        if number not in cluster.replies:
            pair = [text(key.encode()), text(values.pop(0).encode())] if values else None
            cluster.replies[number] = array(pair) if pair else b"*-1\r\n"
        return cluster.replies[number]

    def run_xadd(self, _, key, id, *fields):
        entries = self.cluster.streams.setdefault(key, [])
        entries.append((len(entries) + 1, fields))
        return text(b"%d-0" % len(entries))

    def run_xread(self, _, *words):
        block = int(words[words.index("BLOCK") + 1]) if "BLOCK" in words else None
        key, start = words[-2:]
        entries = self.cluster.streams.setdefault(key, [])
        # Without the id that the client should have asked for, it would miss entries.
        first = len(entries) - 1 if start == "+" else len(entries) if start == "$" else int(start.split("-")[0])
        first = max(first, 0)
        if block is not None:
            self.cluster.changed.wait_for(lambda: len(entries) > first, block / 1000 or None)
        found = [
            array([text(b"%d-0" % id), array([text(field.encode()) for field in fields])])
            for id, fields in entries[first:]
        ]
        if not found:
            return b"*-1\r\n"
        if self.protocol == 3:
            return b"%1\r\n" + text(key.encode()) + array(found)
        return array([array([text(key.encode()), array(found)])])

    def run_subscribe(self, _, *channels):
        for channel in channels[:-1]:
            self.subscribe(channel)
        return self.subscribe(channels[-1])

    def subscribe(self, channel):
        self.channels.append(channel)
        items = array([text(b"subscribe"), text(channel.encode()), b":%d\r\n" % len(self.channels)])
        return (b">" if self.protocol == 3 else b"*") + items[1:]

    def run_publish(self, _, channel, message):
        items = text(b"message"), text(channel.encode()), text(message.encode())
        self.cluster.tell(lambda other: channel in other.channels and other.push(*items))
        return b":1\r\n"
