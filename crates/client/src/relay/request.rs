//! Classifies the commands of the client by their role for the connection.

use std::ops::Deref;

use bytes::{Bytes, BytesMut};
use quorate_resp::encode_command;

use super::effect::Effect;
use super::reply::Reply;
use super::state::ReplyMode;

/// How a command affects the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The command does not affect the connection.
    Ordinary,
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    /// The command configures the connection, so every new connection begins with it.
    Setting {
        is_login: bool,
    },
    /// Commands pass without sequence numbers from here on: the client monitors, or numbers its commands
    /// itself with `SESSION USE`.
    Listen,
    /// The command begins or ends subscriptions.
    Subscription,
    /// `CLIENT CACHING YES`, which belongs to the next command.
    Caching,
    /// `ACL SETUSER` or `ACL DELUSER`, whose reply no session stores.
    ChangeOfUsers,
    /// `XREAD BLOCK`, which can wait for entries that are added after the call.
    ReadNew,
    /// `CLIENT REPLY`, with its argument.
    ClientReply(ReplyMode),
    Reset,
    Quit,
    /// Servers have crashed during the command, so it is not retried. It may have run.
    Stopped {
        is_transaction: bool,
    },
    /// The relay answers with this status.
    Status(&'static str),
    /// The relay answers with this error.
    Refused(&'static str),
}

/// The subcommands of `CLIENT` that are settings. The others are not repeated on a new connection.
const CLIENT_SETTINGS: [&[u8]; 5] = [b"setname", b"setinfo", b"tracking", b"no-evict", b"no-touch"];
/// With these notifications, a server that shuts down would send the client away from the relay.
const NO_NOTIFICATIONS: &str =
    "ERR this connection goes to another server by itself, so it needs no CLIENT MAINT_NOTIFICATIONS";
/// After `SESSION AT`, the server would count differently than the relay.
const OWN_NUMBERS: &str = "ERR SESSION AT must follow SESSION USE";
/// How many databases a server has.
const DATABASES: u8 = 16;

/// Common read-only commands. A client that sends only these needs no session.
#[rustfmt::skip]
const READS: [&str; 30] = [
    "get", "mget", "strlen", "getrange", "ping", "echo", "time", "info", "dbsize", "exists", "type", "ttl", "pttl", "scan",
    "hget", "hmget", "hgetall", "hexists", "hlen", "lrange", "llen", "smembers", "sismember", "scard", "zrange", "zscore",
    "zcard", "xrange", "xlen", "group",
];

/// A word in lower case, which needs no allocation. It is empty if the word is longer than any name of a
/// command.
#[derive(Default)]
struct Lowercase {
    bytes: [u8; 24],
    length: usize,
}

impl Lowercase {
    fn of(word: &[u8]) -> Self {
        let mut lowercase = Self::default();
        if let Some(bytes) = lowercase.bytes.get_mut(..word.len()) {
            bytes.iter_mut().zip(word).for_each(|(own, byte)| *own = byte.to_ascii_lowercase());
            lowercase.length = word.len();
        }
        lowercase
    }
}

impl Deref for Lowercase {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// The bytes of a command, and how the relay classifies it.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) bytes: Bytes,
    pub(super) role: Role,
    pub(super) effect: Effect,
    /// The command is `ONCE`, which runs in a session of the client instead of the relay's session.
    pub(super) is_once: bool,
}

impl Request {
    pub(super) fn new(bytes: Bytes) -> Self {
        let mut request = Self { role: Role::Ordinary, effect: Effect::Neither, is_once: false, bytes };
        let mut words = words(&request.bytes).map(Lowercase::of);
        let name = words.next().unwrap_or_default();
        // The other words matter only for a command with subcommands. For all others, they are a key and a
        // value.
        let has_subcommands = matches!(&*name, b"acl" | b"client" | b"session" | b"function" | b"script");
        let mut words = words.take(if has_subcommands { 2 } else { 0 });
        let (first, second) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        drop(words);
        request.role = match &*name {
            // The server refuses `MULTI` with arguments, so no transaction begins.
            b"multi" if self::words(&request.bytes).nth(1).is_none() => Role::Multi,
            b"exec" => Role::Exec,
            b"once" if request.wraps_exec() => Role::Exec,
            b"discard" => Role::Discard,
            b"watch" => Role::Watch,
            b"unwatch" => Role::Unwatch,
            b"auth" => Role::Setting { is_login: true },
            b"hello" => Role::Setting { is_login: request.has_word(b"auth") },
            b"select" => Role::Setting { is_login: false },
            b"client" if *first == *b"reply" => match &*second {
                b"on" => Role::ClientReply(ReplyMode::On),
                b"off" => Role::ClientReply(ReplyMode::Off),
                b"skip" => Role::ClientReply(ReplyMode::Skip),
                _ => Role::Ordinary,
            },
            b"client" if *first == *b"maint_notifications" => Role::Refused(NO_NOTIFICATIONS),
            b"client" if CLIENT_SETTINGS.contains(&&*first) => Role::Setting { is_login: false },
            b"subscribe" | b"psubscribe" | b"ssubscribe" | b"unsubscribe" | b"punsubscribe"
            | b"sunsubscribe" => Role::Subscription,
            b"client" if *first == *b"caching" && *second == *b"yes" => Role::Caching,
            b"acl" if matches!(&*first, b"setuser" | b"deluser") => Role::ChangeOfUsers,
            b"monitor" => Role::Listen,
            b"session" if *first == *b"use" => Role::Listen,
            b"session" if *first == *b"at" => Role::Refused(OWN_NUMBERS),
            b"reset" => Role::Reset,
            b"quit" => Role::Quit,
            b"xread" if request.has_word(b"block") => Role::ReadNew,
            _ => Role::Ordinary,
        };
        request.is_once = *name == *b"once";
        if matches!(request.role, Role::Ordinary | Role::ReadNew) || request.is_once {
            request.effect = Effect::of(&name, &first);
        }
        request
    }

    /// Whether the command certainly changes nothing.
    pub(super) fn is_read(&self) -> bool {
        let is_read = |name: &[u8]| READS.iter().any(|read| name.eq_ignore_ascii_case(read.as_bytes()));
        self.role == Role::Ordinary && words(&self.bytes).next().is_some_and(is_read)
    }

    fn is_named(&self, name: &[u8]) -> bool {
        words(&self.bytes).next().is_some_and(|own| own.eq_ignore_ascii_case(name))
    }

    /// Whether the command is a write that a proxy with parallel groups may divide by group.
    pub(super) fn is_divided_write(&self) -> bool {
        sabotage!(is_divided_write());
        self.is_named(b"mset") || self.is_named(b"del") || self.is_named(b"unlink")
    }

    /// Whether a `SESSIONEXPIRED` for this command refers to a session of the client instead of the relay's
    /// session.
    pub(super) fn names_session(&self) -> bool {
        sabotage!(names_session());
        self.is_once || self.is_named(b"session")
    }

    /// Whether the command in `ONCE <session> <sequence> <acknowledged> <command>` is `EXEC`.
    fn wraps_exec(&self) -> bool {
        sabotage!(wraps_exec());
        words(&self.bytes).nth(4).is_some_and(|name| name.eq_ignore_ascii_case(b"exec"))
    }

    /// Whether the command is a `SELECT` of a database that does not exist. In a transaction, the server
    /// still queues such a `SELECT`, and the other commands run.
    pub(super) fn selects_no_database(&self) -> bool {
        let is_database = |word: &[u8]| (0..DATABASES).any(|number| word == number.to_string().as_bytes());
        self.is_named(b"select") && !words(&self.bytes).nth(1).is_some_and(is_database)
    }

    /// Whether the command changes how later commands run.
    pub(super) fn changes_settings(&self) -> bool {
        matches!(self.role, Role::Setting { .. } | Role::Reset)
    }

    /// Whether the command can block for hours. A crash during that time may have another cause.
    pub(super) fn waits(&self) -> bool {
        let name = words(&self.bytes).next().unwrap_or_default().to_ascii_lowercase();
        let has = |part: &[u8]| name.windows(part.len()).any(|some| some == part);
        name.starts_with(b"b") && (has(b"pop") || has(b"move")) || has(b"wait") || self.has_word(b"block")
    }

    /// Makes the relay answer this command itself, because its transaction was given up.
    pub(super) fn abort(&mut self) {
        if self.role == Role::Exec {
            self.role = Role::Refused("EXECABORT Transaction discarded because of previous errors.");
        } else if self.role == Role::Discard {
            self.role = Role::Status("OK");
        } else if !matches!(self.role, Role::Reset | Role::Quit | Role::ClientReply(_)) {
            self.role = Role::Status("QUEUED");
        }
    }

    /// Whether the relay answers the command without a server.
    pub(super) fn is_for_relay(&self) -> bool {
        matches!(
            self.role,
            Role::Reset | Role::Quit | Role::ClientReply(_) | Role::Status(_) | Role::Refused(_)
        )
    }

    /// Whether the command is `EXEC` or `DISCARD`.
    pub(super) fn ends_transaction(&self) -> bool {
        matches!(self.role, Role::Exec | Role::Discard)
    }

    pub(super) fn is_login(&self) -> bool {
        self.role == Role::Setting { is_login: true }
    }

    fn has_word(&self, word: &[u8]) -> bool {
        words(&self.bytes).any(|other| other.eq_ignore_ascii_case(word))
    }

    /// The name of the setting. A later setting with the same name replaces this setting.
    pub(super) fn setting(&self) -> Vec<u8> {
        let words: Vec<Vec<u8>> = words(&self.bytes).map(<[u8]>::to_ascii_lowercase).collect();
        let length = match words.get(1).map(|word| &**word) {
            Some(b"setinfo") if words[0] == b"client" => 3,
            // Several `CLIENT TRACKING` commands can be in effect at once.
            Some(b"tracking") if words[0] == b"client" => words.len(),
            Some(_) if words[0] == b"client" => 2,
            // A later `HELLO` without `AUTH` must not replace this login.
            Some(_) if words[0] == b"hello" && self.is_login() => return b"hello auth".to_vec(),
            _ => 1,
        };
        words[..length.min(words.len())].join(&b' ')
    }

    /// The key of the first stream or change feed that `XREAD` reads from `$`, and the index of that `$`
    /// among the words. A retry with `$` would miss the entries that were added since the first attempt.
    pub(super) fn unknown_start(&self) -> Option<(&[u8], usize)> {
        let words: Vec<&[u8]> = words(&self.bytes).collect();
        let keys = 1 + words.iter().position(|word| word.eq_ignore_ascii_case(b"streams"))?;
        let ids = keys + (words.len() - keys) / 2;
        (ids..words.len()).find(|place| words[*place] == b"$").map(|place| (words[place + keys - ids], place))
    }

    /// For an `XREAD` that waits: this error, followed by ` STREAMS` and the ids after which the command
    /// reads. The relay has replaced each `$` by an id, and the next attempt must begin at the same entries.
    pub(super) fn with_starts(&self, error: &[u8]) -> Option<Bytes> {
        sabotage!(with_starts());
        let words: Vec<&[u8]> = words(&self.bytes).collect();
        let keys = 1 + words.iter().position(|word| word.eq_ignore_ascii_case(b"streams"))?;
        let ids = &words[keys + (words.len() - keys) / 2..];
        let are_plain = ids.iter().all(|id| !id.is_empty() && id.iter().all(u8::is_ascii_graphic));
        (self.role == Role::ReadNew && are_plain)
            .then(|| [&[error, b"STREAMS"], ids].concat().join(&b' ').into())
    }

    /// Replaces the first `$` by the id of the stream's last entry, taken from this reply to `XREAD … +`.
    pub(super) fn start_after(&mut self, last: &impl Reply) {
        let Some((_, place)) = self.unknown_start().filter(|_| last.error().is_none()) else {
            // The command is sent unchanged, and the server answers it with the same error.
            self.role = Role::Ordinary;
            return;
        };
        let id = last.second_text().unwrap_or_else(|| Bytes::from_static(b"0-0"));
        self.replace_word(place, &id);
    }

    pub(super) fn replace_word(&mut self, place: usize, word: &[u8]) {
        let mut words: Vec<&[u8]> = words(&self.bytes).collect();
        words[place] = word;
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, &words);
        self.bytes = bytes.freeze();
    }
}

/// The words of an encoded command.
pub(super) fn words(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = bytes;
    let count = take_number(&mut rest, b'*').unwrap_or(0);
    (0..count).map_while(move |_| {
        let length = take_number(&mut rest, b'$')?;
        let (word, after) = rest.split_at_checked(length)?;
        rest = after.strip_prefix(b"\r\n")?;
        Some(word)
    })
}

pub(crate) fn take_number(rest: &mut &[u8], kind: u8) -> Option<usize> {
    let line = rest.strip_prefix(&[kind])?;
    let end = line.iter().position(|byte| *byte == b'\r')?;
    let number = std::str::from_utf8(&line[..end]).ok()?.parse().ok()?;
    *rest = line[end..].strip_prefix(b"\r\n")?;
    Some(number)
}
