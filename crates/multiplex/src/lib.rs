//! Carries the connections of many clients over one connection from a proxy to a server. One system call then
//! moves the commands of many clients, and one TLS handshake serves them all.
//!
//! The TCP connection is called the *shared connection*. Each client has a *virtual connection* in it: a
//! stream of bytes in both directions, with its own flow control. To the server, a virtual connection is a
//! client like any other, with its own login, session, transaction and subscriptions.
//!
//! A [`Multiplexer`] is one end of a shared connection. It has no socket and no clock, so the proxy, the
//! server and the simulator all run the same code.
//!
//! | module | content |
//! |---|---|
//! | `frame` | the greeting, and the format of the frames |
//! | `multiplexer` | the state of one end, its output, and its pings |
//! | `multiplexer::receiving` | reads the frames from the socket |
//! | `multiplexer::opening` | opens and closes virtual connections |
//! | `multiplexer::flow_control` | reads and writes the data of a virtual connection, within its credit |
//! | `output` | the bytes that wait for the socket, and the order of the writers that wait for room |
//! | `sabotage` | deliberate bugs for the simulator |

#![forbid(unsafe_code)]

/// Lets a deliberate bug replace the result of a function. Without the feature `sabotage`, it does nothing.
macro_rules! sabotage {
    ($wrong:ident($($argument:expr),*)) => {
        #[cfg(feature = "sabotage")]
        if let Some(wrong) = crate::sabotage::$wrong($($argument),*) {
            return wrong;
        }
    };
}

mod frame;
mod multiplexer;
mod output;
#[cfg(feature = "sabotage")]
mod sabotage;

use std::time::Duration;

pub use frame::{FIRST_BYTE, Violation, VirtualId};
pub use multiplexer::{Ending, Multiplexer, Side, WINDOW_BYTES};

/// The time between two calls of [`Multiplexer::tick`]. A stalled connection is reported after two or three
/// ticks. With shorter ticks, one lost packet would look like a stall, because TCP resends it after 200 ms.
pub const TICK: Duration = Duration::from_millis(400);
