//! The Clerk and the relay against scripted servers.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod at_most_once;
mod phrases;
mod scripted;
mod tcp;
