//! What differs in one group between the chosen point in time ("then") and the running cluster ("now").

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use quorate_basis::wording::plural;
use quorate_keyspace::slots::IMPORT_PART;
use quorate_replica::Machine;

use super::earlier::{Earlier, KeySummary};
use super::selection::{OneDatabase, Selection, is_alive};
use crate::indexes::of_keyspace;
use crate::keys::{Name, PIECE_BYTES};

/// The most names that are shown for each kind of difference.
const NAMES_SHOWN_MAX: usize = 10;

#[derive(Default)]
pub(super) struct Differences {
    missing: Vec<Name>,
    pub(super) changed: Vec<Name>,
    newer: Vec<Name>,
    /// The changed keys that are collections with fewer elements than then.
    shrunk: Vec<Shrunk>,
    /// The keys that the restore writes, each with the memory by which it grows.
    pub(super) to_write: Arc<HashMap<Name, u64>>,
    /// The temporary keys of an interrupted run.
    pub(super) leftovers: Vec<Name>,
    pub(super) dropped_indexes: Vec<Bytes>,
    pub(super) created_indexes: Vec<Bytes>,
    /// An index is newer than the point in time, or has another definition.
    has_other_index: bool,
    /// The most memory that the restore adds at any moment, after it has freed `freed_bytes`.
    pub(super) added_bytes: u64,
    pub(super) freed_bytes: u64,
    /// The replicated time of the present state.
    now_ms: u64,
}

/// A collection that has lost elements.
struct Shrunk {
    name: Name,
    elements_then: usize,
    elements_now: usize,
}

impl Differences {
    pub(super) fn between(earlier: &Earlier, now: &Machine, selection: &Selection<'_>) -> Self {
        let mut found = Self { now_ms: now.now_ms(), ..Self::default() };
        for OneDatabase { into, .. } in selection.databases() {
            found.add_earlier_keys(earlier, now, into, selection);
            found.add_newer_keys(earlier, now, into, selection);
            if selection.pattern.is_none() {
                found.add_indexes(earlier, now, into, selection);
            }
        }
        found.shrunk.sort_by_key(|shrunk| Reverse(shrunk.elements_then - shrunk.elements_now));
        found
    }

    fn add_earlier_keys(
        &mut self,
        earlier: &Earlier,
        state: &Machine,
        database: u8,
        selection: &Selection<'_>,
    ) {
        let keyspace = state.keyspace();
        let to_write = Arc::make_mut(&mut self.to_write);
        // A large value is built beside the value that it replaces.
        let mut beside_bytes = 0;
        for (key, then) in earlier.keys[usize::from(database)]
            .iter()
            .filter(|(it, _)| keyspace.placement().has_key(database, it))
        {
            let name = || (database, key.to_vec());
            let now = keyspace.get(database, key).filter(|it| is_alive(keyspace, *it));
            let now = now.map(|value| KeySummary::of(state, database, value));
            let growth = then.bytes.saturating_sub(now.map_or(0, |it| it.bytes));
            match now {
                None => self.missing.push(name()),
                Some(now) if earlier.is_equal(*then, now) => {
                    // The key may get its entries in indexes back.
                    self.added_bytes += if earlier.indexes.is_empty() { 0 } else { growth };
                    continue;
                }
                Some(now) => {
                    self.changed.push(name());
                    if then.elements > now.elements {
                        self.shrunk.push(Shrunk {
                            name: name(),
                            elements_then: then.elements,
                            elements_now: now.elements,
                        });
                    }
                    if !selection.replaces {
                        continue;
                    }
                    if then.bytes > PIECE_BYTES as u64 {
                        beside_bytes = beside_bytes.max(then.bytes - growth);
                    }
                }
            }
            to_write.insert(name(), growth);
            self.added_bytes += growth;
        }
        self.added_bytes += beside_bytes;
    }

    fn add_newer_keys(
        &mut self,
        earlier: &Earlier,
        state: &Machine,
        database: u8,
        selection: &Selection<'_>,
    ) {
        let keyspace = state.keyspace();
        let present = selection.keys_in(keyspace, database, keyspace.placement());
        for value in present.filter(|it| !earlier.keys[usize::from(database)].contains_key(it.key())) {
            self.newer.push((database, value.key().to_vec()));
            self.freed_bytes +=
                if selection.deletes { KeySummary::of(state, database, value).bytes } else { 0 };
        }
        if selection.replaces_database() {
            for (key, value) in keyspace
                .iter_with_foreign(database)
                .filter(|(key, _)| key.starts_with(IMPORT_PART.as_bytes()))
            {
                self.leftovers.push((database, key.to_vec()));
                self.freed_bytes += value.used_bytes(state.level());
            }
        }
    }

    fn add_indexes(&mut self, earlier: &Earlier, state: &Machine, database: u8, selection: &Selection<'_>) {
        let mut staying = BTreeSet::new();
        for (name, now) in of_keyspace(state.keyspace(), database) {
            let then = earlier.indexes.get(&name);
            self.has_other_index |= then.is_none_or(|then| then.definition != now.definition);
            if selection.replaces && then != Some(&now) {
                self.dropped_indexes.push(name);
            } else {
                staying.insert(name);
            }
        }
        self.created_indexes.extend(earlier.indexes.keys().filter(|name| !staying.contains(*name)).cloned());
    }

    pub(super) fn to_delete(&self, selection: &Selection<'_>) -> &[Name] {
        if selection.deletes { &self.newer } else { &[] }
    }

    /// Whether the restore has nothing to do.
    pub(super) fn is_empty(&self, selection: &Selection<'_>) -> bool {
        let has_indexes = !self.dropped_indexes.is_empty() || !self.created_indexes.is_empty();
        self.to_write.is_empty()
            && self.to_delete(selection).is_empty()
            && self.leftovers.is_empty()
            && !has_indexes
    }

    /// Whether the present state has anything that the earlier state lacks.
    pub(super) fn loses_data(&self) -> bool {
        !self.changed.is_empty() || !self.newer.is_empty() || self.has_other_index
    }

    /// The databases in which the restore writes or deletes keys.
    pub(super) fn databases(&self, selection: &Selection<'_>) -> BTreeSet<u8> {
        self.to_write.keys().chain(self.to_delete(selection)).map(|(database, _)| *database).collect()
    }

    /// For the comparison after a restore: leaves out the keys whose TTL may have ended during the run.
    pub(super) fn forget_expired(&mut self, earlier: &Earlier, restored: &Self) {
        Arc::make_mut(&mut self.to_write).retain(|name, _| {
            let by_ms = if restored.to_write.contains_key(name) { earlier.extension_ms_min() } else { 0 };
            !earlier.keys[usize::from(name.0)][&name.1[..]].expires_by(self.now_ms.saturating_sub(by_ms))
        });
        self.missing.retain(|name| self.to_write.contains_key(name));
        self.changed.retain(|name| self.to_write.contains_key(name));
    }

    pub(super) fn describe(&self, selection: &Selection<'_>) -> String {
        let newer = if selection.deletes {
            "created since then, to be deleted"
        } else {
            "created since then, to be kept"
        };
        let changed =
            if selection.replaces { "changed since then" } else { "changed since then, to be kept" };
        let mut text = String::new();
        let mut counts: BTreeMap<u8, [usize; 3]> = BTreeMap::new();
        for (at, (names, what)) in
            [(&self.missing, "missing now"), (&self.changed, changed), (&self.newer, newer)]
                .into_iter()
                .enumerate()
        {
            text += &format!("{} {what}{}\n", plural(names.len() as u64, "key"), listed(names, written));
            for (database, _) in names {
                counts.entry(*database).or_default()[at] += 1;
            }
        }
        for (database, [missing, changed, newer]) in counts.iter().filter(|_| selection.database.is_none()) {
            text +=
                &format!("in database {database}: {missing} missing, {changed} changed, {newer} created\n");
        }
        for (names, what) in [(&self.dropped_indexes, "dropped"), (&self.created_indexes, "created")] {
            if !names.is_empty() {
                text += &format!(
                    "search indexes to be {what}{}\n",
                    listed(names, |it| it.escape_ascii().to_string())
                );
            }
        }
        if !selection.replaces && !self.shrunk.is_empty() {
            text += &describe_shrunk(&self.shrunk);
        }
        text
    }
}

/// Warns about collections that have lost elements. If an application has written to a deleted collection,
/// `--missing` leaves it alone, so its old elements stay lost.
fn describe_shrunk(shrunk: &[Shrunk]) -> String {
    let one = |Shrunk { name, elements_then, elements_now }: &Shrunk| {
        format!("{} ({elements_then} elements then, {elements_now} now)", written(name))
    };
    format!(
        "{} of the changed keys were larger collections then, and --missing does not bring their elements back{}\n\
         To replace one of them, name it with --only, and leave out --missing\n",
        shrunk.len(),
        listed(shrunk, one)
    )
}

fn written((database, key): &Name) -> String {
    match database {
        0 => key.escape_ascii().to_string(),
        _ => format!("{database}:{}", key.escape_ascii()),
    }
}

/// Formats the first few items as a list after a colon. Returns an empty string if there are no items.
fn listed<T>(items: &[T], describe: impl Fn(&T) -> String) -> String {
    let first: Vec<String> = items.iter().take(NAMES_SHOWN_MAX).map(describe).collect();
    match items.len() {
        0 => String::new(),
        count if count > first.len() => format!(": {}, and {} more", first.join(", "), count - first.len()),
        _ => format!(": {}", first.join(", ")),
    }
}
