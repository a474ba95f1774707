//! The clients of one server, driven through the public interface of the crate.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod clients;
mod common;
mod costs;
