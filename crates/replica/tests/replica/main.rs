//! Groups of replicas on simulated disks, and the formats of their files and messages.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod cluster;
mod flipped_bits;
mod formats;
mod level_14;
mod snapshot_worker;
mod worker;
