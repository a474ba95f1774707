//! A fault test for any Redis-compatible server. `quorate-faults` starts real servers, runs clients against
//! them, kills, freezes and partitions the servers, and checks what the clients saw with the simulator's
//! linearizability checker. `docs/guides/faults.md` explains how to use it.
//!
//! Each run is a child process with namespaces of its own for the network and for process ids. So its faults
//! reach nothing else, and its servers end with it.
//!
//! | module | content |
//! |---|---|
//! | [`series`] | starts the runs, and prints their results |
//! | [`run`] | one run: start, faults, recovery, final reads |
//! | `strict` | the further checks of a recovery that only Quorate must pass |
//! | [`setup`] | the file that describes a kind of server |
//! | `machines`, `network` | the processes of a run, and the links between them |
//! | `forwarders` | cuts, delays and holds back single connections |
//! | `schedule`, `faults` | which faults a seed has, and how they are applied |
//! | `clients` | the clients for each protocol |
//! | `recorder`, `connection` | the workload, the history, and plain connections |
//! | [`findings`] | finds lost and duplicated writes, stale reads, and other impossible replies |
//! | `page` | the timeline of a violation |

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "an internal tool; most names need no explanation")]

mod clients;
mod connection;
mod faults;
pub mod findings;
mod forwarders;
mod machines;
mod network;
mod page;
mod recorder;
pub mod run;
mod schedule;
pub mod series;
pub mod setup;
mod strict;
