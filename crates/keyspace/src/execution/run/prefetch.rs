//! Fetches keys into the processor's cache before their commands run.

use std::hint::black_box;

use crate::databases::database::key_table_of;
use crate::databases::keyspace::Keyspace;
use crate::databases::page::{Page, tag_of};
use crate::execution::command::Call;
use crate::execution::spec::Keys;
use crate::values::value::{Body, More};

/// The most keys that are fetched into the processor's cache together. The processor can wait for about this
/// number of memory accesses at once.
pub const PREFETCHED_MAX: usize = 32;
/// The offsets that are read in a long value: one in each of the first five cache lines. The processor
/// prefetches the following lines by itself.
const TOUCHED: [usize; 5] = [0, 56, 120, 184, 248];

fn touch(body: &Body) -> usize {
    match body {
        Body::Block(block) => {
            TOUCHED.iter().filter_map(|place| block.get(*place)).map(|byte| usize::from(*byte)).sum()
        }
        Body::More(more) => usize::from(matches!(**more, More::Large(_))),
    }
}

impl Keyspace {
    /// Fetches the keys of the next commands into the processor's cache, at most [`PREFETCHED_MAX`] keys.
    /// Each command consists of its calls. Returns after how many commands the caller should call this again.
    ///
    /// To find a key, the processor waits for memory four to six times in a row, which takes longer than
    /// everything else. Each loop below goes one step further for all keys, so that the processor waits for
    /// the memory of all keys at once.
    pub fn prefetch<'a>(&self, commands: impl Iterator<Item = &'a [Call]>) -> usize {
        let mut places = [(0u8, 0u64); PREFETCHED_MAX];
        let mut pages = [None; PREFETCHED_MAX];
        let mut count = 0;
        let mut touched = 0;
        let mut note = |database: u8, key: &[u8]| {
            let Some(place) = places.get_mut(count) else { return false };
            *place = (database, self.hash(key));
            count += 1;
            true
        };
        let mut fits = |call: &Call| {
            if call.spec.keys == Keys::FIRST && call.spec.names() == 1 {
                call.first_argument().is_none_or(|key| note(call.database, key))
            } else {
                call.spec.keys_in(&call.arguments()).all(|key| note(call.database, key))
            }
        };
        let fetched = commands.take(PREFETCHED_MAX).take_while(|calls| calls.iter().all(&mut fits)).count();
        for (page, (database, hash)) in pages.iter_mut().zip(&places[..count]) {
            *page = self
                .database(*database)
                .key_table(key_table_of(*hash))
                .and_then(|key_table| key_table.page(*hash));
        }
        let pages = &pages[..count];
        touched += pages.iter().flatten().map(|page| page.address()).sum::<usize>();
        touched += pages.iter().flatten().map(|page| usize::from(page.touch())).sum::<usize>();
        let mut inside: [&[u8]; PREFETCHED_MAX] = [&[]; PREFETCHED_MAX];
        let mut outside: [&[Body]; PREFETCHED_MAX] = [&[]; PREFETCHED_MAX];
        for (at, (page, (_, hash))) in pages.iter().zip(&places).enumerate() {
            // Comparing the keys would cause a cache miss for each key, so only their partial hashes are
            // compared. The first candidate is nearly always right.
            let Some(records) = page.map(Page::records) else { continue };
            if let Some((_, place)) = records.places().find(|(tag, _)| *tag == tag_of(*hash)) {
                (inside[at], outside[at]) = (records.bytes_of(place), records.outside_of(place));
            }
        }
        // The records are read in a loop of their own. The branches of the loop above cannot be predicted, so
        // the processor would wait there for one record at a time.
        for record in inside[..count].iter().filter(|record| !record.is_empty()) {
            touched += usize::from(record[0] ^ record[record.len() / 2] ^ record[record.len() - 1]);
        }
        let bodies = || outside[..count].iter().copied().flatten();
        touched += bodies().filter(|body| matches!(body, Body::Block(_))).count();
        touched += bodies().map(touch).sum::<usize>();
        // Without `black_box`, the compiler would remove all these reads.
        black_box(touched);
        fetched.max(1)
    }
}
