//! The clients of one server as a pure function: the order of their answers, `MULTI` and `WATCH`, waiting for elements,
//! subscriptions, and the limits of each client.
//!
//! [`Clients::step`] takes an [`Input`] and adds to an [`Output`]. Nothing here has a socket, a clock or a shared cell, so the
//! simulator runs the same code as the server.
//!
//! A command of a client becomes an [`ClientRequest`]. If the replica has to answer it, it gets a place among the client's answers, and
//! [`Then`] in that place says what happens with the answer. A new kind of command is a variant of these two.

#![forbid(unsafe_code)]

#[macro_use(sabotage)]
extern crate quorate_raft;

mod arrived;
mod asked;
mod asking;
mod channels;
mod client;
mod clients;
mod elsewhere;
mod members_reply;
mod message;
mod messages;
mod notices;
mod numbering;
mod offered;
mod outbox;
mod page;
mod patterns;
mod pause;
#[cfg(feature = "sabotage")]
mod sabotage;
mod sizes;
mod tracking;
mod transaction;
mod waiting;

pub use arrived::{Backlog, SentCommand};
pub use asked::Asked;
pub use channels::{Channels, Counted, Kind, Subscriptions};
pub use client::{Client, Replies};
pub use clients::{Clients, bytes_of, up_to_date};
pub use message::Message;
pub use messages::{ClientCommand, ClientRequest, Closed, Done, Exec, Input, News, Output, Then};
pub use numbering::Numbering;
pub use outbox::Outbox;
pub use page::{MESSAGES_UNREAD_BYTES_MAX, Page, Part};
pub use quorate_replica::ConnectionId;
pub use tracking::{Mode, Tracker, Tracking};
pub use transaction::{Once, TRANSACTION_BYTES_MAX};
pub use waiting::Look;

/// A key with the number of its database.
type Key = (u8, bytes::Bytes);
