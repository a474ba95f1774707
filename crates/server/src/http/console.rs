//! The console, which a server and the supervisor of a sharded machine both serve. Its files are embedded in
//! the binary, and load nothing from elsewhere.

use std::sync::OnceLock;
use std::time::Duration;

use quorate_http::{Answer, StatusCode};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

pub use super::access::{comes_from_here, has_certificate};
pub use super::commands::answer as run_commands;
use super::text;
pub use super::with_type;

/// Path, type and content.
const FILES: [(&str, &str, &str); 9] = [
    ("/", "text/html; charset=utf-8", include_str!("../../console/index.html")),
    ("/console.css", "text/css; charset=utf-8", include_str!("../../console/console.css")),
    ("/console.js", SCRIPT, include_str!("../../console/console.js")),
    ("/charts.js", SCRIPT, include_str!("../../console/charts.js")),
    ("/lists.js", SCRIPT, include_str!("../../console/lists.js")),
    ("/work.js", SCRIPT, include_str!("../../console/work.js")),
    ("/elements.js", SCRIPT, include_str!("../../console/elements.js")),
    ("/machines.js", SCRIPT, include_str!("../../console/machines.js")),
    ("/icon.svg", "image/svg+xml", include_str!("../../console/icon.svg")),
];
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The most questions that wait for the supervisor. Further requests wait for a place.
const QUESTIONS_MAX: usize = 16;
/// How long the supervisor may take to answer.
const SUPERVISOR_WAIT: Duration = Duration::from_secs(2);

/// With one group, the supervisor is a thread of the server's process, and the server has the HTTP port.
static SUPERVISOR: OnceLock<mpsc::Sender<oneshot::Sender<String>>> = OnceLock::new();

/// What the console shows on one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// A server without a supervisor, or the port of one group's server.
    Server,
    /// A machine of a cluster with one group.
    MachinesAndServer,
    /// A machine of a sharded cluster.
    MachinesAndGroups,
}

impl Contents {
    pub(super) fn of_server() -> Self {
        if SUPERVISOR.get().is_some() { Self::MachinesAndServer } else { Self::Server }
    }

    /// The attribute of the page from which its script learns which paths the port has.
    fn attribute(self) -> &'static str {
        match self {
            Self::Server => "data-contents=\"server\"",
            Self::MachinesAndServer => "data-contents=\"machines server\"",
            Self::MachinesAndGroups => "data-contents=\"machines groups\"",
        }
    }
}

/// The file with this path, if there is one. The files contain no data, so they need no login.
pub fn file(path: &str, contents: Contents) -> Option<Answer> {
    let (_, content_type, content) = FILES.iter().find(|(known, ..)| *known == path)?;
    let content = content.replace(Contents::Server.attribute(), contents.attribute());
    Some(with_type(StatusCode::OK, content_type, content))
}

/// Makes the server in this process serve `/machines`. The caller answers each question with the JSON for
/// that path. Only the first caller gets questions.
pub fn questions_for_supervisor() -> mpsc::Receiver<oneshot::Sender<String>> {
    let (sender, questions) = mpsc::channel(QUESTIONS_MAX);
    SUPERVISOR.get_or_init(|| sender);
    questions
}

/// Asks the supervisor in this process for `/machines`.
pub(super) async fn machines() -> Result<Answer, Answer> {
    let ask = async {
        let (question, answer) = oneshot::channel();
        SUPERVISOR.get()?.send(question).await.ok()?;
        answer.await.ok()
    };
    match timeout(SUPERVISOR_WAIT, ask).await {
        Ok(Some(json)) => Ok(with_type(StatusCode::OK, "application/json", json)),
        Ok(None) | Err(_) => Err(text(StatusCode::SERVICE_UNAVAILABLE, "the supervisor does not answer\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_console_is_small_and_loads_nothing_from_elsewhere() {
        let bytes: usize = FILES.iter().map(|(.., content)| content.len()).sum();
        assert!(bytes < 150_000, "{bytes} bytes");
        for (path, _, content) in FILES {
            let allowed = content.replace("http://www.w3.org/2000/svg", "");
            assert!(!allowed.contains("http://") && !allowed.contains("https://"), "{path}");
        }
    }
}
