//! The server process, `quorate serve`. It connects the replica and the frontend, which do no I/O, to
//! sockets, the disk, clocks and threads.
//!
//! Each part uses only the parts below it in this table. The parts above `server` work on the whole server,
//! and the parts below `server` hold the state.
//!
//! | part | contents | begin with |
//! |---|---|---|
//! | `serve` | start and end of the process | |
//! | `restart` | the process restarts itself, prints `ready` once, and ends after a panic | |
//! | `main_loop` | the loop that steps the replica, and its threads | `replica_loop.rs` |
//! | `http` | health, metrics and console | `commands.rs` |
//! | `dispatch` | accepting clients, running a fair share of each client's commands, sending answers | `fair_share.rs` |
//! | `commands` | permissions, and commands about the server | `table/rows.rs` |
//! | `watch` | metrics, problems and logs for operators | `diagnosis.rs` |
//! | `server` | puts the parts below together | |
//! | `clients` | the connected clients, and the limits that they share | `connections.rs` |
//! | `topology` | which servers the clients of Redis Sentinel and Redis Cluster should use | |
//! | `peers` | connections between the servers | `link.rs` |
//! | `replica` | this server's replica: loading it, its queue of events, the write that it runs | `inbox.rs` |
//! | `figures` | counters, latency histograms and the slow log | `counters.rs` |
//! | `problem` | the kinds of problems that a server reports | |
//! | `check` | `quorate serve --check` | |
//! | `users` | passwords and logins | `passwords.rs` |
//! | `tls` | certificates | |
//! | `config` | settings | |
//! | `system_memory` | the memory that the machine and its control groups have left | |

#![forbid(unsafe_code)]

mod check;
mod clients;
mod commands;
mod config;
mod dispatch;
mod figures;
mod http;
mod main_loop;
mod peers;
mod problem;
mod replica;
mod restart;
mod serve;
mod server;
mod system_memory;
mod tls;
mod topology;
mod users;
mod watch;

pub use check::check;
pub use commands::acl::{check_names as check_names_in_rule, random_password};
pub use commands::differences::of as differences_of_command;
pub use commands::supervision::{ServerReport, ServerStanding};
pub use commands::table::has as has_command;
pub use commands::unsupported::instead as instead_of_command;
pub use config::ServeConfig;
pub use config::machine::{Assignment, MachineSettings};
pub use http::console;
pub use http::machine::{ReadinessQuestions, take_over_readiness};
pub use main_loop::last_snapshot::LAST_SNAPSHOT_WAIT;
pub use problem::{Kind, degrades};
pub use replica::running_write::machine_start;
pub use restart::{exit_on_panic, print_ready_line, replace_process};
pub use serve::serve;
pub use system_memory::has_memory_left;
pub use tls::machine::MachineTls;
pub use tls::peers::PeerTls;
pub use users::first_user::ADMIN;
pub use users::passwords::hash_password;
pub use watch::host_names::with_host_names;
pub use watch::metrics::to_classic;
