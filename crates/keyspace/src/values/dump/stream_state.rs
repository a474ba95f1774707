//! Cuts what a stream keeps besides its entries into payloads for `RESTORE … MERGE`. Each payload is a stream
//! without entries, with the counters and settings of the stream, and with some of its other records.

use std::collections::BTreeMap;

use super::load::{PRODUCERS_STREAM, PRODUCERS_VERSION};
use super::streams::{put_id, whole};
use super::{put_length, put_text, seal};
use crate::values::collection::{Collection, Consumer, Group, Id, Pending};

/// The most pending entries or remembered ids in one payload. Each takes a server about 10 µs.
const RECORDS_MAX: usize = 1_000;
/// The usual size of such a record in bytes, without its names.
const RECORD_BYTES: usize = 48;

/// A consumer with its name and some of its pending entries.
type Owner<'a> = (&'a [u8], Consumer, &'a [(Id, Pending)]);
/// A producer, the id that it gave, and the id of the entry.
type Sent<'a> = (&'a [u8], &'a [u8], Id);

/// The payloads, of about `bytes_max` bytes at most, for a stream that was loaded from a payload.
pub(super) fn payloads(stream: &Collection, bytes_max: usize) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    let records_max = (bytes_max / RECORD_BYTES).clamp(1, RECORDS_MAX);
    for (name, group) in stream.groups() {
        let mut of_consumers: BTreeMap<&[u8], Vec<(Id, Pending)>> = BTreeMap::new();
        for (id, pending) in stream.pending(&group, Id::default()) {
            let (owner, _) = stream.owner(&group, &pending).expect("loading gives each entry a consumer");
            of_consumers.entry(owner).or_default().push((id, pending));
        }
        let mut add =
            |owner: Option<Owner<'_>>| all.push(payload(stream, Some((name, &group, owner)), &[], [0, 0]));
        add(None);
        for (owner, consumer) in stream.consumers(&group) {
            match of_consumers.remove(owner) {
                Some(own) => own.chunks(records_max).for_each(|some| add(Some((owner, consumer, some)))),
                None => add(Some((owner, consumer, &[]))),
            }
        }
    }
    let (mut sent, mut bytes) = (Vec::new(), 0);
    for (producer, given, id) in stream.remembered_ids() {
        if sent.len() == records_max || bytes > bytes_max {
            all.push(payload(stream, None, &std::mem::take(&mut sent), [0, 0]));
            bytes = 0;
        }
        bytes += producer.len() + given.len();
        sent.push((producer, given, id));
    }
    // The counts of the producers come last, because each remembered id is counted again when it is merged.
    let producers = stream.producers().unwrap_or_default();
    all.push(payload(stream, None, &sent, [producers.added, producers.duplicates]));
    all
}

fn payload(
    stream: &Collection,
    group: Option<(&[u8], &Group, Option<Owner<'_>>)>,
    sent: &[Sent<'_>],
    counts: [u64; 2],
) -> Vec<u8> {
    let (state, producers) = (stream.state(), stream.producers().unwrap_or_default());
    // No listpacks, and so a length of 0.
    let mut out = vec![PRODUCERS_STREAM, 0, 0];
    for id in [state.last, Id::default(), state.deleted] {
        put_id(&mut out, id);
    }
    put_length(&mut out, state.added);
    put_length(&mut out, group.is_some().into());
    if let Some((name, group, owner)) = group {
        put_group(&mut out, name, group, owner);
    }
    for number in [producers.seconds, producers.ids_max, sent.len() as u64] {
        put_length(&mut out, number);
    }
    for (producer, given, id) in sent {
        put_text(&mut out, producer);
        put_length(&mut out, 1);
        put_text(&mut out, given);
        put_id(&mut out, *id);
    }
    for count in counts {
        put_length(&mut out, count);
    }
    seal(&mut out, PRODUCERS_VERSION);
    out
}

fn put_group(out: &mut Vec<u8>, name: &[u8], group: &Group, owner: Option<Owner<'_>>) {
    put_text(out, name);
    put_id(out, group.last);
    put_length(out, group.read.unwrap_or(u64::MAX));
    let Some((name, consumer, pending)) = owner else {
        // No pending entries, and no consumers.
        return out.extend_from_slice(&[0, 0]);
    };
    put_length(out, pending.len() as u64);
    for (id, entry) in pending {
        out.extend_from_slice(&whole(*id));
        out.extend_from_slice(&entry.delivered_ms.to_le_bytes());
        put_length(out, entry.times);
    }
    put_length(out, 1);
    put_text(out, name);
    out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
    out.extend_from_slice(&consumer.active_ms.unwrap_or(u64::MAX).to_le_bytes());
    put_length(out, pending.len() as u64);
    out.extend(pending.iter().flat_map(|(id, _)| whole(*id)));
}
