//! The commands that wait in a router.

use std::cell::OnceCell;

use bytes::Bytes;

use crate::divided_command::DividedCommand;
use crate::{GroupSet, Words};

/// The memory that a word of a command needs in addition to its bytes.
const WORD_BYTES: usize = 64;

/// A command of the client that was not sent yet.
#[derive(Debug)]
pub(super) struct Waiting {
    /// The command, or the answer that the client gets for it.
    pub(super) words: Result<Words, Bytes>,
    pub(super) bytes: usize,
    /// The result of [`groups_of_slots`](crate::divided_command::groups_of_slots). The router looks at a
    /// waiting command after each reply, and must not hash all its keys each time.
    pub(super) groups_of_slots: OnceCell<Option<GroupSet>>,
    /// The client wants no answer, or has it from an earlier attempt.
    pub(super) is_silent: bool,
    /// This `WATCH` is sent again, and would miss the changes since the commands behind it have run.
    pub(super) is_overtaken: bool,
    /// An earlier attempt in several groups, some of which have run their parts.
    pub(super) partial: Option<Box<DividedCommand>>,
}

impl Waiting {
    pub(super) fn new(words: Result<Words, Bytes>) -> Self {
        let of_words = |words: &Words| words.iter().map(|word| WORD_BYTES + word.len()).sum();
        let bytes = WORD_BYTES + words.as_ref().map_or_else(Bytes::len, of_words);
        let groups_of_slots = OnceCell::new();
        Self { words, bytes, groups_of_slots, is_silent: false, is_overtaken: false, partial: None }
    }
}
