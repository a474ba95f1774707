//! The main loop, which steps the replica, and the threads that work for it.
//!
//! | thread | work | why it is separate |
//! |---|---|---|
//! | main (`replica_loop.rs`) | `Replica::step`, commands, and one task for each socket | one owner of all state, so there are no locks |
//! | disk (`disk_thread.rs`) | writes and syncs the log | heartbeats must not wait for an fsync |
//! | snapshots (`snapshot_thread.rs`) | writes, sends and receives snapshots, and reads entries back from the log | a snapshot takes seconds |
//! | reads (`read_thread.rs`) | reads that take more than a few milliseconds | a leader that is busy for an election timeout is replaced |
//! | keepalive (`replica/keepalive.rs`) | sends keepalives while the main thread applies a long write | a leader that is silent for an election timeout is replaced |
//! | watchdog (`replica/running_write.rs`) | ends the process if one write blocks the main thread | a server that hangs helps no one |
//! | sockets (`quorate-sockets`), with `--socket-threads` | read, parse and write for clients | the system calls take longer than a command |
//! | links (`peers/link_thread.rs`), with `--socket-threads` | encrypts, writes and reads for the links to other servers | the system calls take longer than a command |
//! | TLS (`quorate-sockets`) | handshakes with clients | a handshake takes as long as many commands |
//! | passwords (`users/passwords.rs`) | hashes passwords | a hash takes as long as thousands of commands |
//!
//! When a server starts, more threads load the snapshot in parallel.

pub(crate) mod disk_thread;
pub(crate) mod last_snapshot;
mod old_versions;
pub(crate) mod read_thread;
pub(crate) mod replica_loop;
pub(crate) mod shutdown;
pub(crate) mod snapshot_thread;
mod spare_speed;
mod ticks;
