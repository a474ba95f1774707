//! Follows the changes of all keys of the cluster.

use std::time::Duration;

use super::changes::Changes;
use crate::cluster::connection::Cluster;
use crate::complain;
use crate::feed::{self, Position};

/// How long one `XREAD` blocks while it waits for changes.
const CHANGES_WAIT_MS: &str = "1000";
/// Pause before the next attempt after a failure.
const PAUSE: Duration = Duration::from_secs(1);

impl Cluster {
    /// The position after the last change.
    pub(super) async fn position(&self) -> anyhow::Result<Position> {
        feed::end(self.ask(&feed::question_for_end(0)).await?)
    }

    /// Adds all changes after this position to `changes`. Never returns.
    pub(super) async fn follow(&self, mut position: Position, changes: &Changes) {
        let mut has_failed = false;
        loop {
            match self.ask(&feed::question(position, Some(CHANGES_WAIT_MS))).await.map(feed::changes) {
                Ok(Some((found, next))) => {
                    changes.add(found);
                    (position, has_failed) = (next, false);
                }
                Ok(None) => {}
                // The cluster has forgotten some changes. The error ends with the position at which to
                // continue.
                Err(error) if error.to_string().contains("CHANGESLOST") => {
                    let text = error.to_string();
                    position = text.rsplit(' ').next().and_then(feed::parse_position).unwrap_or(position);
                    changes.lose();
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_failed, true) {
                        complain(&format!("no changes, and trying again: {error:#}"));
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }
}
