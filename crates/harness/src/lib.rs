//! The harness of all tests that start processes: servers and clusters on free ports, Redis, and any other
//! program. It is no part of the product.
//!
//! Tests wait for conditions, never for time. A function panics if it fails, as a test does, unless it
//! returns an `Option` or a `Result`. Dropping a value kills its processes.
//!
//! | module | contains |
//! |---|---|
//! | `fleet` | whole machines with supervisors, as `quorate init` sets them up |
//! | `machines` | several groups, whose servers and proxies the test starts itself |
//! | `cluster` | the servers of one group |
//! | `redis` | Redis, as a server or as a Sentinel |
//! | `server` | one server or proxy, and how to start it |
//! | `preload` | C libraries that give a server a slow disk, a wrong clock or little memory |
//! | `binary` | the binary under test, and its subcommands |
//! | `outcome` | assertions about a command that has ended |
//! | `process` | any program as a child process, with its log |
//! | `client` | a raw connection, without a client library |
//! | `http` | requests to an HTTP port |
//! | `namespaces` | a test's own mounts and network |
//! | `ports` | ports that no other test uses |
//! | `waits` | waiting for a condition |

#![allow(clippy::unwrap_used, reason = "a helper of a test may fail as the test itself may")]

mod binary;
mod client;
mod cluster;
mod fleet;
mod http;
mod machines;
mod namespaces;
mod outcome;
mod ports;
mod preload;
mod process;
mod redis;
mod server;
mod waits;

pub use binary::{
    binary, quorate, quorate_at, run, run_merged, run_suggested, state_directory, succeeds, suggested,
};
pub use client::{Client, bulk, ok, text, words};
pub use cluster::Cluster;
pub use fleet::{Fleet, host};
pub use http::{ask, ask_at, ask_with};
pub use machines::Machines;
pub use namespaces::{assert_in_namespaces, in_namespaces, outer_address};
pub use outcome::{Outcome, assert_says};
pub use ports::{free_port, free_ports, port_for};
pub use preload::Preload;
pub use process::{Dialogue, Process};
pub use redis::Redis;
pub use server::{Plan, Server};
pub use waits::{Over, SOON, eventually, pause, try_for, wait_closely, wait_for, wait_long, wait_until};
