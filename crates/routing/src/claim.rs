//! Ties a group to one cluster id. A backup that was restored beside a running group claims the same keys
//! under a new cluster id, and writes must not go to both. So a proxy stays with the cluster id that it found
//! first.

use std::sync::OnceLock;

use bytes::Bytes;

/// The cluster id that a proxy accepts for one group. Once known, the id never changes.
#[derive(Debug, Default)]
pub struct Claim(OnceLock<Bytes>);

impl Claim {
    /// Whether a cluster id was found.
    pub fn is_known(&self) -> bool {
        self.0.get().is_some()
    }

    /// The cluster id, if it was found.
    pub fn cluster(&self) -> Option<&Bytes> {
        self.0.get()
    }

    /// Adopts the cluster id of the group, unless an id is already known. `answers` has all servers that
    /// answered, each with its cluster id.
    ///
    /// # Errors
    /// Returns two servers with different cluster ids. Neither id is adopted.
    pub fn learn<'a, S>(&self, answers: &'a [(S, Bytes)]) -> Result<(), [&'a S; 2]> {
        let Some((first, cluster)) = answers.first() else { return Ok(()) };
        if let Some((second, _)) = answers.iter().find(|(_, other)| are_rivals(cluster, other)) {
            return Err([first, second]);
        }
        self.0.get_or_init(|| cluster.clone());
        Ok(())
    }

    /// Whether a server with this cluster id may be used.
    pub fn accepts(&self, cluster: &Bytes) -> bool {
        sabotage!(accepts());
        self.0.get() == Some(cluster)
    }
}

fn are_rivals(one: &Bytes, other: &Bytes) -> bool {
    sabotage!(are_rivals());
    one != other
}
