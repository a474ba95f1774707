//! What a proxy does for one client: it passes the client's commands through a router and relays to the
//! servers, and passes the answers back. This crate has no socket and no clock. It reaches both through the
//! trait [`Process`], which `quorate proxy` implements on tokio, and the simulator on its own network.
//!
//! | module | content |
//! |---|---|
//! | `forwarder` | one client: its router, its group connections, and the end of its connection |
//! | `group_connection` | drives the relay of one client for one group, and fails over |
//! | `process` | what both need from the process around them |

#![forbid(unsafe_code)]

mod forwarder;
mod group_connection;
mod process;

pub use forwarder::{Allowance, CLOSED_WAIT_MS, ClientSide, Forwarder};
pub use group_connection::GroupConnection;
pub use process::{Connected, Process};
