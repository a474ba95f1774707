//! Notifications that applying the log produces for the clients of a server: Pub/Sub messages, key events
//! (keyspace notifications), and the names of changed keys. Nothing here is part of the replicated state.

use bytes::Bytes;

/// The maximum number of changed keys that are reported by name. Beyond that, the report says that any key
/// may have changed.
const CHANGED_MAX: usize = 10_000;
/// The most bytes of the names of changed keys in one report.
const CHANGED_BYTES_MAX: usize = 16 << 20;
/// The most bytes of key events that are reported together. This is twice what a subscriber can leave unread.
const EVENTS_BYTES_MAX: usize = 64 << 20;
/// Memory of an event besides its texts.
const EVENT_BYTES: usize = 100;
/// The letters of `notify-keyspace-events`, one for each bit of [`Events`], in the order in which Redis
/// returns them.
const LETTERS: &[u8] = b"g$lshzxetdnKE";
/// The events that the letter `A` stands for.
const ALL: Events = Events((1 << 10) - 1);

/// Which notifications a server needs for its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The keys that change, see
    /// [`Keyspace::take_changed`](crate::databases::keyspace::Keyspace::take_changed).
    pub changes: bool,
    /// The commands that the scripts of the server's clients run.
    pub scripts: bool,
    /// A message for each of these events.
    pub events: Events,
}

/// Events of keys, as `notify-keyspace-events` names them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Events(u16);

impl Events {
    pub(crate) const GENERIC: Self = Self::of(b'g');
    pub(crate) const EXPIRED: Self = Self::of(b'x');
    pub(crate) const EVICTED: Self = Self::of(b'e');
    pub(crate) const NEW: Self = Self::of(b'n');
    const BY_KEY: Self = Self::of(b'K');
    const BY_EVENT: Self = Self::of(b'E');
    /// `AKE`: the events that subscribers get unless the setting is changed.
    pub const DEFAULT: Self = Self(ALL.0 | Self::BY_KEY.0 | Self::BY_EVENT.0);

    const fn of(letter: u8) -> Self {
        let mut bit = 0;
        while LETTERS[bit] != letter {
            bit += 1;
        }
        Self(1 << bit)
    }

    /// Parses a value of `notify-keyspace-events`. `None` if there is an unknown letter.
    pub fn parse(letters: &[u8]) -> Option<Self> {
        letters.iter().try_fold(Self::default(), |events, letter| {
            let more = match letter {
                b'A' => ALL.0,
                letter => 1 << LETTERS.iter().position(|known| known == letter)?,
            };
            Some(Self(events.0 | more))
        })
    }

    /// The events of commands with this [`Spec::group`](crate::execution::spec::Spec::group).
    pub(crate) fn of_group(group: &str) -> Self {
        match group {
            "string" | "bitmap" | "hyperloglog" => Self::of(b'$'),
            "list" => Self::of(b'l'),
            "set" => Self::of(b's'),
            "hash" => Self::of(b'h'),
            "sorted set" | "geo" => Self::of(b'z'),
            "stream" => Self::of(b't'),
            "json" | "bloom" => Self::of(b'd'),
            _ => Self::GENERIC,
        }
    }

    fn has(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }
}

impl std::fmt::Display for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let has_all = self.0 & ALL.0 == ALL.0;
        f.write_str(if has_all { "A" } else { "" })?;
        let letters = LETTERS.iter().enumerate().filter(|(bit, _)| {
            let bit = 1 << bit;
            self.0 & bit != 0 && !(has_all && ALL.0 & bit != 0)
        });
        letters.map(|(_, letter)| char::from(*letter)).try_for_each(|letter| write!(f, "{letter}"))
    }
}

/// The messages for subscribers since the last call of
/// [`Keyspace::take_published`](crate::databases::keyspace::Keyspace::take_published).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Published {
    /// Earlier messages may be missing, because the state comes from a snapshot.
    pub has_gap: bool,
    /// Some key events are missing: they would need too much memory.
    pub lacks_events: bool,
    /// Bytes of the key events among the messages.
    pub events_bytes: usize,
    /// The messages, in the order of the log.
    pub messages: Vec<Message>,
}

/// A message to the subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Which subscribers get the message.
    pub route: Route,
    /// The name of the channel.
    pub channel: Bytes,
    /// The message itself.
    pub text: Bytes,
}

/// Which subscribers get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The subscribers of the channel, and of patterns that match its name.
    Channel,
    /// The subscribers of the shard channel (`SSUBSCRIBE`).
    Shard,
    /// The subscribers of the channel, and of matching patterns that begin with `__key`. Other patterns are
    /// not meant for key events.
    KeyEvent,
}

/// A key that has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The number of its database, and its name.
    pub key: (u8, Bytes),
    /// The number of the write command that has changed the key, see
    /// [`Keyspace::version`](crate::databases::keyspace::Keyspace::version). 0 if the key or one of its
    /// fields was removed because its TTL ended. An evicted key gets the number of the last write command.
    pub version: u64,
}

/// The notifications that were collected since the server last took them.
#[derive(Clone, Debug, Default)]
pub(crate) struct News {
    pub(crate) wanted: Wanted,
    pub(crate) published: Published,
    /// `None` if any key may have changed.
    changed: Option<Vec<Changed>>,
    /// Bytes of the names in `changed`.
    changed_bytes: usize,
}

impl News {
    pub(crate) fn take_changed(&mut self) -> Option<Vec<Changed>> {
        self.changed_bytes = 0;
        std::mem::replace(&mut self.changed, self.wanted.changes.then(Vec::new))
    }

    #[inline]
    pub(crate) fn changes(&mut self, database: u8, key: &[u8], version: u64) {
        let Some(changed) = &mut self.changed else { return };
        self.changed_bytes += key.len();
        if changed.len() < CHANGED_MAX && self.changed_bytes <= CHANGED_BYTES_MAX {
            changed.push(Changed { key: (database, Bytes::copy_from_slice(key)), version });
        } else {
            self.changed = None;
        }
    }

    /// Notes that any key may have changed.
    pub(crate) fn changes_all(&mut self) {
        self.changed = None;
    }

    /// Whether [`News::happens`] has an effect.
    pub(crate) fn wants_events(&self) -> bool {
        self.wanted.events != Events::default()
    }

    /// Publishes a key event, unless its name is empty or its class `events` is not wanted.
    pub(crate) fn happens(&mut self, events: Events, event: &str, database: u8, key: &[u8]) {
        let wanted = self.wanted.events;
        if !wanted.has(events) || event.is_empty() {
            return;
        }
        let by_key = (Events::BY_KEY, "space", key, event.as_bytes());
        let by_event = (Events::BY_EVENT, "event", event.as_bytes(), key);
        for (_, kind, name, text) in [by_key, by_event].into_iter().filter(|it| wanted.has(it.0)) {
            self.published.events_bytes += EVENT_BYTES + name.len() + text.len();
            if self.published.events_bytes > EVENTS_BYTES_MAX {
                self.published.lacks_events = true;
                return;
            }
            let channel = [format!("__key{kind}@{database}__:").as_bytes(), name].concat().into();
            let text = Bytes::copy_from_slice(text);
            self.published.messages.push(Message { route: Route::KeyEvent, channel, text });
        }
    }

    /// Publishes a key event in the class of the commands with this `Spec::group`.
    pub(crate) fn happens_in(&mut self, group: &str, event: &str, database: u8, key: &[u8]) {
        self.happens(Events::of_group(group), event, database, key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A script can change a key with a long name thousands of times.
    #[test]
    fn news_of_one_instant_need_limited_memory() {
        let mut news = News {
            wanted: Wanted { changes: true, scripts: false, events: Events::DEFAULT },
            ..News::default()
        };
        news.take_changed();
        let key = [b'k'; 64 << 10];
        let is_large =
            |news: &News| news.changed.as_ref().is_some_and(|all| all.len() * key.len() > CHANGED_BYTES_MAX);
        for _ in 0..10_000 {
            news.changes(0, &key, 1);
            news.happens(Events::GENERIC, "set", 0, &key);
            assert!(!is_large(&news));
        }
        let bytes: usize = news.published.messages.iter().map(|it| it.channel.len() + it.text.len()).sum();
        assert!((EVENTS_BYTES_MAX / 2..=EVENTS_BYTES_MAX).contains(&bytes) && news.published.lacks_events);
        assert_eq!(news.take_changed(), None);
        news.changes(0, &key, 2);
        assert_eq!(news.take_changed().map(|changed| changed.len()), Some(1));
    }

    #[test]
    fn events_have_the_letters_of_redis() {
        let round = |letters: &str| Events::parse(letters.as_bytes()).map(|events| events.to_string());
        assert_eq!(round("").as_deref(), Some(""));
        assert_eq!(round("KEA").as_deref(), Some("AKE"));
        assert_eq!(round("Exg").as_deref(), Some("gxE"));
        assert_eq!(round("Kg$lshzxetd").as_deref(), Some("AK"));
        assert_eq!(round("q"), None);
        assert_eq!(Events::DEFAULT.to_string(), "AKE");
    }
}
