//! Clusters of nodes without disks and networks, driven by tests and by golden scripts.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod cluster;
mod distance;
mod harness;
mod member_info;
mod peer_input;
mod player;
mod sabotage;
mod scripts;
