//! The sockets of clients: accepting them, TLS, reading commands, writing answers. What a command does is decided elsewhere: a [`Receiver`] gets
//! what a client sends, and [`ClientSocket`] takes what the client gets.
//!
//! | module | content |
//! |---|---|
//! | `sockets` | what the sockets of a thread share |
//! | `client_socket` | one client, for the main loop |
//! | `socket` | the same on its thread: what it still has to get |
//! | `reader` | the task of a socket |
//! | `receiver` | who hears what a client does |
//! | `turns` | sockets wait when the main loop is late |
//! | `thread`, `worker` | a socket thread from the outside, and from the inside |
//! | `orders`, `mailbox` | what it tells the main loop and the reverse, and how that travels |
//! | `buffers` | memory for reading and writing |
//! | `stream`, `handshakes` | encrypted or not |
//! | `listener` | ports |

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
mod socket;
mod sockets;
mod stream;
mod thread;
mod worker;

use std::sync;

pub use client_socket::ClientSocket;
pub use handshakes::{FIRST_BYTE, TlsThread};
pub use receiver::{Closed, Pace, Receiver};
pub use socket::Reading;
pub use sockets::Sockets;
pub use stream::ClientStream;
