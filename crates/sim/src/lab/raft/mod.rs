//! The Raft tests of MIT 6.5840, parts 2A to 2D: real consensus nodes with real messages and a simple disk,
//! on the network of the MIT course. [`cluster`] and [`snapshots`] run the nodes, [`network`] delivers
//! messages, and [`checks`] contains the functions of the course's test driver.

pub(crate) mod checks;
pub(crate) mod cluster;
pub(crate) mod network;
pub(crate) mod part_2a;
pub(crate) mod part_2b;
pub(crate) mod part_2b_counts;
pub(crate) mod part_2c;
pub(crate) mod part_2c_wild;
pub(crate) mod part_2d;
pub(crate) mod snapshots;
