//! The supervisor's connection to one of its servers, through the owner's socket in the data directory. That
//! socket needs no login.

use std::io;
use std::path::Path;
use std::time::Duration;

use quorate::ServerReport;
use quorate_basis::json::to_json;
use quorate_basis::owner_path::OwnerPath;
use quorate_client::upstream::Socket;
use quorate_resp::Frame;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::protocol::LeaderView;

/// How long a server may take to answer. A server that hangs must not hold up the supervisor.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// The most bytes of a reply. The largest reply is that with the metrics.
const REPLY_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Owner(Box<dyn Socket>);

impl Owner {
    /// Connects to the server with this data directory. Fails while the server is loading its data.
    pub(crate) async fn connect(directory: &Path) -> io::Result<Self> {
        let mut owner = Self(Box::new(UnixStream::connect(&OwnerPath::new(directory)?.path).await?));
        // With RESP3, the reply to `MEMBERS LIST` is a map.
        owner.call(&["HELLO", "3"]).await?;
        Ok(owner)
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

/// Tells a server the state of its machine, and asks for its own. `None` if the server does not answer.
pub(super) async fn ask(
    owner: Option<Owner>,
    directory: &Path,
    groups_here: u8,
    is_proxy_down: bool,
) -> Option<Answer> {
    let mut owner = match owner {
        Some(owner) => owner,
        None => Owner::connect(directory).await.ok()?,
    };
    let [groups_here, is_proxy_down] = [groups_here, is_proxy_down.into()].map(|number| number.to_string());
    let reply = owner.call(&["GROUP", "REPORT", &groups_here, &is_proxy_down]).await.ok()?;
    let report: ServerReport = serde_json::from_slice(reply.as_text()?).ok()?;
    let members = match report.leads_in {
        Some(_) => serde_json::from_value(to_json(&owner.call(&["MEMBERS", "LIST"]).await.ok()?)).ok(),
        None => None,
    };
    Some(Answer { owner, report, members })
}
