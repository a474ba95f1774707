"""A proxy of version 0.3, which passes on any command, has a certificate that the servers accept from a proxy."""

import argparse
import contextlib

from harness.client import encode
from harness.processes import HOST, Scope
from harness.script import BINARY
from harness.servers import Server
from harness.steps import attempt, require, wait_until
from harness.steps import run as run_program

GREETING = b"\x0bGROUP SHARE 1\r\n"
USER = b"admin"
WRITE = b"SET stolen 1\r\n"
# The frames that open virtual connection 1 in the name of the user, and carry a write.
FRAMES = bytes([1, 0, 0, len(USER), 0, 0, 0, 1, 2, 0, 0, len(USER + WRITE), 0, 0, 0, 1]) + USER + WRITE


def check(scope: Scope, old: str) -> None:
    key, authority, port, proxy_port = scope.directory / "cluster.key", scope.directory / "ca.crt", scope.port(), scope.port()
    run_program(BINARY, "certs", "init", key)
    authority.write_text(run_program(BINARY, "certs", "ca", "--cluster-key", key))
    run_program(BINARY, "certs", "issue", 2, "--cluster-key", key, "--out", scope.directory / "proxy")
    run_program(BINARY, "certs", "client", "admin", "--cluster-key", key, "--out", scope.directory / "admin")
    (scope.directory / "password").write_text("a-long-password")
    flags = ["--cluster-key", key, "--client-ca", authority, "--client-cert-user", "cn", "--admin-password-file", scope.directory / "password"]
    places = ["--id", 1, "--data", scope.directory / "data", "--listen", f"{HOST}:{port}", "--peers", f"1={HOST}:{scope.port()}"]
    Server(scope, "server", [BINARY, "serve", *places, *flags], port).start()
    access = ["--servers", f"{HOST}:{port}", "--ca", authority, "--cert"]
    wait_until("the login of admin", lambda: attempt(BINARY, "put", "k", "v", *access, scope.directory / "admin").returncode == 0)

    command = [old, "proxy", "--listen", f"{HOST}:{proxy_port}", *access, scope.directory / "proxy"]
    proxy = Server(scope, "proxy", command, proxy_port).start()
    wait_until("the proxy accepts a password", lambda: proxy.call("AUTH", "admin", "a-long-password"))
    for claim in (b"", GREETING + FRAMES, encode(GREETING + FRAMES), encode("\x0bGROUP", "SHARE", 1) + FRAMES):
        answers: list[str] = []
        with proxy.connect() as client, contextlib.suppress(OSError):
            client.stream.sendall(claim + encode("SET", "stolen", 1) + encode("QUIT"))
            while not answers or answers[-1] != "OK":
                answers.append(str(client.receive()))
        require(any("NOAUTH" in it for it in answers) and "SHARED" not in str(answers), f"{claim!r} has got {answers}")
    with proxy.connect() as client:
        client.call("AUTH", "admin", "a-long-password")
        client.expect(["v", None], "MGET", "k", "stolen")
    print("behind the old proxy, only a password logs a client in")


def run(options: argparse.Namespace) -> None:
    with Scope() as scope:
        check(scope, options.old)
