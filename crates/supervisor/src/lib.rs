//! `quorate serve` for a whole machine. The *supervisor* runs a server for each group that the machine holds,
//! and a proxy. It is not on the path of any command. Without sharding, there is no proxy, and the
//! supervisor is a thread in the server's process.
//!
//! The supervisors of a cluster exchange reports once a second, so each knows where the groups are. They have
//! no leader, and move no group by themselves: `quorate machines` does that, through the same port.
//! `quorate-layout` makes the decisions, and this crate acts on them.
//!
//! | module | task |
//! |---|---|
//! | `start` | start and end of the process |
//! | `supervisor` | the state that all tasks share, and the machine's report |
//! | `servers` | asks the servers for their state, and starts, stops and releases them |
//! | `proxy` | runs the machine's proxy: both the supervisor's end and the proxy's end |
//! | `process` | one child process, and the pause before its restart |
//! | `leftovers` | kills the children of an earlier supervisor that hang |
//! | `readiness` | whether the machine is ready, and whether it serves |
//! | `orders` | carries out the requests of `quorate machines` |
//! | `succession` | switches a group to the cluster that a restore or a recovery has made |
//! | [`splits`] | founds the child of a split, carries the log to it, and ends the split |
//! | [`transfer`] | sends a backup to another machine |
//! | `neighbours` | exchanges reports with the other supervisors, and spreads the leaders |
//! | [`protocol`] | the requests and reports on the supervisor's port |
//! | [`view`] | combines the reports of all machines |
//! | [`diagnosis`] | finds the problems of the machines, logs them, and tells the servers |
//! | `http`, `console`, `metrics` | the health checks, the data for the console, and the metrics of the machine |
//! | [`own`] | the name, the node id and the addresses of this machine |
//! | `store` | the supervisor's file, and the directories of the groups |
//! | `spares` | the directories that no server uses: received backups, and data that was set aside |

#![forbid(unsafe_code)]

mod console;
pub mod diagnosis;
mod http;
mod leftovers;
mod metrics;
mod neighbours;
mod orders;
pub mod own;
mod process;
pub mod protocol;
mod proxy;
mod readiness;
mod servers;
mod spares;
pub mod splits;
mod start;
mod store;
mod succession;
mod supervisor;
pub mod transfer;
pub mod view;

pub use servers::Owner;
pub use start::run;
pub use succession::founded_by;
