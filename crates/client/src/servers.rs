//! The servers that a Clerk knows, and the one to ask next.

use std::sync::Arc;

/// The maximum number of known servers, counting both the configured servers and the servers learned from
/// redirects.
const SERVERS_MAX: usize = 64;

/// A ring of servers. The preferred server is the one that answered last, or the target of the last redirect.
///
/// Invariant: the ring is never empty. The configured servers come first and are never removed.
#[derive(Debug)]
pub(crate) struct Servers {
    ring: Vec<Arc<str>>,
    configured: usize,
    preferred: usize,
}

impl Servers {
    /// # Panics
    /// If `names` is empty.
    pub(crate) fn new(names: &[String]) -> Self {
        assert!(!names.is_empty(), "a Clerk needs a server");
        let ring: Vec<Arc<str>> = names.iter().map(|name| name.as_str().into()).collect();
        Self { configured: ring.len(), ring, preferred: 0 }
    }

    /// The server to ask next.
    pub(crate) fn preferred(&self) -> Arc<str> {
        self.ring.get(self.preferred).expect("within the ring").clone()
    }

    /// Whether only one server is known.
    pub(crate) fn is_lone(&self) -> bool {
        self.ring.len() == 1
    }

    /// Prefers a server. An unknown server is added, because the cluster redirected to it.
    pub(crate) fn prefer(&mut self, server: &str) {
        if let Some(known) = self.position(server) {
            self.preferred = known;
            return;
        }
        // At the limit, the latest learned server is removed. The configured servers are needed to find the
        // cluster again.
        if self.ring.len() >= SERVERS_MAX.max(self.configured + 1) {
            self.ring.pop();
        }
        self.ring.push(server.into());
        self.preferred = self.ring.len() - 1;
    }

    /// Moves on to the next server. If many requests fail at the same server, only the first failure changes
    /// the preferred server.
    pub(crate) fn avoid(&mut self, server: &str) {
        if self.position(server) == Some(self.preferred) {
            self.preferred = (self.preferred + 1) % self.ring.len();
        }
    }

    fn position(&self, server: &str) -> Option<usize> {
        self.ring.iter().position(|known| **known == *server)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_turns_once_for_each_failing_server() {
        let mut servers = Servers::new(&["a".into(), "b".into(), "c".into()]);
        assert_eq!(&*servers.preferred(), "a");
        servers.avoid("a");
        servers.avoid("a");
        assert_eq!(&*servers.preferred(), "b");
        servers.avoid("c");
        assert_eq!(&*servers.preferred(), "b");
        servers.avoid("b");
        servers.avoid("c");
        assert_eq!(&*servers.preferred(), "a");
    }

    #[test]
    fn a_learned_server_never_replaces_a_configured_one() {
        let mut servers = Servers::new(&["a".into()]);
        assert!(servers.is_lone());
        for learned in 0..200 {
            servers.prefer(&format!("n{learned}"));
            assert_eq!(*servers.preferred(), format!("n{learned}"));
        }
        servers.avoid("n199");
        assert_eq!(&*servers.preferred(), "a");
        assert!(!servers.is_lone());
    }
}
