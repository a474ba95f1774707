"""Classifies the commands of the client by what they do to the data."""

from __future__ import annotations

import re
from enum import IntEnum
from itertools import groupby

from .frames import each_command


class Effect(IntEnum):
    """What a command does to the data, as far as the order of a retry is concerned. A transaction
    has the greatest effect among its commands.
    """

    # The command does not use the data, or is only queued in a transaction.
    NEITHER = 0
    # A read whose reply a session can store.
    READ = 1
    # A read without keys, or another read whose reply no session stores.
    UNSTORABLE_READ = 2
    # The command may write.
    WRITE = 3
    # A write that may find nothing to take. No session stores that reply.
    BLOCKING_WRITE = 4


# A test compares these lists with the commands of the server. Any other command may write.
_NAMES = {
    Effect.READ: (
        "bf.card bf.debug bf.exists bf.info bf.mexists bf.scandump bitcount bitfield_ro bitpos "
        "digest dump exists expiretime geodist geohash geopos georadius_ro georadiusbymember_ro "
        "geosearch get getbit getrange hexists hexpiretime hget hgetall hkeys hlen hmget "
        "hpexpiretime hpttl hrandfield hscan hstrlen httl hvals json.arrindex json.arrlen "
        "json.get json.mget json.objkeys json.objlen json.resp json.strlen json.type lcs lindex "
        "llen lpos lrange mget pexpiretime pfcount pttl scard sdiff sinter sintercard sismember "
        "smembers smismember sort_ro srandmember sscan strlen substr sunion touch ttl type xlen "
        "xpending xrange xrevrange zcard zcount zdiff zinter zintercard zlexcount zmscore "
        "zrandmember zrange zrangebylex zrangebyscore zrank zrevrange zrevrangebylex "
        "zrevrangebyscore zrevrank zscan zscore zunion"
    ),
    Effect.UNSTORABLE_READ: (
        "dbsize eval_ro evalsha_ro fcall_ro ft._list ft.aggregate ft.info ft.search ft.tagvals json.debug keys memory "
        "object randomkey scan xinfo xread"
    ),
    Effect.BLOCKING_WRITE: (
        "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin xreadgroup"
    ),
    Effect.NEITHER: (
        "acl bgsave client command config echo group info lastsave latency lolwut module ping "
        "pubsub role slowlog time"
    ),
}
_EFFECTS = {name.encode(): effect for effect, names in _NAMES.items() for name in names.split()}
# The subcommands of `FUNCTION` and `SCRIPT` that only read.
_reads_scripts = re.compile(
    rb"\*\d+\r\n\$\d+\r\n(?i:(?:function|script)\r\n\$\d+\r\n(?:dump|exists|list|show|stats))\r\n"
)
_name = re.compile(rb"\*\d+\r\n\$\d+\r\n([^\r]*)")
# No session stores the reply to these commands, so a retry would run them again.
NEVER_STORED = (Effect.UNSTORABLE_READ, Effect.BLOCKING_WRITE)


def effect_of(command: bytes) -> Effect:
    """The effect of one ordinary command."""
    found = _name.match(command)
    effect = _EFFECTS.get(found[1].lower()) if found else None
    if effect is None:
        return Effect.UNSTORABLE_READ if _reads_scripts.match(command) else Effect.WRITE
    return effect


def by_effect(run: bytes, count: int) -> list[tuple[bytes, int, Effect]]:
    """Splits a run of ordinary commands into runs with one effect. A command whose reply is never
    stored stays alone.
    """
    if count == 1:
        return [(run, 1, effect_of(run))]
    # A value can look like a command, so this finds all names, and perhaps more.
    names = {name.lower() for name in set(_name.findall(run))}
    effects = {_EFFECTS.get(name, Effect.WRITE) for name in names}
    if len(effects) == 1 and names.isdisjoint((b"function", b"script")):
        (effect,) = effects
        if effect not in NEVER_STORED:
            return [(run, count, effect)]
    runs = []
    for effect, group in groupby(each_command(run), effect_of):
        commands = list(group)
        if effect in NEVER_STORED:
            runs += [(command, 1, effect) for command in commands]
        else:
            runs.append((b"".join(commands), len(commands), effect))
    return runs
