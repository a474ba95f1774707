//! The tests of the key/value service in MIT 6.5840: parts 3A and 3B, and the tests that the course added in
//! 2025. They run whole servers and Clerks in the [`crate::world`], with all its invariants and checks.
//! `cluster` contains what a script can do, and `load` the general test of the MIT course.

pub mod cluster;
pub(crate) mod load;
pub(crate) mod memory;
pub(crate) mod part_3a;
pub mod part_3b;
pub(crate) mod rsm;
