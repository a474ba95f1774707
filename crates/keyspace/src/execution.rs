//! What a command is, and how any command runs on the databases.
//!
//! | module | what it holds |
//! |---|---|
//! | `run` | How commands and transactions run, in the log and outside of it |
//! | `command` | A command or transaction, and its encoding in the log |
//! | `spec`, `flags`, `categories` | One row of the command table |
//! | `view` | The interface for reading keys and walking through them, and the context of a command |
//! | `edit` | The interface for writing, with undo |
//! | `list_writer` | Writes the list with which a command replies |
//! | `touched` | The rule of sharding for the keys of one command |
//! | `extensions` | Whether a command may use the options that come from Redis 8 and Valkey |
//! | `long_strings` | The limits and costs of strings that are too long to copy |
//! | `feed` | The names of change feeds |

pub(crate) mod categories;
pub mod command;
pub mod edit;
pub(crate) mod extensions;
pub mod feed;
pub(crate) mod flags;
pub(crate) mod list_writer;
pub mod long_strings;
pub(crate) mod run;
pub mod spec;
pub(crate) mod touched;
pub mod view;
