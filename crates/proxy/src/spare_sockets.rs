//! TCP connections that clients have left behind, kept for later clients. A client needs such a connection if
//! the other end shares none: a full server, or the proxy of a machine. Each new connection would cost a
//! TLS handshake. A virtual connection costs nothing, so it is never kept.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_client::Login;
use quorate_client::upstream::Socket;
use quorate_resp::encode_command;
use tokio::time::Instant;

/// The most spare connections to one group.
const SPARE_MAX: usize = 1_000;

/// A connection without a login of its client, and without commands in flight.
pub(crate) struct SpareSocket {
    pub(crate) socket: Box<dyn Socket>,
    pub(crate) server: usize,
    /// The client has sent `CLIENT SETINFO`, which `RESET` does not undo.
    pub(crate) has_library_name: bool,
    pub(crate) since: Instant,
}

impl SpareSocket {
    /// The commands that give the connection the state of a new connection, with the proxy's own login.
    pub(crate) fn clean_up(&self, login: Option<&Login>) -> Vec<Bytes> {
        let mut commands = vec![encoded(&["RESET"])];
        commands.extend(login.map(|login| encoded(&["AUTH", &login.user, &login.password])));
        if self.has_library_name {
            commands.extend(["LIB-NAME", "LIB-VER"].map(|name| encoded(&["CLIENT", "SETINFO", name, ""])));
        }
        commands
    }
}

fn encoded(words: &[&str]) -> Bytes {
    let mut bytes = BytesMut::new();
    encode_command(&mut bytes, words);
    bytes.freeze()
}

/// The spare connections of one thread to one group. The oldest comes first.
pub(crate) struct SpareSockets {
    all: Mutex<VecDeque<SpareSocket>>,
    count_max: usize,
}

impl SpareSockets {
    /// Creates the list for one of this number of threads.
    pub(crate) fn new(threads: usize) -> Self {
        Self { all: Mutex::default(), count_max: SPARE_MAX / threads }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<SpareSocket>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the newest connection, if it leads to this server.
    pub(crate) fn take(&self, server: usize) -> Option<SpareSocket> {
        self.lock().pop_back_if(|spare| spare.server == server)
    }

    pub(crate) fn keep(&self, spare: SpareSocket) {
        let mut all = self.lock();
        if all.len() < self.count_max {
            all.push_back(spare);
        }
    }

    /// Closes the connections that have been spare for this time or longer.
    pub(crate) fn close(&self, age: Duration) {
        self.lock().retain(|spare| spare.since.elapsed() < age);
    }
}
