//! The sockets of clients: accepting them, TLS, reading commands, writing answers. What a command does is decided elsewhere: a [`Receiver`] gets
//! what a client sends, and [`Socket`] takes what the client gets.
//!
//! | module | content |
//! |---|---|
//! | `sockets` | what all sockets share |
//! | `socket` | one client: what it still has to get |
//! | `reader` | the task of a socket |
//! | `receiver` | who hears what a client does |
//! | `turns` | sockets wait when the main loop is late |
//! | `buffers` | memory for reading and writing |
//! | `stream`, `handshakes` | encrypted or not |
//! | `listener` | ports |

#![forbid(unsafe_code)]

mod buffers;
mod handshakes;
pub mod listener;
mod reader;
mod receiver;
mod socket;
mod sockets;
mod stream;
mod turns;

pub use handshakes::{FIRST_BYTE, TlsThread};
pub use receiver::{Closed, Pace, Receiver};
pub use socket::{Reading, Socket};
pub use sockets::Sockets;
pub use stream::ClientStream;
