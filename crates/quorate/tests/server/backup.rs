//! Backups, the continuous archive, and point-in-time recovery.

pub(crate) mod archive;
pub(crate) mod archive_remembered;
pub(crate) mod archive_troubles;
mod coverage;
mod one_database;
mod roles;
pub(crate) mod series;
mod verification;
