//! Bad input, heavy load, and full memory or disks.

pub(crate) mod bad_input;
pub(crate) mod capacity;
mod databases;
pub(crate) mod large_collections;
pub(crate) mod large_writes;
pub(crate) mod linux;
pub(crate) mod load;
pub(crate) mod loading;
pub(crate) mod long_writes;
pub(crate) mod socket_threads;
pub(crate) mod stable_leader;
