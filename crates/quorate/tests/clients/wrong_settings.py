"""A client whose settings cannot work says at once what is wrong, and does not wait for servers that never answer."""

import asyncio
import contextlib
import http.server
import itertools
import re
import socket
import socketserver
import ssl
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

import quorate.asyncio
from fake_cluster import Cluster, tls_with_new_certificate
from quorate import Redis
from redis import RedisError


def refused(servers, options):
    """The errors of both clients."""

    async def with_asyncio():
        return await quorate.asyncio.Redis(servers, **options).incr("n")

    for run in (lambda: Redis(servers, **options).incr("n"), lambda: asyncio.run(with_asyncio())):
        started = time.monotonic()
        try:
            run()
        except (RedisError, OSError, ValueError) as error:
            # A client that waits tries for 30 seconds. On a busy machine, all clients together need some of them.
            assert time.monotonic() - started < 20, (servers, options, error)
            yield f"{type(error).__name__}: {error}"
        else:
            raise AssertionError(f"{servers} {options} works")


def slow_at_first(tls):
    """The address of a server that serves with and without TLS, like Quorate, but hangs during every other handshake."""
    hangs = itertools.cycle((True, False))

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            first = self.request.recv(2, socket.MSG_PEEK)
            with contextlib.suppress(OSError):
                if first[:1] != b"\x16":
                    self.request.sendall(b"+PONG\r\n")
                elif first != b"\x16\x03" or not next(hangs):
                    tls.wrap_socket(self.request, server_side=True).close()
                while self.request.recv(4096):
                    pass

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_address[1]}"


def no_password_is_shown():
    urls = ["http://shop:sw0rdfish@host", "shop:sw0rdfish@host", "redis://shop:sw0r/dfish@host", "redis://shop:sw0r#dfish@host", "redis://:sw0r?dfish@host", "redis://shop:sw0rdfish@host:port", "redis://shop:sw0r,dfish@host:port", "redis://host?password=sw0rdfish&db=x", "redis://shop:sw0rdfish@[::1"]
    for kind in (Redis, quorate.asyncio.Redis):
        for create in (kind, kind.from_url):
            for url in urls:
                try:
                    create(url)
                except ValueError:
                    text = traceback.format_exc(limit=0)
                    assert not re.search("sw0r|dfish", text), text
                else:
                    raise AssertionError(f"{url} works")
        assert "sw0rdfish" not in repr(kind("host", username="shop", password="sw0rdfish"))


def main(folder):
    key, certificate, empty = (f"{folder}/{name}" for name in ("key", "certificate", "empty"))
    tls = tls_with_new_certificate(key, certificate, "DNS:elsewhere")
    open(empty, "w").close()

    class Quiet(http.server.BaseHTTPRequestHandler):
        def log_message(self, *_):
            pass

    web = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Quiet)
    threading.Thread(target=web.serve_forever, daemon=True).start()
    closed = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificate)
    closed.load_cert_chain(certificate, key)
    closed.verify_mode = ssl.CERT_REQUIRED
    encrypted, plain, redis = Cluster(tls).addresses, Cluster().addresses, Cluster()
    redis.has_sessions = False
    cases = [
        (encrypted, {"ssl": True}, "ssl_ca_certs"),
        (encrypted, {"ssl": True, "ssl_ca_certs": certificate, "ssl_check_hostname": True}, "127.0.0.1"),
        (encrypted, {"ssl": True, "ssl_ca_certs": empty}, "ssl_ca_certs"),
        (encrypted, {"ssl": True, "ssl_ca_certs": folder}, "ssl_ca_certs"),
        (encrypted, {"ssl": True, "ssl_ca_certs": f"{folder}/none"}, "ssl_ca_certs"),
        (Cluster(closed).addresses, {"ssl": True, "ssl_cert_reqs": "none"}, "ssl_certfile"),
        (plain.split(",")[0], {"ssl": True}, "does not use TLS"),
        (slow_at_first(tls), {"ssl": True}, "ssl_ca_certs"),
        (slow_at_first(tls), {"ssl": True, "socket_connect_timeout": None}, "ssl_ca_certs"),
        (redis.addresses, {}, "is a Redis server, not Quorate"),
        (f"127.0.0.1:{web.server_port}", {}, "does not speak the protocol of Redis"),
        ("one.invalid, two.invalid", {}, ".invalid:6379"),
        ("a:6379; b:6379", {}, "separated by commas"),
        ("a:6379 b:6379", {}, "separated by commas"),
        ("redis://a:6379", {}, "from_url"),
        ("a:99999", {}, "is not an address"),
    ]
    with ThreadPoolExecutor(len(cases)) as threads:
        running = [threads.submit(lambda case: list(refused(*case[:2])), case) for case in cases]
    for (servers, options, expected), errors in zip(cases, running):
        for error in errors.result():
            assert expected in error and "may have run" not in error, (servers, options, error)
    no_password_is_shown()
    print("all refused")


with tempfile.TemporaryDirectory() as folder:
    main(folder)
