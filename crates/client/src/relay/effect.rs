//! Classifies the commands of the client by what they do to the data.

use super::request::{Request, Role};

/// What a command does to the data, as far as the order of a retry is concerned. A transaction has the
/// greatest effect among its commands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    /// The command does not use the data, or is only queued in a transaction.
    #[default]
    Neither,
    /// A read whose reply a session can store.
    Read,
    /// A read without keys, or another read whose reply no session stores.
    UnstorableRead,
    /// The command may write.
    Write,
    /// A write that may find nothing to take. No session stores that reply.
    BlockingWrite,
}

impl Effect {
    /// The effect of an ordinary command with this name and first argument, both in lower case. A test
    /// compares these lists with the commands of the server.
    pub(super) fn of(name: &[u8], first: &[u8]) -> Self {
        match name {
            _ if is_storable_read(name) => Self::Read,
            b"dbsize" | b"eval_ro" | b"evalsha_ro" | b"fcall_ro" | b"ft._list" | b"ft.aggregate"
            | b"ft.info" | b"ft.search" | b"ft.tagvals" | b"json.debug" | b"keys" | b"memory" | b"object"
            | b"randomkey" | b"scan" | b"xinfo" | b"xread" => Self::UnstorableRead,
            b"function" | b"script"
                if matches!(first, b"dump" | b"exists" | b"list" | b"show" | b"stats") =>
            {
                Self::UnstorableRead
            }
            b"blmove" | b"blmpop" | b"blpop" | b"brpop" | b"brpoplpush" | b"bzmpop" | b"bzpopmax"
            | b"bzpopmin" | b"xreadgroup" => Self::BlockingWrite,
            b"acl" | b"bgsave" | b"client" | b"command" | b"config" | b"echo" | b"group" | b"info"
            | b"lastsave" | b"latency" | b"lolwut" | b"module" | b"ping" | b"pubsub" | b"role"
            | b"slowlog" | b"time" => Self::Neither,
            _ => Self::Write,
        }
    }

    pub(super) fn writes(self) -> bool {
        self >= Self::Write
    }
}

#[rustfmt::skip]
fn is_storable_read(name: &[u8]) -> bool {
    matches!(
        name,
        b"bf.card" | b"bf.debug" | b"bf.exists" | b"bf.info" | b"bf.mexists" | b"bf.scandump"
        | b"bitcount" | b"bitfield_ro" | b"bitpos" | b"digest" | b"dump" | b"exists" | b"expiretime"
        | b"geodist" | b"geohash" | b"geopos" | b"georadius_ro" | b"georadiusbymember_ro" | b"geosearch"
        | b"get" | b"getbit" | b"getrange" | b"hexists" | b"hexpiretime" | b"hget" | b"hgetall" | b"hkeys"
        | b"hlen" | b"hmget" | b"hpexpiretime" | b"hpttl" | b"hrandfield" | b"hscan" | b"hstrlen" | b"httl"
        | b"hvals" | b"json.arrindex" | b"json.arrlen" | b"json.get" | b"json.mget" | b"json.objkeys"
        | b"json.objlen" | b"json.resp" | b"json.strlen" | b"json.type" | b"lcs" | b"lindex" | b"llen"
        | b"lpos" | b"lrange" | b"mget" | b"pexpiretime" | b"pfcount" | b"pttl" | b"scard" | b"sdiff"
        | b"sinter" | b"sintercard" | b"sismember" | b"smembers" | b"smismember" | b"sort_ro"
        | b"srandmember" | b"sscan" | b"strlen" | b"substr" | b"sunion" | b"touch" | b"ttl" | b"type"
        | b"xlen" | b"xpending" | b"xrange" | b"xrevrange" | b"zcard" | b"zcount" | b"zdiff" | b"zinter"
        | b"zintercard" | b"zlexcount" | b"zmscore" | b"zrandmember" | b"zrange" | b"zrangebylex"
        | b"zrangebyscore" | b"zrank" | b"zrevrange" | b"zrevrangebylex" | b"zrevrangebyscore" | b"zrevrank"
        | b"zscan" | b"zscore" | b"zunion"
    )
}

/// The greatest effect among the commands since `MULTI`; `None` outside of a transaction.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct QueuedEffect(pub(super) Option<Effect>);

impl QueuedEffect {
    /// Moves the effect of a queued command to its `EXEC`.
    pub(super) fn follow(&mut self, request: &mut Request) {
        match (request.role, &mut self.0) {
            (Role::Multi, None) => self.0 = Some(Effect::Neither),
            (Role::Exec, _) => request.effect = request.effect.max(self.0.take().unwrap_or_default()),
            (Role::Discard | Role::Reset, _) => self.0 = None,
            // Nothing blocks in a transaction.
            (_, Some(queued)) => {
                *queued = (*queued).max(std::mem::take(&mut request.effect).min(Effect::Write));
            }
            (_, None) => {}
        }
    }
}
