//! Servers that crash, freeze, lose their data or are degraded, and the repair afterwards.

pub(crate) mod data_directories;
pub(crate) mod degraded_servers;
pub(crate) mod diagnosis;
pub(crate) mod quarantine;
pub(crate) mod rebuilt;
pub(crate) mod recover;
