"""Calls redis-py with its default settings. Arguments: the port, and the kind of call.

Makes one call for each key on the standard input, and prints its result or "error".
"""

import sys

import redis

port, kind = sys.argv[1:]
db = redis.Redis(port=int(port))
CALLS = {
    "single": db.incr,
    "pop": lambda key: int(db.lpop(key)),
    "pipeline": lambda key: db.pipeline(transaction=False).get(key).incr(key).execute()[1],
    "transaction": lambda key: db.pipeline().incr(key).execute()[0],
    "script": lambda key: db.eval("return redis.call('INCR', KEYS[1])", 1, key),
}

for line in sys.stdin:
    try:
        print(CALLS[kind](line.strip()), flush=True)
    except redis.RedisError as error:
        print("error", repr(error), flush=True)
