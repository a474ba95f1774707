//! The replicated key/value server as a deterministic state machine: events in, actions out. This crate uses
//! no network or disk, and no clock unless its caller passes one for the time of reads.
//!
//! [`Replica`] is one server. It combines consensus (`quorate-raft`) with the state machine ([`Machine`]),
//! the table of client sessions, and the gateway that gives clients exactly-once writes.
//!
//! The modules, in reading order:
//!
//! | module | content |
//! |---|---|
//! | `event`, `request` | The inputs and outputs of a replica |
//! | `command` | The operations of clients, and their replies and errors |
//! | `config` | The settings and their defaults |
//! | `replica` | One server: the step function, founding and joining, the identities of the other servers |
//! | `member` | A server while it belongs to a cluster: changes of members, upgrades, full disks, shutdown |
//! | `group` | Connects Raft, the gateway and the state machine: proposals, reads, time, log retention |
//! | `admission` | Bounds the work in flight, and lets databases and connections take turns |
//! | `gateway` | Forwards the writes of this server's clients to the leader, and retries them |
//! | `machine` | The state machine: the formats of entries and snapshots, sessions, users, migrations |
//! | `transfer` | Writes snapshots, sends them to followers, and serves backups |
//! | `cluster` | Decisions about the other servers: founding, members, digests, format levels, recovery |
//! | `wire` | The messages between servers, and their encoding |
//! | `disk_queue` | The writes that wait for the disk |
//! | `long_read` | Large reads, which run on another thread |
//! | `keepalive` | The messages that a second thread sends during a long write |
//! | `write_marks` | Records which write is running, so that a crash can be traced to it |
//! | `status`, `database_status` | The figures for `INFO` and metrics |
//! | `bytes_read` | Checked decoding of bytes |
//! | `sabotage` | Deliberate bugs for the simulator |

#![forbid(unsafe_code)]

#[macro_use(sabotage)]
extern crate quorate_raft;

mod admission;
mod bytes_read;
pub mod cluster;
pub mod command;
pub mod config;
mod database_status;
pub mod disk_queue;
pub mod event;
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

pub use admission::meter::WorkSample;
pub use bytes_read::Malformed;
pub use cluster::checks::{Agreement, CheckStatus};
pub use config::Config;
pub use database_status::DatabaseStatus;
pub use event::{Actions, Answer, ConnectionId, Event, Request};
pub use machine::Machine;
pub use machine::memory::Memory;
pub use machine::snapshot::{Loader, MachineSnapshot};
pub use quorate_keyspace::EvictionPolicy;
pub use replica::{Replica, Standing};
pub use status::{ArchiveStatus, Laggard, LogDamage, Pace, Shortfall, Status};
pub use transfer::SnapshotStatus;
