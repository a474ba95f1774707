//! Connections and sessions that clients have left behind, kept for later clients. Some applications open a
//! connection for each request, and opening a session would cost each request an extra write.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::encode_command;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use crate::connector::CertifiedUser;
use crate::link::Transport;

/// The maximum number of spare connections that the proxy keeps for each group.
const SPARE_MAX: usize = 1_000;
/// How long a spare connection is kept.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long closing a session may take.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// A spare connection, with its session and the session's last sequence number.
pub(crate) struct Left {
    /// `None` if only the session can be reused.
    pub(crate) transport: Option<Transport>,
    /// The connection and the session belong to this user.
    pub(crate) user: CertifiedUser,
    pub(crate) server: usize,
    pub(crate) session: (Bytes, u64),
    /// When the session was requested, by the clock of the proxy.
    pub(crate) since_ms: u64,
}

/// The spare connections of one thread to one group.
pub(crate) struct Spare {
    all: Mutex<VecDeque<(Instant, Left)>>,
    count_max: usize,
}

impl Spare {
    /// Creates the list for one of this number of threads.
    pub(crate) fn new(threads: usize) -> Self {
        Self { all: Mutex::default(), count_max: SPARE_MAX / threads }
    }

    /// Takes the most recently used spare connection of this user, if it leads to this server.
    pub(crate) fn take(&self, server: usize, user: &CertifiedUser) -> Option<Left> {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        let at =
            all.iter().rposition(|(_, left)| left.user == *user).filter(|at| all[*at].1.server == server)?;
        all.remove(at).map(|(_, left)| left)
    }

    pub(crate) fn keep(&self, left: Left) {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() < self.count_max {
            all.push_back((Instant::now(), left));
        } else {
            tokio::spawn(timeout(CLOSE_WAIT, close(left)));
        }
    }

    pub(crate) fn forget_old(&self) {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((_, left)) = all.pop_front_if(|(since, _)| since.elapsed() > WAIT_MAX) {
            tokio::spawn(timeout(CLOSE_WAIT, close(left)));
        }
    }
}

/// Closes the session. If that fails, the session expires after ten minutes.
async fn close(Left { transport, session, .. }: Left) {
    let Some(mut transport) = transport else { return };
    let (mut socket, mut bytes) = (transport.socket(), BytesMut::new());
    encode_command(&mut bytes, &[&b"SESSION"[..], b"CLOSE", &session.0]);
    if (&mut socket).write_all_buf(&mut bytes).await.is_ok() && socket.flush().await.is_ok() {
        let _ = (&mut socket).read_buf(&mut bytes).await;
    }
}
