"""redis-py with its defaults does SET, APPEND, GET against every port given. It keeps values, and portalocker has locks."""

import sys
from unittest import TestCase

import portalocker
import redis
from redis.cache import CacheConfig

for port in map(int, sys.argv[1:]):
    client = redis.Redis(port=port)
    key = f"redis-py:{port}"
    assert client.set(key, "hello") is True
    assert client.append(key, " world") == 11
    assert client.get(key) == b"hello world"
    with client.pipeline(transaction=False) as pipe:
        pipe.append(key, "!").get(key).delete(key).get(key)
        assert pipe.execute() == [12, b"hello world!", 1, None]
    assert client.pipeline(transaction=True).append(key, "x").get(key).execute() == [1, b"x"]
    client.close()

first, last = (redis.Redis(port=int(port), decode_responses=True) for port in (sys.argv[1], sys.argv[-1]))
first.set("redis-py:seen", "everywhere")
assert last.get("redis-py:seen") == "everywhere"

keeper = redis.Redis(port=int(sys.argv[-1]), protocol=3, cache_config=CacheConfig(), decode_responses=True)
for number in range(100):
    first.set("redis-py:kept", number)
    # Before it answers this, the server tells the client that the other key has changed.
    keeper.exists(f"redis-py:{number}")
    assert keeper.get("redis-py:kept") == str(number)
assert len(keeper.get_cache().collection) > 0
keeper.close()

# The lock belongs to the only subscriber of a channel.
locks = [portalocker.RedisLock("lock", connection=client, timeout=0.5) for client in (first, last)]
locks[0].acquire()
with TestCase().assertRaises(portalocker.AlreadyLocked):
    locks[1].acquire()
locks[0].release()
locks[1].acquire()
locks[1].release()
print("redis-py", redis.__version__, "ok")
