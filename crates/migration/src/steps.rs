//! The steps of a live migration, which work on both the source and the cluster. `quorate_cutover` decides
//! their order, and these modules perform them.
//!
//! Each module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `runs` | runs a command, and explains its outcome to the user |
//! | `successor` | the end of an import that a cutover has superseded |
//! | `acts` | performs each act that `quorate_cutover` asks for |
//! | `migrate_back` | the acts that migrate back |
//! | `catching_up` | the acts that follow the changes, and compare both sides |
//! | `copying` | the acts that copy the data |
//! | `closing` | the acts that check, close and open the source |
//! | `key_counts` | counts the keys of both sides before a new copy |
//! | `executor` | the state that the acts of one run share |
//! | `receiving` | asks a shard for its data or its changes |
//! | `definitions` | copies the search indexes |
//! | `users` | copies the users |
//! | `live_migration` | the two sides of a migration, and its options |
//! | `scan` | reads all keys without replication (`--scan`) |
//! | `compare` | compares both sides, key by key |
//! | `follow` | applies each change of a shard exactly once |
//! | `recopy` | copies single keys again |
//! | `units` | the keys and the commands of one change |
//! | `transaction` | applies changes together with their position |
//! | `follower` | the state of an import that follows one shard |
//! | `changed` | the keys and items that have changed during a comparison |

mod acts;
mod catching_up;
mod changed;
mod closing;
pub(crate) mod compare;
mod copying;
pub(crate) mod definitions;
mod executor;
mod follow;
mod follower;
mod key_counts;
pub(crate) mod live_migration;
mod migrate_back;
mod receiving;
mod recopy;
pub(crate) mod runs;
pub(crate) mod scan;
mod successor;
mod transaction;
mod units;
pub(crate) mod users;
