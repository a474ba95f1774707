"""The processor time of one server for each of the commands that applications send most."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from harness.client import encode
from harness.processes import processor_seconds
from harness.servers import Server
from harness.steps import run

# `redis-benchmark` replaces this word by a random number of twelve digits, below `KEYS`.
N = "__rand_int__"
KEYS = 100_000
VALUE = "v" * 100
CONNECTIONS = 16
PIPELINE = 16

WINDOW = """
local now = tonumber(ARGV[1])
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - 1000)
if redis.call('ZCARD', KEYS[1]) >= 100 then return 0 end
redis.call('ZADD', KEYS[1], now, ARGV[1])
redis.call('EXPIRE', KEYS[1], 900)
return 1
"""
DOCUMENT = """
local document = cjson.decode(redis.call('GET', KEYS[1]))
document.visits = document.visits + 1
return redis.call('SET', KEYS[1], cjson.encode(document))
"""
LOOP = "local x = 0 for i = 1, 1000 do x = x + i % 7 end return x"


def numbers(count: int) -> Iterator[str]:
    return (f"{number:012}" for number in range(count))


@dataclass(frozen=True)
class Row:
    name: str
    words: Sequence[object]
    # The commands of one measurement, which takes about a second.
    count: int
    # A command that runs as often before each measurement, to give this one something to change.
    refill: Sequence[object] = ()
    # Redis does not log this command, and Quorate must. So the row is left out of the mean.
    is_apart: bool = False


ROWS = [
    Row("`SET`", ["SET", f"k{N}", VALUE], 120_000),
    Row("`SET` with `EX`", ["SET", f"e{N}", VALUE, "EX", 900], 100_000),
    Row("`GET`", ["GET", f"k{N}"], 250_000),
    Row("`MGET` of 10 keys", ["MGET", *[f"k{N}"] * 10], 50_000),
    Row("`INCR`", ["INCR", f"n{N}"], 120_000),
    Row("`LPUSH`", ["LPUSH", "q", VALUE], 120_000),
    Row("`RPOP`", ["RPOP", "q"], 120_000, refill=["LPUSH", "q", VALUE]),
    Row("`LRANGE` of 100 elements", ["LRANGE", "list", 0, 99], 20_000),
    Row("`HSET` in small hashes", ["HSET", f"h{N}", "f", "v" * 20], 120_000),
    Row("`HSET` in a large hash", ["HSET", "big", N, 1], 120_000),
    Row("`HGET` among 50 fields", ["HGET", "hash", "field:25"], 250_000),
    Row("`HGETALL` of 50 fields", ["HGETALL", "hash"], 25_000),
    Row("`SADD`", ["SADD", "s", f"m{N}"], 120_000, refill=["DEL", "s"]),
    Row("`SMEMBERS` of 100", ["SMEMBERS", "set"], 30_000),
    Row("`ZADD`", ["ZADD", "z", N, f"m{N}"], 80_000),
    Row("`ZRANK`", ["ZRANK", "z", f"m{N}"], 200_000),
    Row("`ZRANGE` of 100, with scores", ["ZRANGE", "z", 1_000, 1_099, "WITHSCORES"], 12_000),
    Row("`ZPOPMIN`", ["ZPOPMIN", "p"], 50_000, refill=["ZADD", "p", N, f"m{N}{N}"]),
    Row("`XADD` with `MAXLEN ~`", ["XADD", "x", "MAXLEN", "~", 10_000, "*", "a", VALUE], 80_000),
    Row("`XRANGE` of 100 entries", ["XRANGE", "x", "-", "+", "COUNT", 100], 6_000),
    Row("`PFCOUNT` of an unchanged, dense key", ["PFCOUNT", "visitors"], 50_000),
    Row("`GEOSEARCH`, 3 km among 5,000 points", ["GEOSEARCH", "places", "FROMLONLAT", 13.4, 52.5, "BYRADIUS", 3, "km"], 25_000),
    Row("`SCAN` with `COUNT 100`", ["SCAN", 0, "COUNT", 100], 12_000),
    Row("script: a sliding window with four commands", ["EVAL", WINDOW, 1, f"w{N}", N], 35_000),
    Row("script: reads, changes and writes a JSON text", ["EVAL", DOCUMENT, 1, "document"], 40_000),
    Row("script: a loop with 1,000 additions", ["EVAL", LOOP, 0], 12_000),
    Row("`PFADD` that rarely changes anything", ["PFADD", "visitors", N], 150_000, is_apart=True),
    Row("`SETBIT` that changes nothing", ["SETBIT", "bits", 1_000, 1], 150_000, is_apart=True),
    Row("`PUBLISH`", ["PUBLISH", "channel", VALUE], 150_000, is_apart=True),
]


def contents(keys: int) -> Iterator[bytes]:
    """The commands that create what the rows read."""
    for number in numbers(keys):
        yield encode("SET", f"k{number}", VALUE)
        yield encode("ZADD", "z", number, f"m{number}")
        yield encode("PFADD", "visitors", number)
    for index, number in enumerate(numbers(100)):
        yield encode("RPUSH", "list", VALUE)
        yield encode("SADD", "set", f"m{number}")
        yield encode("XADD", "x", "*", "a", VALUE)
        yield encode("HSET", "hash", f"field:{index // 2}", "v" * 20)
    for index in range(5_000):
        yield encode("GEOADD", "places", 13 + index % 71 / 89, 52.25 + index // 71 / 141, f"place:{index}")
    yield encode("SET", "document", '{"name":"a name","visits":0,"tags":["new","paid"],"address":{"city":"a city","zip":"12345"}}')


def send(server: Server, words: Sequence[object], count: int) -> None:
    """`redis-benchmark` fails at the first error reply."""
    run("redis-benchmark", "-p", server.port, "-c", CONNECTIONS, "-P", PIPELINE, "-r", KEYS, "-n", count, "--csv", *words)


def measure(server: Server, row: Row, seconds: float) -> float:
    """The processor time of all threads for one command, in microseconds."""
    batch = CONNECTIONS * PIPELINE
    count = batch * max(1, round(row.count * seconds / batch))
    if row.refill:
        send(server, row.refill, count)
    before = processor_seconds([server])
    send(server, row.words, count)
    return (processor_seconds([server]) - before) * 1e6 / count
