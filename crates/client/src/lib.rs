//! A client library for Quorate clusters. Every write runs exactly once, or ends with an error that says
//! whether it may have run.
//!
//! | interface | commands | with tokio | without |
//! |---|---|---|---|
//! | that of the crate `redis` (feature `redis`) | all, also in pipelines, transactions and scripts | `tcp::Redis`, `tcp::Subscription` | `blocking::Redis`, `blocking::Subscription` |
//! | the Clerk | `put`, `append`, `delete`, `get`, with a deadline for each call | [`tcp::Clerk`] | [`blocking::Clerk`] |
//!
//! ```toml
//! quorate-client = { git = "…", features = ["redis"] }
//! redis = "1"
//! ```
//!
//! # The Clerk
//!
//! ```no_run
//! use std::time::Duration;
//! use quorate_client::{Failure, blocking::Clerk};
//!
//! let clerk = Clerk::connect(["127.0.0.1:6379", "127.0.0.1:6380", "127.0.0.1:6381"])?;
//! let timeout = Duration::from_secs(10);
//! clerk.put("greeting", "hello", timeout)?;
//! match clerk.append("greeting", ", world", timeout) {
//!     Ok(length) => println!("{length} bytes"),
//!     Err(Failure::NotExecuted { why }) => println!("not appended: {why}"),
//!     Err(Failure::InDoubt { why }) => println!("appended or not, now or later: {why}"),
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Three Clerks, one state machine
//!
//! | type | used by |
//! |---|---|
//! | [`blocking::Clerk`] | programs without an async runtime |
//! | [`tcp::Clerk`] | programs on tokio |
//! | [`Clerk`], a pure state machine | *drivers*: `blocking::Clerk`, `tcp::Clerk` and the simulator |
//!
//! The pure Clerk takes [`Event`]s, each with the current time, and returns [`Actions`]. It uses no clock,
//! entropy or sockets, so the simulator tests the same code that runs in production.
//!
//! # How a write runs exactly once
//!
//! 1. The first write opens a **session**. If the reply is lost, the Clerk opens another session, and the
//!    first session expires.
//! 2. Each write gets the next **sequence number** of the session and is sent as
//!    `ONCE session sequence acknowledged …`. The servers keep its reply until a later send acknowledges it.
//! 3. After a timeout, a broken connection or an unclear error, the Clerk sends the write with the same
//!    sequence number to the next server. If the write has run already, the server answers with the stored
//!    reply.
//! 4. The Clerk follows `MOVED` and remembers the leader. After `CLUSTERDOWN` and `TRYAGAIN` it tries again,
//!    with growing, random pauses.
//! 5. At the caller's deadline the Clerk gives up and reports what it knows.
//!
//! # What an error means
//!
//! - [`Failure::NotExecuted`]: the write did not run and never will. It was never sent, or it was sent once
//!   and answered with an error that promises this.
//! - [`Failure::InDoubt`]: the write may have run, or may still run. An error answers only the latest send
//!   and proves nothing about an earlier one.
//!
//! By default, a session expires an hour after its last write. The Clerk then opens a new session
//! automatically, unless the current write may have run: that write ends in doubt. The number of sessions is
//! limited, so a short-lived program should close its session before it exits ([`blocking::Clerk::close`]).
//!
//! # Order
//!
//! Calls that you make one after the other take effect in that order. Up to 1,024 writes may overlap; they
//! may take effect in any order. Suppose that a write ends in doubt while no other write is in flight. That
//! write then runs either before your next write, or never.
//!
//! # Map
//!
//! The crate has two independent ways to make writes exactly-once. The Clerk wraps each write in `ONCE`. The
//! relay numbers all commands of a connection with `SESSION USE`; the `redis` interface and the proxy use the
//! relay.
//!
//! | module | job |
//! |---|---|
//! | `message`, `event` | the Clerk's requests, replies and errors; its events, actions and configuration |
//! | `clerk` | the pure Clerk: chooses the server, retries, and decides what an error may claim |
//! | `session`, `attempts` | the sequence numbers of a session; the sends of one request |
//! | `servers`, `pause` | the Clerk's next server; exponential backoff |
//! | `clusters` | keeps a client with the cluster that it has found first |
//! | `cause` | the causes of failed attempts, for the text of a timeout |
//! | `wire`, `connection`, `tls` | the Clerk's requests in the Redis protocol; its sockets; TLS |
//! | [`tcp`], [`blocking`] | the Clerk's drivers, with and without tokio |
//! | [`relay`] | the pure state machine that retries any Redis command on another server |
//! | [`failover`], [`time_limit`] | the pure state machines that choose a relay's server, and decide when to give up |
//! | [`upstream`], [`prober`] | connections and health checks on tokio, for the caller of a relay |
//! | `route` | the way of a pipeline or a subscription to its cluster |
//! | [`conversation`] | multiplexes the batches of several callers over one relay |
//! | [`pipeline`] | drives a conversation on tokio |
//! | `redis`, `blocking_redis` | the interface of the crate `redis` on top of a pipeline |
//! | `subscription` | Pub/Sub that moves to another server |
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

mod attempts;
pub mod blocking;
#[cfg(feature = "redis")]
mod blocking_redis;
mod cause;
mod clerk;
mod clusters;
mod connection;
pub mod conversation;
mod event;
pub mod failover;
mod message;
mod pause;
pub mod pipeline;
pub mod prober;
#[cfg(feature = "redis")]
mod redis;
pub mod relay;
mod route;
#[cfg(feature = "sabotage")]
mod sabotage;
mod servers;
mod session;
#[cfg(feature = "redis")]
mod subscription;
pub mod tcp;
pub mod time_limit;
mod tls;
pub mod upstream;
mod wire;

pub use cause::{Cause, Causes};
pub use clerk::Clerk;
pub use clusters::{KnownClusters, other_cluster};
pub use event::{Action, Actions, AttemptId, CallId, Config, Event, Login};
pub use message::{
    Class, Command, Failure, Operation, Query, Refusal, Reply, Request, Response, SessionId, Unsent, Why,
};
pub use tls::Tls;
