//! Sends a backup to the supervisor of another machine.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use quorate::PeerTls;
use quorate_basis::address::Address;
use quorate_storage::SnapshotFile;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::protocol::{Connection, Reply, Request};

/// The bytes of a backup that are read at once.
pub const PIECE_BYTES: usize = 1 << 20;
/// The lowest expected speed at which a snapshot is written, verified or loaded.
const SLOW_BYTES_PER_SECOND: u64 = 10_000_000;

/// The time to allow for work on a snapshot of this size, during which no progress is visible.
pub fn unseen_work(bytes: u64) -> Duration {
    Duration::from_secs(bytes / SLOW_BYTES_PER_SECOND)
}

/// One attempt to send a backup to one machine.
pub struct Transfer {
    /// The backup.
    pub file: Rc<SnapshotFile>,
    /// The request that announces the backup.
    pub request: Request,
    /// How long the machine may take for one piece.
    pub wait: Duration,
    /// The bytes that the machine had from earlier attempts.
    pub resumed_at: u64,
}

impl Transfer {
    /// Returns the machine's last reply.
    pub async fn run(&mut self, tls: PeerTls, address: &Address) -> io::Result<Reply> {
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer in time at {address}"));
        // Before the first and the last reply, the machine may verify the whole file.
        let long_wait = self.wait + unseen_work(self.file.bytes());
        let mut connection = Connection::open(tls, address).await?;
        timeout(self.wait, connection.send(&self.request)).await.map_err(late)??;
        let reply = timeout(long_wait, connection.receive()).await.map_err(late)??;
        let Reply::SendFrom(mut offset) = reply else { return Ok(reply) };
        self.resumed_at = offset;
        while offset < self.file.bytes() {
            let piece = self.file.read_at(offset, PIECE_BYTES).map_err(io::Error::other)?;
            timeout(self.wait, connection.0.write_all(&piece)).await.map_err(late)??;
            offset += piece.len() as u64;
        }
        timeout(self.wait, connection.0.flush()).await.map_err(late)??;
        timeout(long_wait, connection.receive()).await.map_err(late)?
    }
}
