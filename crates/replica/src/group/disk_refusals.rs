//! Refuses writes that may add data while a disk is full. The leader decides this before it proposes a write:
//! if each server decided when it applies the write, servers with different disks would get different states.
//!
//! A forwarded write already has a sequence number, and a gateway's sequence must not have gaps. So the
//! leader replaces the write with [`LoggedWrite::Refused`]: the replacement uses up the number, and all
//! servers give the same answer.

use bytes::Bytes;
use quorate_keyspace::Command;
use quorate_keyspace::view::FULL_DISK;

use super::Group;
use crate::config::{BUNDLE_BYTES_MAX, ITEMS_BYTES_MAX};
use crate::machine::disk_shortage::DiskShortage;
use crate::machine::entry::{
    self, Bundle, BundleHead, Item, LoggedWrite, REFUSED_PLAIN_BYTES_MAX, UserWrite,
};

/// The smallest write that can be refused: an append to the empty key.
const WRITE_BYTES_MIN: usize = 1 + 1 + 1 + 2 + 4 + 4 + 4;
/// The largest size of a batch in which every write is refused. The second summand covers the names of the
/// users, which stay in the batch.
const REFUSED_BATCH_BYTES_MAX: usize =
    BUNDLE_BYTES_MAX / WRITE_BYTES_MIN * REFUSED_PLAIN_BYTES_MAX + BUNDLE_BYTES_MAX;

const _: () = assert!(REFUSED_BATCH_BYTES_MAX < ITEMS_BYTES_MAX);

fn may_add_data(write: &LoggedWrite) -> bool {
    write.command().is_some_and(Command::grows)
}

impl Group {
    /// Replaces the writes that must be refused. Returns the items to propose.
    pub(super) fn admitted(&self, items: Vec<Bytes>, shortage: Option<&DiskShortage>) -> Vec<Bytes> {
        let Some(shortage) = shortage else { return items };
        items.into_iter().filter_map(|items| self.admit_items(items, shortage)).collect()
    }

    /// The memory limit for an entry with writes. The leader cannot know whether a script will add data, so
    /// it cannot refuse the script itself. While a disk is full, the special limit `FULL_DISK` leaves that
    /// decision to the state machine.
    pub(super) fn limit_for_scripts(&self, shortage: Option<&DiskShortage>) -> u64 {
        if shortage.is_some() { FULL_DISK } else { self.memory_limit.current }
    }

    fn admit_items(&self, bytes: Bytes, shortage: &DiskShortage) -> Option<Bytes> {
        let items = entry::parse_items(&bytes).expect("items that were read before they were staged");
        let mut has_refused = false;
        let mut admitted = Vec::with_capacity(items.len());
        for item in items {
            admitted.push(match item {
                Item::Bundle(bundle) => Item::Bundle(self.admit_bundle(bundle, shortage, &mut has_refused)),
                other @ (Item::OpenGateway { .. } | Item::Evict(_) | Item::Check) => other,
            });
        }
        if !has_refused {
            return Some(bytes);
        }
        let laid_out: Vec<Bytes> = admitted.iter().map(lay_out).collect();
        let laid_out = Bytes::from(laid_out.concat());
        // A gateway never sends enough writes at once to reach this size.
        (laid_out.len() <= ITEMS_BYTES_MAX).then_some(laid_out)
    }

    fn admit_bundle(&self, mut bundle: Bundle, shortage: &DiskShortage, has_refused: &mut bool) -> Bundle {
        let ran = self.machine.sessions().gateway_last(bundle.session).unwrap_or_default();
        let mut seq = bundle.first;
        for UserWrite { write, .. } in &mut bundle.writes {
            // Duplicated writes need no refusal, because they are skipped when the entry is applied.
            if seq > ran && may_add_data(write) {
                *has_refused = true;
                *write = write.refused(shortage.clone());
            }
            seq.0 += 1;
        }
        bundle
    }
}

pub(crate) fn lay_out(item: &Item) -> Bytes {
    sabotage!(lay_out(item));
    match item {
        Item::Check => entry::check(),
        Item::Evict(victim) => victim.encode(),
        Item::OpenGateway { node, boot_nonce, opening } => entry::open_gateway(*node, *boot_nonce, *opening),
        Item::Bundle(Bundle { session, attempt, acknowledged, first, writes }) => {
            let (session, attempt, acknowledged, first) = (*session, *attempt, *acknowledged, *first);
            let encode = |UserWrite { caller, write }: &UserWrite| entry::encode_write_of(caller, write);
            let writes: Vec<Bytes> = writes.iter().map(encode).collect();
            entry::bundle(BundleHead { session, attempt, acknowledged, first }, writes.iter())
        }
    }
}
