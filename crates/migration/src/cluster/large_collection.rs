//! Writes a large collection of an RDB file part by part, under a temporary name. Each part is answered
//! before the next part is sent, so the items keep their order.

use super::connection::Cluster;
use crate::keys::{Pieces, words};

/// One part of a large collection.
pub(crate) struct Part {
    /// The temporary name.
    pub(crate) name: Vec<u8>,
    /// The commands that add the items, or why the cluster cannot hold them.
    pub(crate) pieces: Result<Pieces, String>,
    pub(crate) is_last: bool,
}

/// The collection that is being written.
#[derive(Default)]
pub(crate) struct Building {
    /// The temporary key while it is incomplete, with a connection to its database.
    incomplete: Option<(Cluster, Vec<u8>)>,
    /// The error of an earlier part. The remaining parts are skipped, so that no key lacks some of its items.
    refusal: Option<String>,
}

impl Building {
    /// Writes a part. After the last part, returns whether the temporary key is complete. If it is not, it
    /// has been deleted.
    pub(crate) async fn add(
        &mut self,
        cluster: &Cluster,
        part: Part,
    ) -> anyhow::Result<Option<Result<(), String>>> {
        if self.refusal.is_none() {
            self.incomplete = Some((cluster.clone(), part.name));
            self.refusal = match part.pieces {
                Ok(pieces) => cluster.build(pieces).await?.err(),
                Err(why) => Some(format!("ERR {why}")),
            };
        }
        if self.refusal.is_some() {
            self.abandon().await?;
        }
        if !part.is_last {
            return Ok(None);
        }
        Ok(Some(std::mem::take(self).refusal.map_or(Ok(()), Err)))
    }

    /// Deletes the temporary key if it is incomplete.
    pub(super) async fn abandon(&mut self) -> anyhow::Result<()> {
        let Some((cluster, name)) = self.incomplete.take() else { return Ok(()) };
        cluster.send(&[words([b"DEL", &name])]).await.map(drop)
    }
}
