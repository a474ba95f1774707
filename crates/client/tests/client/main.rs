//! The Clerk and the relay against scripted servers, and the relays of the three languages against each
//! other.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod at_most_once;
mod same_relays;
mod scripted;
mod tcp;
