//! Decides which server to use, when to leave it, and when to give up. The proxy, the Rust client's pipelines
//! and subscriptions, the command line and the simulator all run this code. It uses no clock and no sockets:
//! all times are milliseconds of the caller's monotonic clock, and a server is an index into the caller's
//! list of addresses.
//!
//! | type | one for each | decides |
//! |---|---|---|
//! | [`Chooser`] | group of servers | which health checks run, and which server to use |
//! | [`Uplink`] | connection of a client | when that connection follows the choice, pauses, or gives up |

mod chooser;
mod patience;
mod uplink;

pub use chooser::{Check, Choice, Chooser, Condition, Decision, Finding, Question};
pub use patience::Patience;
pub use uplink::{Aftermath, End, Uplink};
