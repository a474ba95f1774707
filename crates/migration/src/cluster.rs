//! The target of a migration: the Quorate cluster that `--servers` names. These modules send data, and the
//! steps of a migration, to its groups.
//!
//! Each module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `load` | writes all keys of a snapshot, a file or a scan |
//! | `file_summary` | what a load has found, and which keys it has left out |
//! | `large_collection` | writes a large collection part by part |
//! | `keepalive` | tells the cluster that a run is alive |
//! | `groups` | takes a step of a migration in all groups |
//! | `writer` | the connections of an import to all groups |
//! | `migrations` | the arguments and the replies of `IMPORT MOVE` |
//! | `record` | the position of an import in the replication stream |
//! | `route` | the groups to which a command goes |
//! | `connection` | an exactly-once connection to one group |

pub(crate) mod connection;
pub(crate) mod file_summary;
pub(crate) mod groups;
pub(crate) mod keepalive;
mod large_collection;
pub(crate) mod load;
pub(crate) mod migrations;
pub(crate) mod record;
pub(crate) mod route;
pub(crate) mod writer;
