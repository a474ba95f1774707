//! Parts 3A and 3B and the additions of 2025: whole servers and Clerks in the [`crate::world`], with all its
//! invariants and checks. [`cluster`] contains what a script can do, and [`load`] the general test of the MIT
//! course.

pub(crate) mod cluster;
pub(crate) mod load;
pub(crate) mod memory;
pub(crate) mod part_3a;
pub(crate) mod part_3b;
pub(crate) mod rsm;
