//! Decides which groups get a command. The decision depends only on the command and its database, so a retry
//! reaches the same group.
//!
//! A command on data is routed by its row in the command table of `quorate-keyspace`, which says where its
//! keys are. The rows of the other commands are in `quorate-server`, on which this crate cannot depend, so
//! their rules are here. A command without a rule goes to any one group. Its row must declare that with
//! `in_any_group`, or a test in `server/src/commands/table/rows.rs` fails.

use bytes::Bytes;
use quorate_keyspace::commands::{self, is_word};
use quorate_keyspace::scripts::is_for_server;
use quorate_keyspace::scripts::scope::is_for_whole_group;
use quorate_keyspace::slots::{GROUPS_MAX, slot_of};
use quorate_keyspace::{DATABASES, ErrorText, Flags, Home, Sharding, Spec};
use quorate_resp::parse_integer;

use crate::client_ids::id_of_proxy;
use crate::round::Merge;
use crate::scan;
use crate::settings::{Change, Setting};
use crate::subscriptions::Kind;

/// The index of the wrapped command's first word in `ONCE <session> <sequence> <acknowledged> <command> …`.
pub(crate) const WRAPPED_AT: usize = 4;

const OF_ONE_GROUP: &str = "ERR this command concerns one group: connect to the port of that group, or give `quorate` the flag --group or --groups";
const OWN_CHANGES: &str =
    "ERR each group has its own changes of database 0: read them at the ports of the groups";
const ONCE_WITH_KEY: &str = "ERR with sharding, ONCE wraps only single commands that have a key";
const ONCE_NO_EXISTS: &str = "ERR with sharding, ONCE does not wrap EXISTS with this key";
const OWN_NUMBERS: &str = "ERR SESSION AT, SESSION EXTEND and SCRIPT REMEMBER are for proxies";
/// A relay asks whether a command has run with `ONCE … EXISTS` and the second word of that command, or
/// `quorate` if the command has no second word. With a word from this list, the command may be one that goes
/// to all groups, such as `SCRIPT LOAD`. One answer cannot say that such a command has run in every group. So
/// the router refuses the question, and the relay reports `INDOUBT`.
const WORDS_OF_ROUNDS: [&str; 10] =
    ["quorate", "async", "sync", "load", "flush", "delete", "restore", "setuser", "deluser", "setlimits"];
const OWN_ID: &str = "ERR CLIENT SETINFO PROXY-ID is for proxies";
const OWN_SPLITS: &str = "ERR GROUP EXPECT is for proxies";
const NO_REDIRECT: &str = "ERR CLIENT TRACKING with REDIRECT does not work with sharding: use RESP3";

/// Whether the router sends this command to whichever group serves, because it has no rule for the command.
#[must_use]
pub fn goes_to_any_group(words: &[Bytes]) -> bool {
    let sharding = Sharding::new(GROUPS_MAX, false).expect("a valid number of groups");
    matches!(Target::of(words, 0, sharding), Target::Any)
}

/// The groups that get a command, or what the router does with the command instead.
#[derive(Debug)]
pub(crate) enum Target {
    /// The group that has the command's keys. `blocks`: the command may wait for an element.
    Keys {
        group: u8,
        blocks: bool,
    },
    /// A message to publish. It goes to the group of its channel's slot, or in a whole database to the
    /// group of that database. In a transaction, the message goes to the group of the transaction.
    Channel(u8),
    /// A script without keys in a spread database. It runs in this group, unless a key of its transaction
    /// names another one.
    Script(u8),
    /// Any one group, because all groups give an equally good answer.
    Any,
    /// For a client of Redis Cluster: the group whose cluster node the proxy plays on this connection. The
    /// module `node` adapts the reply.
    OfNode(u8),
    /// An invalid command, which any group refuses with the right error.
    Invalid,
    /// A setting of the connection, such as `SELECT`. One group gets the setting now, and each other group
    /// before its next command.
    Change(Vec<Change>),
    /// All groups, one after the other. Their replies are merged in this way.
    All(Merge),
    Subscription {
        kind: Kind,
        begins: bool,
    },
    /// `SCAN` in a spread database, with the cursor for this group.
    Scan {
        group: u8,
        cursor: u64,
    },
    /// `SCAN` with a cursor from a proxy that knows of more splits. This group would have split next.
    LaterScan(u8),
    /// `ONCE` for this group. A client's session consists of one session, or *part*, in each group.
    Once {
        group: u8,
    },
    /// `SESSION USE`.
    Use,
    /// `CLUSTER …`, and the commands that only clients of Redis Cluster send.
    Cluster,
    Watch(u8),
    Unwatch,
    Multi,
    Exec,
    Discard,
    /// `CLIENT CACHING`, which belongs to the next command.
    Caching,
    /// `CLIENT REPLY`: `is_on` means that answers are suppressed. `lasts` is false if that applies only to
    /// the next answer (`SKIP`).
    Silence {
        is_on: bool,
        lasts: bool,
    },
    Group,
    /// `GROUP MAP`, which a proxy answers for all groups.
    Map,
    Reset,
    Quit,
    Refused(&'static str),
}

impl Target {
    pub(crate) fn of(words: &[Bytes], database: u8, sharding: Sharding) -> Self {
        let Some(spec) = commands::find(words) else { return Self::of_server(words, database, sharding) };
        if !spec.takes_words(words.len()) {
            return Self::Invalid;
        }
        let arguments = &words[spec.names()..];
        let Some(key) = spec.keys_in(arguments).next() else {
            return Self::without_keys(spec, arguments, database, sharding);
        };
        match sharding.home_of_argument(spec, database, key).map(|home| home.group(sharding)) {
            Some(group) if spec.name == "watch" => Self::Watch(group),
            Some(group) => Self::Keys { group, blocks: spec.is_blocking() },
            None => Self::Refused(OWN_CHANGES),
        }
    }

    /// The group in which the command runs, if the command has keys or is a script.
    pub(crate) fn group(&self) -> Option<u8> {
        if let Self::Keys { group, .. } | Self::Script(group) | Self::Once { group } = self {
            Some(*group)
        } else {
            None
        }
    }

    fn without_keys(spec: &Spec, arguments: &[Bytes], database: u8, sharding: Sharding) -> Self {
        let is_spread = sharding.spreads(database);
        let home = if is_spread { Home::Slot(0) } else { Home::Database(database) };
        let own = Self::Keys { group: home.group(sharding), blocks: false };
        match (spec.name, arguments) {
            _ if is_for_whole_group(spec, arguments) => Self::Refused(OF_ONE_GROUP),
            _ if spec.runs_script() && is_spread => Self::Script(home.group(sharding)),
            _ if spec.runs_script() || spec.has(Flags::USES_INDEXES) => own,
            // A whole database lies entirely in one group, and its applications must not depend on other
            // groups.
            _ if spec.sends.is_some() && !is_spread => Self::Channel(home.group(sharding)),
            (_, [channel, ..]) if spec.sends.is_some() => {
                Self::Channel(Home::Slot(slot_of(channel)).group(sharding))
            }
            ("dbsize", _) if is_health_check(database, is_spread) => Self::All(Merge::Sum),
            ("dbsize" | "keys" | "randomkey" | "flushdb" | "scan", _) if !is_spread => own,
            ("keys", _) => Self::All(Merge::List),
            ("randomkey", _) => Self::All(Merge::Random),
            ("scan", [cursor, ..]) => scan::target(cursor, sharding),
            ("script|load", _) => Self::All(Merge::Loaded),
            ("script|remember", _) => Self::Refused(OWN_NUMBERS),
            ("script|exists", _) => Self::All(Merge::Known),
            ("swapdb", _) if sharding.groups() > 1 => Self::Refused(ErrorText::CrossSlot.text()),
            ("flushdb" | "flushall" | "database|setlimits", _) => Self::All(Merge::Written),
            _ if spec.is_write() && spec.group == "scripting" => Self::All(Merge::Written),
            // A write needs a sequence number in a session, and each retry must reach the same group.
            _ if spec.is_write() => own,
            _ => Self::Any,
        }
    }

    /// A command that is not about the data.
    fn of_server(words: &[Bytes], database: u8, sharding: Sharding) -> Self {
        let word = |at: usize| words.get(at).map(|word| word[..word.len().min(16)].to_ascii_lowercase());
        let (name, first) = (word(0).unwrap_or_default(), word(1).unwrap_or_default());
        match (&name[..], &first[..], words.len()) {
            (b"multi", _, 1) => Self::Multi,
            (b"exec", ..) => Self::Exec,
            (b"discard", _, 1) => Self::Discard,
            (b"unwatch", _, 1) => Self::Unwatch,
            (b"group", _, 1) => Self::Group,
            (b"group", b"map", 2) => Self::Map,
            (b"group", b"expect", _) => Self::Refused(OWN_SPLITS),
            (b"reset", _, 1) => Self::Reset,
            (b"quit", ..) => Self::Quit,
            (b"select", _, 2) => {
                match parse_integer(&words[1]).and_then(|number| u8::try_from(number).ok()) {
                    Some(number) if usize::from(number) < DATABASES => {
                        Self::Change(vec![Change::Database(number)])
                    }
                    Some(_) | None => Self::Any,
                }
            }
            (b"auth", ..) => Self::Change(vec![Change::of(Setting::Login, words)]),
            (b"hello", _, 2..) => Self::Change(Change::of_hello(words)),
            (b"client", b"pause", 3..) => Self::All(Merge::Paused),
            (b"client", b"unpause", 2) => Self::All(Merge::Configured),
            (b"client", b"unblock", 3..) if id_of_proxy(&words[2]).is_some() => Self::All(Merge::Unblocked),
            (b"config", b"set", 4) if is_word(&words[2], "notify-keyspace-events") => {
                Self::All(Merge::Configured)
            }
            (b"client", _, 3..) => Self::of_client(words, &first, &word(2).unwrap_or_default()),
            (b"acl", b"setuser" | b"deluser", _) => Self::All(Merge::Changed),
            (b"session", b"open", _) => Self::All(Merge::Opened),
            (b"session", b"close", 3) => Self::All(Merge::Closed),
            (b"session", b"use", _) => Self::Use,
            (b"session", b"at" | b"extend", _) => Self::Refused(OWN_NUMBERS),
            (b"cluster", _, 2..) | (b"asking" | b"readonly" | b"readwrite", _, 1) => Self::Cluster,
            (b"once", _, 5) if is_word(&words[WRAPPED_AT], "discard") => Self::All(Merge::Settled),
            (b"once", _, 6..) if is_word(&words[WRAPPED_AT], "exists") => {
                let key = &words[WRAPPED_AT + 1];
                match WORDS_OF_ROUNDS.iter().any(|word| is_word(key, word)) {
                    true => Self::Refused(ONCE_NO_EXISTS),
                    false => Self::All(Merge::Free { owner: sharding.group_of(database, key) }),
                }
            }
            (b"once", _, 5..) if commands::find(&words[WRAPPED_AT..]).is_none() => {
                Self::Refused(ONCE_WITH_KEY)
            }
            (b"once", _, 5..) => {
                let wrapped = Self::of(&words[WRAPPED_AT..], database, sharding);
                if let Self::Keys { group, .. } | Self::Script(group) | Self::Channel(group) = wrapped {
                    return Self::Once { group };
                }
                if matches!(wrapped, Self::Invalid) { wrapped } else { Self::Refused(ONCE_WITH_KEY) }
            }
            (b"members" | b"backup" | b"import" | b"monitor" | b"bgsave", ..)
            | (b"config", b"set", _)
            | (b"acl", b"adduser", _) => Self::Refused(OF_ONE_GROUP),
            _ if !is_for_server(&name) => Self::Invalid,
            _ => Kind::of_command(&name)
                .map_or(Self::Any, |(kind, begins)| Self::Subscription { kind, begins }),
        }
    }

    fn of_client(words: &[Bytes], first: &[u8], second: &[u8]) -> Self {
        let has = |option| words[3..].iter().any(|word| is_word(word, option));
        let setting = match (first, second) {
            (b"reply", b"on") => return Self::Silence { is_on: false, lasts: true },
            (b"reply", b"off") => return Self::Silence { is_on: true, lasts: true },
            (b"reply", b"skip") => return Self::Silence { is_on: true, lasts: false },
            (b"caching", b"yes" | b"no") => return Self::Caching,
            (b"tracking", b"on") if has("redirect") => return Self::Refused(NO_REDIRECT),
            // With `BCAST`, the client must also get invalidations from groups that it never uses.
            (b"tracking", b"on") if has("bcast") => return Self::All(Merge::Changed),
            (b"tracking", b"on") => Setting::TrackingOn,
            (b"tracking", _) => Setting::TrackingOff,
            (b"setname", _) => Setting::Name,
            (b"setinfo", b"proxy-id") => return Self::Refused(OWN_ID),
            (b"setinfo", b"lib-name") => Setting::Library,
            (b"setinfo", _) => Setting::LibraryVersion,
            (b"no-evict", _) => Setting::NoEvict,
            (b"no-touch", _) => Setting::NoTouch,
            _ => return Self::Any,
        };
        Self::Change(vec![Change::of(setting, words)])
    }
}

/// Whether `DBSIZE` in this database may be the health check of a client library. It must then be a round,
/// even if database 0 is whole, because a round fails at once while its group is down. If the command waited,
/// every proxy would look dead to the applications of the other groups.
fn is_health_check(database: u8, is_spread: bool) -> bool {
    sabotage!(is_health_check(is_spread));
    is_spread || database == 0
}
