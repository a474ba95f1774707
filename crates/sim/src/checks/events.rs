//! Checks that a stream stores each entry exactly once, although producers retry an entry until they get a
//! reply.

use std::collections::BTreeMap;

use quorate_keyspace::{Keyspace, Reply};

use crate::checks::jobs::read;
use crate::invariants::{Violation, violation};

pub const EVENTS: &str = "events";
/// For how long a stream remembers what its producers have sent, in milliseconds of replicated time.
const REMEMBERED_MS: u64 = 100_000;

/// The stream entries that were acknowledged to their producers.
#[derive(Debug, Default)]
pub struct Events {
    /// For each acknowledged event, the id of its stream entry.
    added: BTreeMap<String, String>,
}

fn text_of(reply: &Reply) -> String {
    let Reply::Value(value) = reply else { panic!("not a text: {reply:?}") };
    String::from_utf8_lossy(&value.to_bytes()).into_owned()
}

fn time_of(id: &str) -> u64 {
    id.split('-').next().and_then(|ms| ms.parse().ok()).expect("an id")
}

impl Events {
    /// Records that `event` was acknowledged with this id.
    pub fn added(&mut self, event: String, id: String) {
        self.added.insert(event, id);
    }

    /// Checks at the end of a run that no acknowledged entry is lost, and that no entry is stored twice.
    pub fn check(&self, keyspace: &Keyspace) -> Result<(), Violation> {
        let reply = read(keyspace, &["xrange", EVENTS, "-", "+"]);
        let Reply::Array(entries) = reply else { return violation("streams", format!("{reply:?}")) };
        let mut found: BTreeMap<String, String> = BTreeMap::new();
        for entry in &entries {
            let Reply::Array(parts) = entry else { panic!("an entry: {entry:?}") };
            let Reply::Array(fields) = &parts[1] else { panic!("fields: {parts:?}") };
            let (id, event) = (text_of(&parts[0]), text_of(&fields[1]));
            // A duplicate is allowed once the stream has forgotten the first entry. That can happen because
            // the replicated time may jump if all servers were down.
            let first = found.insert(event.clone(), id.clone());
            if let Some(first) = first.filter(|first| time_of(&id) < time_of(first) + REMEMBERED_MS) {
                return violation("sent twice, stored once", format!("{event} is there as {first} and {id}"));
            }
        }
        match self.added.iter().find(|(event, _)| !found.contains_key(*event)) {
            Some((event, id)) => violation("sent twice, stored once", format!("{event} ({id}) is lost")),
            None => Ok(()),
        }
    }
}
