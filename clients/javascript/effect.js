"use strict";

const { texts } = require("./frames.js");
const { Role } = require("./request.js");

// Classifies the commands of the client by what they do to the data.

/**
 * What a command does to the data, as far as the order of a retry is concerned. A transaction has the greatest
 * effect among its commands.
 */
const Effect = {
  /** The command does not use the data, or is only queued in a transaction. */
  NEITHER: 0,
  /** A read whose reply a session can store. */
  READ: 1,
  /** A read without keys, or another read whose reply no session stores. */
  UNSTORABLE_READ: 2,
  /** The command may write. */
  WRITE: 3,
  /** A write that may find nothing to take. No session stores that reply. */
  BLOCKING_WRITE: 4,
};

/** A test compares these lists with the commands of the server. Any other command may write. */
const NAMES = {
  READ:
    "bf.card bf.debug bf.exists bf.info bf.mexists bf.scandump bitcount bitfield_ro bitpos digest dump " +
    "exists expiretime geodist geohash geopos georadius_ro georadiusbymember_ro geosearch get getbit " +
    "getrange hexists hexpiretime hget hgetall hkeys hlen hmget hpexpiretime hpttl hrandfield hscan " +
    "hstrlen httl hvals json.arrindex json.arrlen json.get json.mget json.objkeys json.objlen json.resp " +
    "json.strlen json.type lcs lindex llen lpos lrange mget pexpiretime pfcount pttl scard sdiff sinter " +
    "sintercard sismember smembers smismember sort_ro srandmember sscan strlen substr sunion touch ttl " +
    "type xlen xpending xrange xrevrange zcard zcount zdiff zinter zintercard zlexcount zmscore " +
    "zrandmember zrange zrangebylex zrangebyscore zrank zrevrange zrevrangebylex zrevrangebyscore " +
    "zrevrank zscan zscore zunion",
  UNSTORABLE_READ:
    "dbsize eval_ro evalsha_ro fcall_ro ft._list ft.aggregate ft.info ft.search ft.tagvals json.debug keys memory object randomkey scan xinfo xread",
  BLOCKING_WRITE: "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin xreadgroup",
  NEITHER: "acl bgsave client command config echo group info lastsave latency lolwut module ping pubsub role slowlog time",
};
const EFFECTS = new Map(Object.entries(NAMES).flatMap(([effect, names]) => names.split(" ").map((name) => [name, Effect[effect]])));
/** The subcommands of `FUNCTION` and `SCRIPT` that only read. */
const SCRIPT_READS = /^(dump|exists|list|show|stats)$/i;

/** The effect of a command with this name and role. */
function effectOf(command, name, role) {
  if (role !== Role.ORDINARY && role !== Role.READ_NEW && name !== "once") return Effect.NEITHER;
  const readsScripts = (name === "function" || name === "script") && SCRIPT_READS.test(texts(command)[1] ?? "");
  return readsScripts ? Effect.UNSTORABLE_READ : (EFFECTS.get(name) ?? Effect.WRITE);
}

module.exports = { Effect, effectOf };
