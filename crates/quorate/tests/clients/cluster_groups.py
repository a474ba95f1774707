"""redis-py as a client of Redis Cluster with two groups: no command fails while the first machine dies. Arguments: the ports of the proxies."""

import sys

from redis.cluster import ClusterNode, RedisCluster

db = RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", int(port)) for port in sys.argv[1:]])
assert (len(db.get_primaries()), len(db.get_replicas())) == (2, 4)
first = db.get_node_from_key("b").port

number = 0
while number < 100 or db.get_node_from_key("b").port == first:
    if number == 20:
        print("now", flush=True)
    assert db.set(f"key:{number}", number)
    assert int(db.get(f"key:{number}")) == number
    number += 1
keys = sorted(f"key:{at}".encode() for at in range(number))
assert sorted(db.scan_iter()) == keys
assert sorted(db.keys(target_nodes=RedisCluster.PRIMARIES)) == keys
assert db.dbsize(target_nodes=RedisCluster.PRIMARIES) == number
assert db.pipeline().incr("a").incr("b").execute() == [1, 1]
assert db.function_load("#!lua name=one\nredis.register_function('one', function() return 1 end)")
assert [db.fcall("one", 1, key) for key in "ab"] == [1, 1]
db.flushall()
assert db.dbsize(target_nodes=RedisCluster.PRIMARIES) == 0
print("all applications ok")
