//! The sockets of clients: accepting them, TLS, reading commands, and writing answers. This crate does not
//! run commands. A [`Receiver`] gets the commands of a client, and [`ClientSocket`] takes the answers.
//!
//! | module | contents |
//! |---|---|
//! | `sockets` | the state that all sockets of one thread share |
//! | `client_socket` | one client's socket, as the main loop sees it |
//! | `socket` | one client's socket and its unsent output, on the thread that serves it |
//! | `reader` | the task of a socket |
//! | `receiver` | the trait through which the server gets commands and events |
//! | `poll_budget` | pausing sockets when the main loop is late |
//! | `thread` | a socket thread, as the main loop sees it |
//! | `worker` | the code that runs on a socket thread |
//! | `requests` | the messages between the main loop and a socket thread |
//! | `mailbox` | the channel that carries those messages in batches |
//! | `buffers` | shared buffers for reading and writing |
//! | `stream` | a TCP stream with or without TLS |
//! | `shared` | a shared connection of a proxy, and the virtual connections in it |
//! | `transport` | a TCP stream or a virtual connection |
//! | `handshakes` | the thread for TLS handshakes |
//! | `listener` | listening on ports, and which clients are local |

#![forbid(unsafe_code)]

mod buffers;
mod client_socket;
mod handshakes;
pub mod listener;
mod mailbox;
mod poll_budget;
mod reader;
mod receiver;
mod requests;
mod shared;
mod socket;
mod sockets;
mod stream;
mod thread;
mod transport;
mod worker;

use std::sync;

pub use client_socket::ClientSocket;
pub use handshakes::{FIRST_BYTE, TlsThread};
pub use receiver::{Closed, Pace, Receiver};
pub use shared::{SharedSocket, VirtualStream};
pub use socket::Reading;
pub use sockets::Sockets;
pub use stream::ClientStream;
pub use transport::Transport;
