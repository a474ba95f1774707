//! Deterministic simulation of a whole Quorate cluster. The servers and clients run their real code; clock,
//! network, disks and randomness are simulated, so they can fail. A run depends only on its seed.
//!
//! - [`run`]: one seed from start to result, its options, and shrinking a failing run
//! - [`world`]: the simulated servers, disks and network, and their faults
//! - [`clients`]: the simulated clients, with one workload in each file
//! - [`invariants`]: what must hold after every step
//! - [`checks`]: the end of a run: the cluster recovers, and the clients' history is checked
//! - [`linearizability`]: the checker for the history of one key
//! - [`migrations`]: migrations between a source and a cluster
//! - [`groups`]: applications in front of a sharded cluster
//! - [`machines`]: groups that move between machines
//! - [`report`]: traces, HTML pages and explanations of a failure
//! - [`lab`]: the tests of the MIT course
//! - [`explore`]: an exhaustive search through every order of events of three Raft nodes
//! - [`sabotage`]: deliberate bugs that the simulator must find
//! - [`fuzz`]: the bodies of the fuzz targets

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "an internal tool; most names need no explanation")]

pub mod checks;
pub mod clients;
pub mod explore;
pub mod fuzz;
pub mod groups;
pub mod invariants;
pub mod lab;
pub mod linearizability;
pub mod machines;
pub mod migrations;
pub mod report;
pub mod run;
pub mod sabotage;
pub mod world;
