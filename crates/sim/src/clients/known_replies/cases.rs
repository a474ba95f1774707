//! Series of commands with their replies. Each case stands for a sentence of the manual's guarantees.

/// Commands on the keys `{key}` and `{key}.b`, which do not exist at the beginning.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) name: &'static str,
    /// Each command with its reply. `{position}` is the end of the log at the beginning. In a reply, `|`
    /// separates alternatives, and `*` stands for any text.
    pub(super) steps: &'static [(&'static str, &'static str)],
    pub(super) extra: Extra,
}

/// What a case needs or checks besides its replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extra {
    None,
    /// The key has a TTL, so the cluster must not evict keys.
    Ttl,
    /// Another client changes `{key}` as soon as `{key}.b` exists.
    Intruder,
    /// `{key}` is published once.
    Message,
    /// A client that caches gets an invalidation after the reply to its `GET`, and before its last reply.
    Invalidation,
}

pub(super) const CASES: &[Case] = &[
    Case {
        name: "a read before a write",
        steps: &[
            ("rpush {key} a b", "2"),
            ("lrange {key} 0 -1", "a b"),
            ("del {key}", "1"),
            ("llen {key}", "0"),
        ],
        extra: Extra::None,
    },
    Case {
        name: "a read before a write of another key",
        steps: &[("set {key} old", "OK"), ("get {key}", "old"), ("set {key}.b 1", "OK")],
        extra: Extra::Intruder,
    },
    Case {
        name: "a transaction that only reads",
        steps: &[("multi", "OK"), ("get {key}", "QUEUED"), ("exec", "nil"), ("set {key} 1", "OK")],
        extra: Extra::None,
    },
    Case {
        name: "a watched transaction before a write",
        steps: &[
            ("watch {key}", "OK"),
            ("multi", "OK"),
            ("append {key} a", "QUEUED"),
            ("exec", "1|nil"),
            ("set {key} b", "OK"),
            ("get {key}", "b"),
        ],
        extra: Extra::None,
    },
    Case {
        name: "reads that are never stored",
        steps: &[
            ("keys {key}", ""),
            ("incr {key}", "1"),
            ("eval_ro return(redis.call('get',KEYS[1])) 1 {key}", "1"),
            ("incr {key}", "2"),
        ],
        extra: Extra::None,
    },
    Case {
        name: "a read that is too long for the log",
        steps: &[("setrange {key} 1499 x", "1500"), ("lcs {key} {key} len", "1500"), ("del {key}", "1")],
        extra: Extra::None,
    },
    Case {
        name: "blocking commands",
        steps: &[
            ("blpop {key} 0.02", "nil"),
            ("rpush {key} a b", "2"),
            ("blmove {key} {key}.b left left 0.02", "a"),
            ("del {key}", "1"),
            ("zadd {key} 1 a 2 b", "2"),
            ("bzpopmin {key} 0.02", "{key} a 1"),
            ("zcard {key}", "1"),
        ],
        extra: Extra::None,
    },
    Case {
        name: "a consumer group",
        steps: &[
            ("xgroup create {key} group $ mkstream", "OK"),
            ("xreadgroup group group one streams {key} >", "nil"),
            ("xadd {key} 1-1 job a", "1-1"),
            ("xreadgroup group group two streams {key} >", "{key} 1-1 job a"),
            ("xpending {key} group", "1 1-1 1-1 two 1"),
            ("xdel {key} 1-1", "1"),
            ("xreadgroup group group two streams {key} 0", "{key} 1-1 nil"),
            ("xpending {key} group - + 1", "1-1 two * 1"),
            ("xack {key} group 1-1", "1"),
        ],
        extra: Extra::None,
    },
    Case {
        name: "a lock",
        steps: &[
            ("set {key} one nx px 2000000000", "OK"),
            ("set {key} two nx px 2000000000", "nil"),
            ("set {key} one ifeq one px 2000000000", "OK"),
            ("delifeq {key} one", "1"),
            ("set {key} two nx px 2000000000", "OK"),
            ("delifeq {key} one", "0"),
        ],
        extra: Extra::Ttl,
    },
    Case {
        name: "scripts",
        steps: &[
            ("script load return(redis.call('incr',KEYS[1]))", "a79a73d4efb6d4d8861290b54f6770d6422c2144"),
            ("evalsha a79a73d4efb6d4d8861290b54f6770d6422c2144 1 {key}", "1"),
            ("eval redis.call('incr',KEYS[1])error('stop') 1 {key}", "ERR*"),
            ("get {key}", "2"),
        ],
        extra: Extra::None,
    },
    Case {
        name: "a message",
        steps: &[("exists {key}", "0"), ("publish news {key}", "*"), ("incr {key}", "1")],
        extra: Extra::Message,
    },
    Case {
        name: "a cached key",
        steps: &[("incr {key}", "1"), ("get {key}", "1"), ("incr {key}", "2"), ("exists {key}.b", "0")],
        extra: Extra::Invalidation,
    },
    Case {
        name: "the change feed",
        steps: &[
            ("set {key} one", "OK"),
            (
                "xread block 20 streams __changes@0__:{key} {position}",
                "*event set key {key} type string value one",
            ),
            ("set {key} two", "OK"),
        ],
        extra: Extra::None,
    },
];
