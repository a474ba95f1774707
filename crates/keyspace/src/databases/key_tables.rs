//! The list of a database's key tables.

// Each write asks whether a table is shared. The `Arc` of the standard library needs a locked instruction for
// that.
use triomphe::Arc;

use crate::databases::KEY_TABLES;
use crate::databases::key_table::KeyTable;

const TABLES_OF_BLOCK: usize = 128;

type Block = Arc<[Arc<KeyTable>; TABLES_OF_BLOCK]>;

/// Each long read clones this list, so clones share blocks of key tables. Counting a reference to every key
/// table would block the main thread for a millisecond for each database.
///
/// The list is empty until the first write, so that unused databases need no memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyTables(Vec<Block>);

impl KeyTables {
    #[inline]
    pub(crate) fn get(&self, number: usize) -> Option<&KeyTable> {
        Some(&self.0.get(number / TABLES_OF_BLOCK)?[number % TABLES_OF_BLOCK])
    }

    /// Copies the key table first if it is shared.
    #[inline]
    pub(crate) fn get_mut(&mut self, number: usize) -> &mut KeyTable {
        let place = number / TABLES_OF_BLOCK;
        if !self.0.get(place).is_some_and(Block::is_unique) {
            self.unshare(place);
        }
        let block = Block::get_mut(&mut self.0[place]).expect("the block is not shared");
        Arc::make_mut(&mut block[number % TABLES_OF_BLOCK])
    }

    #[cold]
    fn unshare(&mut self, place: usize) {
        if self.0.is_empty() {
            // All key tables share one empty table until they are written.
            self.0 = vec![Block::new(std::array::repeat(Arc::default())); KEY_TABLES / TABLES_OF_BLOCK];
        }
        Block::make_mut(&mut self.0[place]);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<KeyTable>> {
        self.0.iter().flat_map(|block| block.iter())
    }

    pub(crate) fn into_tables(self) -> impl Iterator<Item = Arc<KeyTable>> {
        self.0.into_iter().flat_map(Block::unwrap_or_clone)
    }
}
