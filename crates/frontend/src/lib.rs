//! The frontend of a server: the connection state of all its clients, without I/O. It handles the order of
//! answers, `MULTI` and `WATCH`, blocking commands, subscriptions, client-side caching, and the limits of
//! each client.
//!
//! [`Clients::step`] takes an [`Input`] and adds to an [`Output`]. Nothing here has a socket, a clock or a
//! shared cell, so the simulator runs the same code as the server.
//!
//! A command of a client becomes a [`ClientRequest`]. If the replica has to answer it, the command gets a
//! *slot*: a place in the queue of the client's answers, unrelated to hash slots. A slot is identified by its
//! *tag*, the running number of the answer on that connection. The [`Then`] in the slot says what happens
//! with the answer. A new kind of command is a new variant of `ClientRequest` and of `Then`.
//!
//! | module | contents |
//! |---|---|
//! | `messages` | the inputs and outputs of a step |
//! | `clients` | the state of all clients, and the step |
//! | `client` | the connection state of one client |
//! | `arrived` | commands that have not run yet, and the fair share of each client |
//! | `asking` | requests to the replica |
//! | `asked` | the facts about a command that statistics need |
//! | `outbox` | the answers to one client, in the order of its commands |
//! | `page` | encoding answers as fast as the socket takes them |
//! | `message` | pushed messages, whose bytes all receivers share |
//! | `sizes` | the memory of answers |
//! | `members_reply` | encoding the answers to `MEMBERS` |
//! | `transaction` | `MULTI` and `WATCH` |
//! | `numbering` | the sequence numbers of `SESSION USE` |
//! | `waiting` | blocking commands, such as `BLPOP` and `XREAD` |
//! | `offered` | reads that wait until a blocked client has taken its element |
//! | `pause` | `CLIENT PAUSE` |
//! | `channels` | subscriptions, and the delivery of published messages |
//! | `patterns` | finding the patterns that match a channel |
//! | `elsewhere` | the numbers of subscribers on the other servers |
//! | `tracking` | client-side caching (`CLIENT TRACKING`) |
//! | `notices` | the invalidation messages of one step |
//! | `sabotage` | deliberate bugs for the simulator |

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
