//! *Extensions*: the commands and options that come from Redis 8 and Valkey, and begin at
//! [`LEVEL_OF_EXTENSIONS`].
//!
//! A command has its format level in its row of the command table. An option of an older command cannot, so
//! the command's parser asks [`Context::is_extension`]. Below the format level, the parser then treats the
//! option as an unknown word, with the error and the cost that a server of an older version has.

use std::cell::Cell;

use crate::basics::arguments::is_word;
use crate::cluster::levels::LEVEL_OF_EXTENSIONS;
use crate::execution::view::Context;

/// Decides whether a command may use extensions.
#[derive(Debug)]
pub(crate) struct Extensions {
    /// The format level of the group, even for a command outside of the log.
    group_level: u16,
    refused: Cell<Option<&'static str>>,
}

impl Extensions {
    pub(crate) fn at_level(level: u16) -> Self {
        Self { group_level: level, refused: Cell::new(None) }
    }
}

impl Context {
    /// This context for a command outside of the log, in a group of this format level. Extensions then begin
    /// at the same time for reads as for writes, and on all servers.
    #[must_use]
    #[inline]
    pub fn in_group_at(mut self, level: u16) -> Self {
        self.extensions.group_level = level;
        self
    }

    /// The last option that the command could not use because of the format level.
    pub fn refused_extension(&self) -> Option<&'static str> {
        self.extensions.refused.get()
    }

    pub(crate) fn has_extensions(&self) -> bool {
        self.group_has_level(LEVEL_OF_EXTENSIONS)
    }

    /// Like [`Context::has_level`], for a rule that reads must follow together with writes.
    pub(crate) fn group_has_level(&self, level: u16) -> bool {
        self.extensions.group_level >= level
    }

    /// Whether the command may use the extension that the client has asked for. `name` is for the error.
    pub(crate) fn allows_extension(&self, name: &'static str) -> bool {
        if !self.has_extensions() {
            self.extensions.refused.set(Some(name));
        }
        self.has_extensions()
    }

    /// Whether the argument is the option `word` (in lower case), and the format level has that option.
    pub(crate) fn is_extension(&self, argument: &[u8], word: &'static str) -> bool {
        is_word(argument, word) && self.allows_extension(word)
    }
}
