//! The HTTP server of the server, the supervisor and the proxy. Each of them brings its own pages: the server
//! and the supervisor as a [`Site`], and the proxy as a [`PlainSite`].
//!
//! | module | contents |
//! |---|---|
//! | `port` | accepts connections, and passes their requests to the site |
//! | `connection` | the requests of one connection, and its time limits |
//! | `message` | a request and its answer |
//! | `access` | the login rule: which clients need TLS and a login |
//! | `newest` | limits the number of connections by closing the oldest |
//!
//! The functions that start a port are neither generic nor `async`. Otherwise each crate that calls them
//! would compile the HTTP library again.

#![forbid(unsafe_code)]

mod access;
mod connection;
mod message;
mod newest;
mod port;

pub use access::{AccessRule, Admission, Denial};
pub use connection::{Reuse, Socket};
pub use hyper::{Method, StatusCode, header};
pub use message::{Answer, Request};
pub use newest::Newest;
pub use port::{LocalFuture, PlainSite, SendFuture, Site, listen, serve_plain};
