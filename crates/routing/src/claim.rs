//! Which cluster is a group. A backup that was restored beside a living group claims the same keys, and
//! writes must not go to both. So a proxy keeps to the cluster that it has found first.

use std::sync::OnceLock;

use bytes::Bytes;

/// See the module.
#[derive(Debug, Default)]
pub struct Claim(OnceLock<Bytes>);

impl Claim {
    /// Whether a cluster was found.
    pub fn is_known(&self) -> bool {
        self.0.get().is_some()
    }

    /// These are all servers that answer, each with the id of its cluster.
    ///
    /// # Errors
    /// Two servers that disagree. Then neither is used.
    pub fn learn<'a, S>(&self, answers: &'a [(S, Bytes)]) -> Result<(), [&'a S; 2]> {
        let Some((first, cluster)) = answers.first() else { return Ok(()) };
        if let Some((second, _)) = answers.iter().find(|(_, other)| are_rivals(cluster, other)) {
            return Err([first, second]);
        }
        self.0.get_or_init(|| cluster.clone());
        Ok(())
    }

    /// Whether a server of this cluster may be used.
    pub fn accepts(&self, cluster: &Bytes) -> bool {
        sabotage!(accepts());
        self.0.get() == Some(cluster)
    }
}

fn are_rivals(one: &Bytes, other: &Bytes) -> bool {
    sabotage!(are_rivals());
    one != other
}
