//! Finds, describes and replaces the quarantined writes in an entry.

use bytes::Bytes;
use quorate_keyspace::Call;
use quorate_raft::{Entry, Payload};
use quorate_storage::WritePlace;

use super::{BundleHead, EntryPayload, Item, LoggedWrite, UserWrite, batch_below, bundle, parse};
use super::{check, encode_write_of, open_gateway};

/// The most bytes of a key in a text for the operator.
const KEY_BYTES_MAX: usize = 64;

/// The writes of an entry, in the order of their ordinals.
fn writes(items: &mut [Item]) -> impl Iterator<Item = &mut UserWrite> {
    let bundles = items.iter_mut().filter_map(|item| match item {
        Item::Bundle(bundle) => Some(bundle),
        Item::OpenGateway { .. } | Item::Evict(_) | Item::Check => None,
    });
    bundles.flat_map(|bundle| &mut bundle.writes)
}

/// The writes of an entry with this payload.
pub fn writes_of(payload: &Bytes) -> Vec<UserWrite> {
    let Ok(EntryPayload::Batch { mut items, .. }) = parse(payload) else { return Vec::new() };
    writes(&mut items).map(|write| write.clone()).collect()
}

/// The write at this place, if this is the payload of its entry.
pub fn write_at(payload: &Bytes, place: WritePlace) -> Option<UserWrite> {
    let EntryPayload::Batch { mut items, .. } = parse(payload).ok()? else { return None };
    let before = place.ordinal.checked_sub(1)?;
    writes(&mut items).nth(before as usize).cloned()
}

/// Names a write of this entry for the operator, without its values.
pub(crate) fn describe_write(entry: Option<&Entry>, place: WritePlace) -> String {
    let WritePlace { index, ordinal } = place;
    let write = match entry.map(|entry| &entry.payload) {
        Some(Payload::Data(payload)) => write_at(payload, place),
        Some(Payload::Noop | Payload::Membership(_)) | None => None,
    };
    let call = write.as_ref().map(UserWrite::calls).and_then(<[Call]>::first);
    let Some(call) = call else { return format!("write {ordinal} of log entry {index}") };
    let name = call.spec.name.to_uppercase();
    let key = call.spec.keys_in(&call.arguments()).next().map_or_else(String::new, |key| {
        format!(" of the key \"{}\"", key[..key.len().min(KEY_BYTES_MAX)].escape_ascii())
    });
    format!("{name}{key} (write {ordinal} of log entry {index})")
}

/// The entry with its `skipped` writes replaced. `None` if it contains none of them.
pub(crate) fn amended<'a>(entry: &Entry, skipped: impl IntoIterator<Item = &'a WritePlace>) -> Option<Entry> {
    let index = entry.position.index;
    let mut skipped = skipped.into_iter().copied().filter(|place| place.index == index).peekable();
    skipped.peek()?;
    let Payload::Data(payload) = &entry.payload else { return None };
    Some(Entry { position: entry.position, payload: Payload::Data(without(payload, skipped)) })
}

/// The payload of an entry with [`LoggedWrite::Skipped`] in the place of these writes. Everything else stays.
pub fn without(payload: &Bytes, skipped: impl IntoIterator<Item = WritePlace>) -> Bytes {
    let Ok(EntryPayload::Batch { stamp_ms, memory_bytes_max, hard_bytes_max, mut items }) = parse(payload)
    else {
        return payload.clone();
    };
    for place in skipped {
        let before = (place.ordinal as usize).checked_sub(1);
        let found = before.and_then(|before| writes(&mut items).nth(before));
        if let Some(found) = found.filter(|found| !matches!(found.write, LoggedWrite::Skipped { .. })) {
            found.write = LoggedWrite::Skipped { once: found.write.once_name() };
        }
    }
    let items: Vec<Bytes> = items.iter().map(encode).collect();
    batch_below(stamp_ms, memory_bytes_max, hard_bytes_max, &items)
}

fn encode(item: &Item) -> Bytes {
    match item {
        Item::Bundle(of) => {
            let (session, attempt, acknowledged, first) = (of.session, of.attempt, of.acknowledged, of.first);
            let encoded = of.writes.iter().map(|UserWrite { caller, write }| encode_write_of(caller, write));
            let encoded: Vec<Bytes> = encoded.collect();
            bundle(BundleHead { session, attempt, acknowledged, first }, encoded.iter())
        }
        Item::OpenGateway { node, boot_nonce, opening } => open_gateway(*node, *boot_nonce, *opening),
        Item::Evict(victim) => victim.encode(),
        Item::Check => check(),
    }
}
