//! What the servers, proxies and tools of a cluster must agree on. These modules use nothing else of this
//! crate.
//!
//! | module | what it holds |
//! |---|---|
//! | `levels` | All format levels, and what each of them changed |
//! | `slots` | Sharding: the formula that gives each key its group |

pub mod levels;
pub mod slots;

/// The number of databases that `SELECT` can choose.
pub const DATABASES: usize = 16;
