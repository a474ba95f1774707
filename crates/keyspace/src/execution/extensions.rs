//! *Extensions*: the commands and options that come from Redis 8 and Valkey, and begin at
//! [`LEVEL_OF_EXTENSIONS`].
//!
//! A command has its format level in its row of the command table. An option of an older command cannot, so
//! the command's parser asks [`Context::is_extension`]. Below the format level, the parser then treats the
//! option as an unknown word, with the error and the cost that a server of an older version has.

use crate::basics::arguments::is_word;
use crate::cluster::levels::LEVEL_OF_EXTENSIONS;
use crate::execution::view::Context;

impl Context {
    /// This context for a command outside of the log, in a group of this format level. Extensions then begin
    /// at the same time for reads as for writes, and on all servers.
    #[must_use]
    #[inline]
    pub fn in_group_at(mut self, level: u16) -> Self {
        self.group_level = level;
        self
    }

    pub(crate) fn has_extensions(&self) -> bool {
        self.group_has_level(LEVEL_OF_EXTENSIONS)
    }

    /// Like [`Context::has_level`], for a rule that reads must follow together with writes.
    pub(crate) fn group_has_level(&self, level: u16) -> bool {
        self.group_level >= level
    }

    /// Whether the argument is the option `word` (in lower case), and the format level has that option.
    pub(crate) fn is_extension(&self, argument: &[u8], word: &str) -> bool {
        is_word(argument, word) && self.has_extensions()
    }
}
