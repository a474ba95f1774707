//! The socket threads and their mailboxes.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod mailbox;
mod threads;
