//! What clients wait for with `XREAD BLOCK` and `XREADGROUP BLOCK`.

use crate::collection::{Collection, Id, Kind};
use crate::command::Call;
use crate::commands::read_options;
use crate::feed::Feed;
use crate::keyspace::Keyspace;
use crate::record::Record;

/// The entries that a client waits for.
#[derive(Clone, Debug)]
pub struct WantedEntries {
    group: Option<Box<[u8]>>,
    streams: Vec<Wanted>,
    /// The places of `streams` in the order of their keys.
    sorted: Box<[u32]>,
    /// For feeds: when the replica was asked, this was the last change. If it answers that there is nothing, nothing was there then.
    asked: Id,
}

#[derive(Clone, Debug)]
struct Wanted {
    key: Box<[u8]>,
    /// The id after which an entry counts. `None` for the last one, until it is known.
    after: Option<Id>,
}

impl WantedEntries {
    /// Of a valid command. `None` if it is another one, or does not wait.
    pub fn of(call: &Call) -> Option<Self> {
        let arguments = call.arguments();
        if call.spec.waits_for != Some(Kind::Stream) || call.spec.wait_ms(&arguments).is_none() {
            return None;
        }
        let (options, _) = read_options(&arguments, call.spec.is_write()).ok()?;
        let wanted = options.keys.iter().zip(options.ids);
        let wanted =
            wanted.map(|(key, id)| Wanted { key: (*key).into(), after: crate::commands::stream_id(id) });
        let streams: Vec<Wanted> = wanted.collect();
        let mut sorted: Box<[u32]> = (0..u32::try_from(streams.len()).ok()?).collect();
        sorted.sort_by_key(|place| &streams[*place as usize].key);
        Some(Self {
            group: options.group.map(|[group, _]| group.into()),
            streams,
            sorted,
            asked: Id::default(),
        })
    }

    /// The group whose consumers share the entries.
    pub fn group(&self) -> Option<&[u8]> {
        self.group.as_deref()
    }

    /// Whether this key stands for the changes of others.
    pub fn is_feed(&self, key: &[u8]) -> bool {
        self.group.is_none() && Feed::of(key).is_some()
    }

    /// The feeds, and the id of the last change that the client knows of each.
    pub(crate) fn feeds(&self) -> impl Iterator<Item = (Feed<'_>, Id)> {
        let streams = self.streams.iter().filter(|_| self.group.is_none());
        streams.filter_map(|wanted| Some((Feed::of(&wanted.key)?, wanted.after.unwrap_or_default())))
    }

    /// The replica is asked for the entries.
    pub fn asks(&mut self, keyspace: &Keyspace) {
        self.asked = keyspace.history().last();
    }

    /// The client has seen all changes up to this one.
    pub fn has_seen(&mut self, id: Id) {
        self.asked = id;
    }

    pub(crate) fn asked(&self) -> Id {
        self.asked
    }

    /// Finds out what the last entries are now. Returns the command that reads what comes after them.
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

    /// The command that reads what comes after these entries. Of feeds, the client knows everything up to `seen`.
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

    /// The id after which an entry of this stream counts. Not for groups.
    pub fn after(&self, key: &[u8]) -> Id {
        let key_at = |place: &u32| &*self.streams[*place as usize].key;
        let first = self.sorted.partition_point(|place| key_at(place) < key);
        let wanted = self.sorted.get(first).filter(|place| key_at(place) == key);
        wanted.and_then(|place| self.streams[*place as usize].after).unwrap_or_default()
    }

    /// Whether a consumer of this group has something to read in this stream: an entry, or that there is no such group.
    pub fn are_for_group(keyspace: &Keyspace, (database, key): (u8, &[u8]), group: &[u8]) -> bool {
        let stream = stream_of(keyspace, database, key);
        let group = stream.and_then(|stream| stream.group(group));
        group.is_none_or(|group| Self::last(keyspace, (database, key)).is_some_and(|last| last > group.last))
    }

    /// The last entry of a stream, if it has any.
    pub fn last(keyspace: &Keyspace, (database, key): (u8, &[u8])) -> Option<Id> {
        let stream = stream_of(keyspace, database, key)?;
        stream.id_at(stream.len().checked_sub(1)?)
    }

    /// The arguments of an `XREAD` that shows whether there are such entries. Of feeds, the client knows everything up to `seen`.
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
