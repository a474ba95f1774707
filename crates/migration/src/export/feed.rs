//! Follows the changes of all keys of the cluster.

use std::time::Duration;

use tokio::sync::watch::Sender;

use super::changes::Changes;
use crate::cluster::connection::Cluster;
use crate::error_reply::ErrorClass;
use crate::feed::{self, Position};
use crate::server_connection::ask;
use crate::{Target, complain, wait};

/// How long one `XREAD` blocks while it waits for changes.
const CHANGES_WAIT_MS: &str = "1000";
/// Pause before the next attempt after a failure.
const PAUSE: Duration = Duration::from_secs(1);

impl Cluster {
    /// The position after the last change.
    pub(super) async fn position(&self) -> anyhow::Result<Position> {
        feed::end(self.ask(&feed::question_for_end(0)).await?)
    }

    /// Adds all changes after this position to `changes`. Never returns. `is_stopped` is set while the
    /// cluster hands out no changes.
    pub(super) async fn follow(&self, mut position: Position, changes: &Changes, is_stopped: &Sender<bool>) {
        loop {
            match self.ask(&feed::question(position, Some(CHANGES_WAIT_MS))).await.map(feed::changes) {
                Ok(Some((found, next))) => {
                    changes.add(found);
                    position = next;
                }
                Ok(None) => {}
                // The cluster has forgotten some changes. The error ends with the position at which to
                // continue.
                Err(error) if ErrorClass::of(&error) == Some(ErrorClass::ChangesLost) => {
                    let text = error.to_string();
                    position = text.rsplit(' ').next().and_then(feed::parse_position).unwrap_or(position);
                    changes.lose();
                }
                Err(error) => {
                    if !is_stopped.send_replace(true) {
                        complain(&format!("no changes, and trying again: {error:#}"));
                    }
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            }
            if is_stopped.send_replace(false) {
                complain("changes are read again");
            }
        }
    }
}

/// Tells the cluster while the export is stopped, so that `quorate status` shows it. Runs on its own thread.
pub(super) fn report_stops(target: &Target, is_stopped: &Sender<bool>) {
    loop {
        wait(PAUSE);
        if *is_stopped.borrow() {
            // A proxy of several groups refuses the command. A server that is down stays uninformed.
            let groups = target.named_groups().unwrap_or_default();
            for server in groups.iter().take(1).flat_map(|group| &group.access.servers) {
                drop(ask(server, &["BACKUP", "NOTE", "EXPORT-STOPPED"], PAUSE));
            }
        }
    }
}
