//! The supervisor's connection to one of its servers, through the owner's socket in the data directory. That
//! socket needs no login. For a split, a supervisor passes such a connection on to other machines.

use std::io;
use std::path::Path;
use std::time::Duration;

use quorate::{PeerTls, ServerReport};
use quorate_basis::address::Address;
use quorate_basis::json::to_json;
use quorate_basis::owner_path::OwnerPath;
use quorate_client::upstream::Socket;
use quorate_resp::Frame;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::protocol::{Connection, LeaderView, Request};

/// How long a server may take to answer. A server that hangs must not hold up the supervisor.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// How long a server may take for a step of a split, which can wait for an election or for a disk.
pub(crate) const STEP_WAIT: Duration = Duration::from_secs(3);
/// The most bytes of a reply. The largest reply is a piece of the log with the largest entry.
const REPLY_BYTES_MAX: usize = 2 * quorate_storage::ENTRY_BYTES_MAX;

/// A connection to a server, with all rights.
pub struct Owner(pub(crate) Box<dyn Socket>);

impl Owner {
    /// Connects to the server with this data directory. Fails while the server is loading its data.
    pub(crate) async fn connect(directory: &Path) -> io::Result<Self> {
        let mut owner = Self(Box::new(UnixStream::connect(&OwnerPath::new(directory)?.path).await?));
        // With RESP3, the reply to `MEMBERS LIST` is a map.
        owner.call(&["HELLO", "3"]).await?;
        Ok(owner)
    }

    /// Connects to the server of this group on another machine, if that server belongs to this cluster.
    pub async fn through(tls: PeerTls, supervisor: &Address, group: u8, cluster: &str) -> io::Result<Self> {
        let mut connection = Connection::open(tls, supervisor).await?;
        connection.ask(&Request::Connect(group, cluster.to_owned())).await?.accepted()?;
        Ok(Self(connection.0))
    }

    /// Sends a command of a split, whose words are separated by spaces. An error reply becomes an error. Its
    /// kind is `InvalidInput` if a retry would not help.
    pub async fn run(&mut self, command: &str) -> io::Result<Frame> {
        self.run_with(command, None, STEP_WAIT).await
    }

    /// Like [`Self::run`], with a last word that can have any bytes, and with its own time limit.
    pub(crate) async fn run_with(
        &mut self,
        command: &str,
        last: Option<&[u8]>,
        wait: Duration,
    ) -> io::Result<Frame> {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).chain(last).collect();
        let reply = timeout(wait, quorate_proxy::call_within(&mut self.0, &words, REPLY_BYTES_MAX)).await??;
        let Frame::Error(text) = &reply else { return Ok(reply) };
        let text = String::from_utf8_lossy(text);
        Err(match text.strip_prefix("ERR ") {
            Some(why) => io::Error::new(io::ErrorKind::InvalidInput, why),
            None => io::Error::other(text),
        })
    }

    /// Sends a command. The connection must not be used again after an error.
    pub(crate) async fn call(&mut self, command: &[&str]) -> io::Result<Frame> {
        timeout(ANSWER_WAIT, quorate_proxy::call_within(&mut self.0, command, REPLY_BYTES_MAX)).await?
    }
}

/// A server's state, and the connection on which it has come.
pub(super) struct Answer {
    pub(super) owner: Owner,
    pub(super) report: ServerReport,
    pub(super) members: Option<LeaderView>,
}

/// Tells a server the state of its machine, and asks for its own. `retired` is that field of the map, as
/// JSON. `None` if the server does not answer.
pub(super) async fn ask(
    owner: Option<Owner>,
    directory: &Path,
    groups_here: u8,
    is_proxy_down: bool,
    retired: &str,
) -> Option<Answer> {
    let mut owner = match owner {
        Some(owner) => owner,
        None => Owner::connect(directory).await.ok()?,
    };
    let [groups_here, is_proxy_down] = [groups_here, is_proxy_down.into()].map(|number| number.to_string());
    let reply = owner.call(&["GROUP", "REPORT", &groups_here, &is_proxy_down, retired]).await.ok()?;
    let report: ServerReport = serde_json::from_slice(reply.as_text()?).ok()?;
    let members = match report.leads_in {
        Some(_) => serde_json::from_value(to_json(&owner.call(&["MEMBERS", "LIST"]).await.ok()?)).ok(),
        None => None,
    };
    Some(Answer { owner, report, members })
}
