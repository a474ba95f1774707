"""A shop for `scripts/machines`: counts payments in four groups until its standard input ends.

Arguments: the kind of client, its name in the keys, the addresses, the authority's file, and the password.
Each line of input is answered with the figures so far.
"""

import json
import sys
import threading
import time

import quorate
import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry
from redis.sentinel import Sentinel

kind, name, addresses, authority, password = sys.argv[1:]
servers = [(address.split(":")[0], int(address.split(":")[1])) for address in addresses.split(",")]
secured = {"ssl": True, "ssl_ca_certs": authority, "username": "admin", "password": password}
db = {
    "library": lambda: quorate.Redis(addresses, **secured),
    "proxy": lambda: redis.Redis(*servers[0], socket_timeout=60, retry=Retry(NoBackoff(), 0)),
    "cluster": lambda: RedisCluster(startup_nodes=[ClusterNode(*server) for server in servers], **secured),
    "sentinel": lambda: Sentinel(servers, sentinel_kwargs=secured, **secured).master_for("mymaster"),
}[kind]()
keys = [f"{{{tag}}}{name}" for tag in "bcda"]
figures = {"paid": dict.fromkeys(keys, 0), "errors": 0, "wrong": 0, "pause": 0.0}
last = time.monotonic()
is_over = threading.Event()


def report():
    figures["pause"] = max(figures["pause"], time.monotonic() - last)
    print(json.dumps(figures), flush=True)


def listen():
    for _ in sys.stdin:
        report()
    is_over.set()


db.ping()
last = time.monotonic()
threading.Thread(target=listen, daemon=True).start()
while not is_over.wait(0.01):
    for key in keys:
        try:
            paid = db.incr(key)
        except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
            print(f"{name}: {error}", file=sys.stderr)
            figures["errors"] += 1
            continue
        figures["wrong"] += paid != figures["paid"][key] + 1
        figures["paid"][key] = paid
        figures["pause"], last = max(figures["pause"], time.monotonic() - last), time.monotonic()
report()
