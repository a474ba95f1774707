//! The stream entries for which clients wait with `XREAD BLOCK` and `XREADGROUP BLOCK`. A *feed* is a change
//! feed: a history of the changes to keys, which clients read like a stream.

use crate::commands::{read_options, time_to_claim_ms};
use crate::databases::keyspace::Keyspace;
use crate::execution::command::Call;
use crate::execution::feed::Feed;
use crate::values::collection::{Collection, Id, Kind};
use crate::values::record::Record;

/// The entries that a client waits for.
#[derive(Clone, Debug)]
pub struct WantedEntries {
    group: Option<Box<[u8]>>,
    /// The value of `CLAIM`.
    least_idle_ms: Option<u64>,
    streams: Vec<Wanted>,
    /// The indexes into `streams`, in the order of their keys.
    sorted: Box<[u32]>,
    /// For feeds: the last change at the time when the command last tried to read. An empty reply means that
    /// nothing up to this change concerned the client.
    asked: Id,
}

#[derive(Clone, Debug)]
struct Wanted {
    key: Box<[u8]>,
    /// The client waits for an entry after this id. `None` for "the last entry", until that id is known.
    after: Option<Id>,
}

impl WantedEntries {
    /// The entries for which a valid command waits. `None` unless the command is a blocking read of streams.
    pub fn of(call: &Call) -> Option<Self> {
        let arguments = call.arguments();
        if call.spec.waits_for != Some(Kind::Stream) || call.spec.wait_ms(&arguments).is_none() {
            return None;
        }
        let (options, _) = read_options(None, &arguments, call.spec.is_write()).ok()?;
        let wanted = options.keys.iter().zip(options.ids);
        let wanted =
            wanted.map(|(key, id)| Wanted { key: (*key).into(), after: crate::commands::stream_id(id) });
        let streams: Vec<Wanted> = wanted.collect();
        let mut sorted: Box<[u32]> = (0..u32::try_from(streams.len()).ok()?).collect();
        sorted.sort_by_key(|place| &streams[*place as usize].key);
        Some(Self {
            group: options.group.map(|[group, _]| group.into()),
            least_idle_ms: options.least_idle_ms,
            streams,
            sorted,
            asked: Id::default(),
        })
    }

    /// The consumer group whose consumers share the entries.
    pub fn group(&self) -> Option<&[u8]> {
        self.group.as_deref()
    }

    /// If the client also waits for pending entries (`CLAIM`): for how long they must have been idle.
    pub fn least_idle_ms(&self) -> Option<u64> {
        self.least_idle_ms
    }

    /// Whether this key is the name of a feed.
    pub fn is_feed(&self, key: &[u8]) -> bool {
        self.group.is_none() && Feed::of(key).is_some()
    }

    /// The feeds, and the id of the last change that the client knows of each.
    pub(crate) fn feeds(&self) -> impl Iterator<Item = (Feed<'_>, Id)> {
        let streams = self.streams.iter().filter(|_| self.group.is_none());
        streams.filter_map(|wanted| Some((Feed::of(&wanted.key)?, wanted.after.unwrap_or_default())))
    }

    /// Notes the last change, because the command is about to try to read the entries.
    pub fn asks(&mut self, keyspace: &Keyspace) {
        self.asked = keyspace.history().last();
    }

    /// Notes that the client has seen all changes up to this id.
    pub fn has_seen(&mut self, id: Id) {
        self.asked = id;
    }

    pub(crate) fn asked(&self) -> Id {
        self.asked
    }

    /// Replaces each `$` by the current last id, and returns the command that reads the entries after those
    /// ids. `None` if the command need not change. For a consumer group, only notes the last delivered ids.
    pub fn note_last(&mut self, call: &Call, keyspace: &Keyspace) -> Option<Call> {
        let stream = |key: &[u8]| stream_of(keyspace, call.database, key);
        if let Some(group) = &self.group {
            for Wanted { key, after } in &mut self.streams {
                *after = stream(key).and_then(|stream| stream.group(group)).map(|group| group.last);
            }
            return None;
        }
        if self.streams.iter().all(|wanted| wanted.after.is_some()) {
            return None;
        }
        for Wanted { key, after } in &mut self.streams {
            after.get_or_insert_with(|| match Feed::of(key) {
                Some(_) => keyspace.history().last(),
                None => stream(key).map(|stream| stream.state().last).unwrap_or_default(),
            });
        }
        Some(self.call(call, Id::default()))
    }

    /// The command that reads the wanted entries. For feeds, the client has seen all changes up to `seen`.
    pub fn call(&self, call: &Call, seen: Id) -> Call {
        let arguments = call.arguments();
        let (kept, _) = arguments.split_at(arguments.len() - self.streams.len());
        let arguments: Vec<Vec<u8>> =
            kept.iter().map(|argument| argument.to_vec()).chain(self.ids(seen)).collect();
        Call::new(call.database, call.spec, &arguments)
    }

    fn ids(&self, seen: Id) -> impl Iterator<Item = Vec<u8>> {
        self.streams.iter().map(move |Wanted { key, after }| {
            let after = after.unwrap_or_default();
            let id = if self.is_feed(key) { after.max(seen) } else { after };
            id.to_string().into_bytes()
        })
    }

    /// The id after which the client waits for an entry of this stream. Not for consumer groups.
    pub fn after(&self, key: &[u8]) -> Id {
        let key_at = |place: &u32| &*self.streams[*place as usize].key;
        let first = self.sorted.partition_point(|place| key_at(place) < key);
        let wanted = self.sorted.get(first).filter(|place| key_at(place) == key);
        wanted.and_then(|place| self.streams[*place as usize].after).unwrap_or_default()
    }

    /// Whether a consumer of this group would get a reply from this stream: an entry, or the error that the
    /// group is missing.
    pub fn are_for_group(keyspace: &Keyspace, (database, key): (u8, &[u8]), group: &[u8]) -> bool {
        let stream = stream_of(keyspace, database, key);
        let group = stream.and_then(|stream| stream.group(group));
        group.is_none_or(|group| Self::last(keyspace, (database, key)).is_some_and(|last| last > group.last))
    }

    /// How long it takes at least, from the replicated time `now_ms`, until a pending entry of this group has
    /// been idle for `least_idle_ms`. `None` if no entry is pending.
    pub fn time_to_claim_ms(
        keyspace: &Keyspace,
        (database, key): (u8, &[u8]),
        group: &[u8],
        [now_ms, least_idle_ms]: [u64; 2],
    ) -> Option<u64> {
        let group = stream_of(keyspace, database, key)?.group(group).filter(|group| group.pending > 0)?;
        Some(time_to_claim_ms(&group, now_ms, least_idle_ms))
    }

    /// The id of the last entry of a stream, if it has any.
    pub fn last(keyspace: &Keyspace, (database, key): (u8, &[u8])) -> Option<Id> {
        let stream = stream_of(keyspace, database, key)?;
        stream.id_at(stream.len().checked_sub(1)?)
    }

    /// The words of an `XREAD` that shows whether the wanted entries exist. For feeds, the client has seen
    /// all changes up to `seen`.
    pub fn look(&self, seen: Id) -> Vec<Vec<u8>> {
        let options = ["xread", "count", "1", "streams"].map(|word| word.as_bytes().to_vec());
        let keys = self.streams.iter().map(|wanted| wanted.key.to_vec());
        options.into_iter().chain(keys).chain(self.ids(seen)).collect()
    }
}

fn stream_of<'a>(keyspace: &'a Keyspace, database: u8, key: &[u8]) -> Option<&'a Collection> {
    let collection = keyspace.get(database, key).and_then(Record::unpacked);
    collection.filter(|collection| collection.kind() == Kind::Stream)
}
