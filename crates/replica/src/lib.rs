//! The replicated key/value server as a deterministic state machine: events in, actions out. Knows no
//! network, disk or clock.
//!
//! [`Replica`] is one server. It combines consensus (`quorate-raft`) with the state machine ([`Machine`]),
//! the table of client sessions, and the gateway that gives clients exactly-once writes.

#![forbid(unsafe_code)]

#[macro_use(sabotage)]
extern crate quorate_raft;

mod bytes_read;
pub mod cluster;
pub mod command;
pub mod config;
pub mod disk_queue;
pub mod event;
mod eviction_policy;
pub mod gateway;
mod group;
pub mod keepalive;
pub mod long_read;
pub mod machine;
mod member;
pub mod replica;
mod request;
#[cfg(feature = "sabotage")]
pub mod sabotage;
pub mod status;
pub mod transfer;
pub mod wire;
pub mod write_marks;

pub use bytes_read::Malformed;
pub use cluster::checks::{Agreement, CheckStatus};
pub use config::Config;
pub use event::{Actions, Answer, ConnectionId, Event, Request};
pub use eviction_policy::EvictionPolicy;
pub use machine::Machine;
pub use machine::memory::Memory;
pub use machine::snapshot::{Loader, MachineSnapshot};
pub use replica::{Replica, Standing};
pub use status::{ArchiveStatus, Status};
pub use transfer::SnapshotStatus;
