//! The servers of one group: their addresses, how to connect to them, and whether a server belongs to the
//! group at all.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_client::Refusal;
use quorate_client::upstream::{SILENCE, Socket, Upstream};
use quorate_keyspace::GroupReply;
use quorate_layout::addresses::Addresses;
use quorate_layout::map::GroupMap;
use quorate_routing::Claim;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::Secrets;
use crate::questions::{self, KnownGroup};

pub(crate) struct Servers {
    list: Mutex<Addresses>,
    /// The cluster id that a server at a learned address must show. Unused with `claim`.
    cluster: Mutex<Option<String>>,
    upstream: Mutex<Arc<Upstream>>,
    /// The identity of the group. `None` without sharding.
    claim: Option<KnownGroup>,
    /// A learned address must not be a loopback address.
    avoids_loopback: bool,
}

impl Servers {
    pub(crate) fn new(upstream: Upstream, claim: Option<KnownGroup>, avoids_loopback: bool) -> Self {
        Self {
            list: Mutex::new(Addresses::new(upstream.servers.clone())),
            cluster: Mutex::default(),
            upstream: Mutex::new(Arc::new(upstream)),
            claim,
            avoids_loopback,
        }
    }

    fn list(&self) -> MutexGuard<'_, Addresses> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn name(&self, place: usize) -> Arc<str> {
        self.list().get(place).clone()
    }

    /// The addresses at which the group may be, each with whether the proxy has learned it.
    pub(crate) fn addresses(&self) -> Vec<(Arc<str>, bool)> {
        let servers = self.list();
        servers.in_use().into_iter().map(|at| (servers.get(at).clone(), servers.needs_proof(at))).collect()
    }

    /// The indexes of the addresses at which the group may be.
    pub(crate) fn places(&self) -> Vec<usize> {
        self.list().in_use()
    }

    /// What a server says about itself, if it answers as a server of this group.
    pub(crate) async fn said_by(&self, server: usize) -> Option<GroupReply> {
        if self.list().needs_proof(server) {
            timeout(SILENCE, self.identify(server)).await.ok()?.ok()?;
        }
        let numbers = self.claim.as_ref().map_or([1, 1], |group| group.numbers);
        questions::ask_one(&self.upstream(), &self.name(server), numbers).await.ok()
    }

    /// Learns the sharding from this answer, if it comes from the known cluster.
    pub(crate) fn hear(&self, said: &GroupReply) {
        if let Some(group) = self.group().filter(|group| group.claim.accepts(&said.cluster)) {
            // The health check reports a contradiction.
            let _ = group.sharding.hear(said.sharding);
        }
    }

    /// The identity of the group. `None` without sharding.
    pub(crate) fn claim(&self) -> Option<&Claim> {
        self.claim.as_ref().map(|group| &group.claim)
    }

    /// Like [`Self::claim`], with the rule for who may name the cluster id.
    pub(crate) fn group(&self) -> Option<&KnownGroup> {
        self.claim.as_ref()
    }

    /// How to connect to the servers.
    pub(crate) fn upstream(&self) -> Arc<Upstream> {
        self.upstream.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Connects to a server and logs in. The inner error is the refusal of the login.
    pub(crate) async fn connect(&self, server: usize) -> io::Result<Result<Box<dyn Socket>, Refusal>> {
        let upstream = self.upstream();
        self.prove(server, &upstream).await?;
        let mut connected = upstream.connect(&self.name(server)).await?;
        if let (Some(claim), Ok(socket)) = (&self.claim, &mut connected) {
            claim.verify(socket).await?;
        }
        Ok(connected)
    }

    /// Connects to a server without a login. The caller must verify the server's group after the login.
    pub(crate) async fn connect_as_stranger(&self, server: usize) -> io::Result<Box<dyn Socket>> {
        let upstream = self.upstream();
        self.prove(server, &upstream).await?;
        questions::connect(&upstream, &self.name(server)).await
    }

    /// Fails if a server at a learned address must not get a password.
    async fn prove(&self, server: usize, upstream: &Upstream) -> io::Result<()> {
        // Without a login of the proxy, the group is verified before the client's password is sent.
        if self.list().needs_proof(server) && (upstream.login.is_some() || self.claim.is_none()) {
            self.identify(server).await?;
        }
        Ok(())
    }

    /// Whether the servers are a group of a sharded cluster.
    pub(crate) fn is_of_group(&self) -> bool {
        self.claim.is_some()
    }

    /// Also uses the members in this map. Returns whether that has changed the addresses in use.
    pub(crate) fn follow(&self, map: &GroupMap) -> bool {
        *self.cluster.lock().unwrap_or_else(PoisonError::into_inner) = Some(map.cluster.clone());
        let mut list = self.list();
        let before = list.in_use();
        list.learn(map.clients());
        list.in_use() != before
    }

    /// One of the members that a map has named.
    pub(crate) fn any_member(&self) -> Option<usize> {
        fastrand::choice(self.list().members()).copied()
    }

    /// Makes future connections use these certificates and this login.
    pub(crate) fn renew(&self, Secrets { tls, login, .. }: Secrets) {
        let upstream = self.upstream().renewed(tls, login);
        *self.upstream.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(upstream);
    }

    /// Fails unless the server belongs to the known cluster. Sends no password. Without sharding, each
    /// connection to a given address is verified when it is made.
    pub(crate) async fn identify(&self, server: usize) -> io::Result<()> {
        let (upstream, name) = (self.upstream(), self.name(server));
        let is_learned = self.list().needs_proof(server);
        let cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if self.avoids_loopback && is_learned && lookup_host(&*name).await?.any(|it| it.ip().is_loopback()) {
            return Err(io::Error::other(
                "it is a loopback address, and this proxy is open to other machines",
            ));
        }
        match (&self.claim, cluster.filter(|_| is_learned)) {
            (Some(claim), _) => claim.verify(&mut questions::connect(&upstream, &name).await?).await,
            (None, Some(cluster)) => {
                match questions::description(&mut questions::connect(&upstream, &name).await?).await? {
                    said if said.cluster != cluster => {
                        let other = String::from_utf8_lossy(&said.cluster);
                        Err(io::Error::other(quorate_client::other_cluster("it", "1", &cluster, &other)))
                    }
                    said if said.sharding.is_alone() => Ok(()),
                    _ => Err(io::Error::other(
                        "its cluster is sharded, so only the proxies of the machines have all keys",
                    )),
                }
            }
            (None, None) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_layout::map::Place;

    use super::*;
    use crate::known_sharding::KnownSharding;

    #[tokio::test]
    async fn a_proxy_that_is_open_to_other_machines_uses_no_learned_loopback_address() {
        let upstream = Upstream::new(vec!["host1:6389".into()], None, None);
        let group = KnownGroup::new([1, 2], Arc::new(KnownSharding::new(2)));
        let servers = Servers::new(upstream, Some(group), true);
        let place = Place { client: "localhost:1".to_owned(), ..Place::default() };
        servers.follow(&GroupMap { members: [(1, place)].into(), ..GroupMap::default() });
        let refusal = servers.identify(1).await.unwrap_err().to_string();
        assert!(refusal.contains("loopback address"), "{refusal}");
    }
}
