//! Tests of the storage crate on a simulated disk: formats, crashes, damage and failing disks.
#![allow(clippy::unwrap_used, reason = "clippy sees functions beside the tests as product code")]

mod bugs;
mod compaction;
mod crash;
mod damage;
mod directory;
mod faults;
mod force_recover;
mod golden;
mod lives;
mod model;
mod reading;
mod reinit;
mod restore;
mod sim_disk;
mod snapshot;
mod support;
