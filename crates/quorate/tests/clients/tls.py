"""redis-py with TLS. Arguments: the port, the file of the authority, the directory with the client's certificate."""

import sys

import redis

port, ca, identity = sys.argv[1:]
certificate = {"ssl_certfile": f"{identity}/tls.crt", "ssl_keyfile": f"{identity}/tls.key"}
client = redis.Redis.from_url(f"rediss://127.0.0.1:{port}", ssl_ca_certs=ca, **certificate)
value = b"v" * 300_000
assert client.set("redis-py", value)
assert client.get("redis-py") == value
with client.pipeline() as pipe:
    assert pipe.incr("n").incr("n").execute() == [1, 2]
print("redis-py ok")
