//! Health checks, which choose the server to use. A server counts as failed if it does not answer a cheap
//! request on a separate connection. A client's command may therefore take any time. All clients leave a
//! failed server together, and only if another server answers.
//!
//! Slow servers have not failed. If no server answers in time, *patient checks* wait much longer, and a late
//! answer makes the [`Patience`] grow. Meanwhile, the replies to clients can prove that the group serves.

use std::future::pending;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::bail;
use quorate_client::Refusal;
use quorate_client::upstream::{SILENCE, Socket, Upstream};
use quorate_keyspace::GroupReply;
use quorate_layout::addresses::Addresses;
use quorate_layout::map::GroupMap;
use quorate_routing::Claim;
use tokio::io::AsyncReadExt as _;
use tokio::net::lookup_host;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::patience::{CHECK_TIME_MAX, Patience};
use crate::questions::{self, KnownGroup};
use crate::{Address, Group, Secrets, zone};

/// Time between two health checks.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Time between two health checks of a healthy group in a sharded cluster, while the proxy has no clients.
const UNUSED_ASK_EVERY: Duration = Duration::from_secs(2);
/// Time between two health checks of a group that has just come from a split. Its clients are waiting.
const CHILD_ASK_EVERY: Duration = Duration::from_millis(20);

/// The server to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Choice {
    /// The index of the server's address.
    pub(crate) server: usize,
    /// Whether the server answers. If not, no other server answers either.
    pub(crate) is_well: bool,
}

/// The result of a health check.
struct Finding {
    choice: Choice,
    /// The chosen server's refusal of the login.
    refusal: Option<String>,
    /// Why other servers were not chosen.
    reason: String,
}

pub(crate) struct Health {
    servers: Mutex<Addresses>,
    /// The cluster id that a server at a learned address must show. Unused with `claim`.
    cluster: Mutex<Option<String>>,
    /// In a sharded cluster: the connection for health checks, and the index of its server. With many groups,
    /// a TLS handshake for each check would keep an idle machine busy.
    kept: Mutex<Option<(usize, Box<dyn Socket>)>>,
    upstream: Mutex<Arc<Upstream>>,
    /// The identity of the group. `None` without sharding.
    claim: Option<Arc<KnownGroup>>,
    /// A learned address must not be a loopback address.
    pub(crate) avoids_loopback: bool,
    /// The time since which no server has answered.
    down_since: Mutex<Option<Instant>>,
    /// Why clients cannot be served; empty if they can.
    trouble: Mutex<String>,
    choice: watch::Sender<Choice>,
    /// The number of health checks that have begun.
    begun: AtomicU64,
    /// The number of the last health check that has ended.
    ended: watch::Sender<u64>,
    hurry: Notify,
    /// A server to which the next health check changes.
    wish: Mutex<Option<usize>>,
    patience: Mutex<Patience>,
    /// The patient checks in progress. Each returns its duration if its server passes.
    patient_checks: Mutex<JoinSet<Option<Duration>>>,
    /// The server in use has failed a check, and no client has received a reply that needed a majority since
    /// the latest check of all servers began.
    wants_proof: AtomicBool,
}

impl Health {
    pub(crate) fn new(upstream: Upstream, claim: Option<KnownGroup>) -> Self {
        // Begin with a random server, so that many proxies spread over the servers.
        let server = fastrand::usize(..upstream.servers.len().max(1));
        Self {
            servers: Mutex::new(Addresses::new(upstream.servers.clone())),
            cluster: Mutex::default(),
            kept: Mutex::default(),
            upstream: Mutex::new(Arc::new(upstream)),
            claim: claim.map(Arc::new),
            avoids_loopback: false,
            down_since: Mutex::default(),
            trouble: Mutex::new("no server has answered yet".to_owned()),
            choice: watch::Sender::new(Choice { server, is_well: false }),
            begun: AtomicU64::new(0),
            ended: watch::Sender::new(0),
            hurry: Notify::new(),
            wish: Mutex::default(),
            patience: Mutex::default(),
            patient_checks: Mutex::default(),
            wants_proof: AtomicBool::new(false),
        }
    }

    /// The result of the last health check.
    pub(crate) fn chosen(&self) -> Choice {
        *self.choice.borrow()
    }

    pub(crate) fn choice(&self) -> watch::Receiver<Choice> {
        self.choice.subscribe()
    }

    /// Waits until a server answers, and returns its index.
    pub(crate) async fn well_server(&self) -> usize {
        let mut choice = self.choice();
        choice.wait_for(|choice| choice.is_well).await.expect("the sender is part of `self`").server
    }

    fn servers(&self) -> MutexGuard<'_, Addresses> {
        self.servers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn kept(&self) -> MutexGuard<'_, Option<(usize, Box<dyn Socket>)>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn down_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.down_since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn patience(&self) -> MutexGuard<'_, Patience> {
        self.patience.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the next reply that needed a majority must be reported with [`Self::has_served`].
    pub(crate) fn wants_proof(&self) -> bool {
        self.wants_proof.load(Ordering::Relaxed)
    }

    pub(crate) fn has_served(&self) {
        self.wants_proof.store(false, Ordering::Relaxed);
    }

    pub(crate) fn server(&self, place: usize) -> Arc<str> {
        self.servers().get(place).clone()
    }

    /// The addresses at which the group may be, each with whether the proxy has learned it.
    pub(crate) fn addresses(&self) -> Vec<(Arc<str>, bool)> {
        let servers = self.servers();
        servers.in_use().into_iter().map(|at| (servers.get(at).clone(), servers.needs_proof(at))).collect()
    }

    /// The indexes of the addresses at which the group may be.
    pub(crate) fn places(&self) -> Vec<usize> {
        self.servers().in_use()
    }

    /// What a server says about itself, if it answers as a server of this group.
    pub(crate) async fn said_by(&self, server: usize) -> Option<GroupReply> {
        if self.servers().needs_proof(server) {
            timeout(SILENCE, self.identify(server)).await.ok()?.ok()?;
        }
        let numbers = self.claim.as_ref().map_or([1, 1], |group| group.numbers);
        questions::ask_one(&self.upstream(), &self.server(server), numbers).await.ok()
    }

    /// Learns the sharding from this answer, if it comes from the known cluster.
    pub(crate) fn hear(&self, said: &GroupReply) {
        if let Some(group) = self.group().filter(|group| group.claim.accepts(&said.cluster)) {
            // The health check reports a contradiction.
            let _ = group.sharding.hear(said.sharding);
        }
    }

    /// Moves all clients to this server, if it passes a health check.
    pub(crate) fn change_to(&self, server: usize) {
        *self.wish.lock().unwrap_or_else(PoisonError::into_inner) = Some(server);
        self.hurry.notify_one();
    }

    /// Makes the next health check begin at once.
    pub(crate) fn hurry(&self) {
        self.hurry.notify_one();
    }

    /// Checks a group that has just come from a split, until it serves.
    pub(crate) async fn await_child(&self) {
        while !self.chosen().is_well {
            // The child may be on other machines than the given ones. Checking all addresses takes much
            // longer than checking one member, and all proxies would do it at the same time.
            let member = fastrand::choice(self.servers().members()).copied();
            *self.wish.lock().unwrap_or_else(PoisonError::into_inner) = member;
            self.ask().await;
            if !self.chosen().is_well {
                sleep(CHILD_ASK_EVERY).await;
            }
        }
    }

    /// The identity of the group. `None` without sharding.
    pub(crate) fn claim(&self) -> Option<&Claim> {
        self.claim.as_ref().map(|group| &group.claim)
    }

    /// Like [`Self::claim`], with the rule for who may name the cluster id.
    pub(crate) fn group(&self) -> Option<&KnownGroup> {
        self.claim.as_deref()
    }

    /// Also uses the members in this map.
    pub(crate) fn follow(&self, map: &GroupMap) {
        *self.cluster.lock().unwrap_or_else(PoisonError::into_inner) = Some(map.cluster.clone());
        let before = self.servers().in_use();
        self.servers().learn(map.clients());
        if self.servers().in_use() != before && !self.choice.borrow().is_well {
            self.hurry.notify_one();
        }
    }

    /// How to connect to the servers.
    pub(crate) fn upstream(&self) -> Arc<Upstream> {
        self.upstream.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Connects to a server and logs in. The inner error is the refusal of the login.
    pub(crate) async fn connect(&self, server: usize) -> io::Result<Result<Box<dyn Socket>, Refusal>> {
        let upstream = self.upstream();
        self.prove(server, &upstream).await?;
        let mut connected = upstream.connect(&self.server(server)).await?;
        if let (Some(claim), Ok(socket)) = (&self.claim, &mut connected) {
            claim.verify(socket).await?;
        }
        Ok(connected)
    }

    /// Connects to a server without a login. The caller must verify the server's group after the login.
    pub(crate) async fn connect_as_stranger(&self, server: usize) -> io::Result<Box<dyn Socket>> {
        let upstream = self.upstream();
        self.prove(server, &upstream).await?;
        questions::connect(&upstream, &self.server(server)).await
    }

    /// Fails if a server at a learned address must not get a password.
    async fn prove(&self, server: usize, upstream: &Upstream) -> io::Result<()> {
        // Without a login of the proxy, the group is verified before the client's password is sent.
        if self.servers().needs_proof(server) && (upstream.login.is_some() || self.claim.is_none()) {
            self.identify(server).await?;
        }
        Ok(())
    }

    /// Whether the servers are a group of a sharded cluster.
    pub(crate) fn is_of_group(&self) -> bool {
        self.claim.is_some()
    }

    /// The time since which no server has answered. Always `None` without sharding.
    pub(crate) fn group_is_down_since(&self) -> Option<Instant> {
        self.claim.as_ref().and(*self.down_since())
    }

    /// Fails unless the server belongs to the known cluster. Sends no password. Without sharding, a given
    /// address is trusted, so a restored cluster can take the place of the old one.
    fn identify(&self, server: usize) -> impl Future<Output = io::Result<()>> + use<> {
        let (upstream, name, claim) = (self.upstream(), self.server(server), self.claim.clone());
        let cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let cluster = cluster.filter(|_| self.servers().needs_proof(server));
        let avoids_loopback = self.avoids_loopback && self.servers().needs_proof(server);
        async move {
            if avoids_loopback && lookup_host(&*name).await?.any(|address| address.ip().is_loopback()) {
                return Err(io::Error::other(
                    "it is a loopback address, and this proxy is open to other machines",
                ));
            }
            match (claim, cluster) {
                (Some(claim), _) => claim.verify(&mut questions::connect(&upstream, &name).await?).await,
                (None, Some(cluster)) => {
                    match questions::description(&mut questions::connect(&upstream, &name).await?).await? {
                        said if said.cluster != cluster => {
                            Err(io::Error::other("it belongs to another cluster"))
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

    /// Checks the health of one server. `Ok(Some(_))` means that the server answers, but refuses the login.
    fn check(
        &self,
        server: usize,
        patience: Duration,
    ) -> impl Future<Output = io::Result<Option<String>>> + use<> {
        let (upstream, name, identified) = (self.upstream(), self.server(server), self.identify(server));
        async move {
            timeout(patience, identified).await.map_err(|_| late(patience))??;
            upstream.check_login(&name, patience).await
        }
    }

    /// Checks one server. The server in use gets more time while it says that its group serves: it may only
    /// be behind after a burst of slow writes, and leaving it would disconnect subscribers.
    async fn check_one(&self, server: usize) -> io::Result<Option<String>> {
        let patience = *self.patience();
        if self.chosen() != (Choice { server, is_well: true }) {
            return self.check_again(server, patience.for_one()).await;
        }
        let (upstream, name) = (self.upstream(), self.server(server));
        let gives_up = async {
            tokio::join!(
                sleep(patience.for_one()),
                questions::until_unwell(&upstream, &name, patience.for_one())
            )
        };
        tokio::select! {
            biased;
            checked = self.check_again(server, patience.for_lag()) => checked,
            _ = gives_up => Err(late(patience.for_one())),
        }
    }

    /// Only a good answer on the kept connection counts, or silence. Anything else is checked again on a new
    /// connection.
    async fn check_again(&self, server: usize, patience: Duration) -> io::Result<Option<String>> {
        let kept = self.kept().take();
        if let Some(group) = self.claim.as_ref().filter(|_| self.trouble().is_empty()) {
            let ask = async {
                let mut socket = match kept.filter(|(kept, _)| *kept == server) {
                    Some((_, socket)) => socket,
                    None => self.connect(server).await.ok()?.ok()?,
                };
                group.serves(&mut socket).await.then_some(socket)
            };
            if let Some(socket) = timeout(patience, ask).await.map_err(|_| late(patience))? {
                *self.kept() = Some((server, socket));
                return Ok(None);
            }
        }
        self.check(server, patience).await
    }

    /// Makes future connections use these certificates and this login.
    pub(crate) fn renew(&self, Secrets { tls, login, .. }: Secrets) {
        let upstream = self.upstream().renewed(tls, login);
        *self.upstream.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(upstream);
        self.hurry.notify_one();
    }

    /// Why clients cannot be served; empty if they can.
    pub(crate) fn trouble(&self) -> String {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Runs the first health check, and logs whether the proxy can serve. A wrong password is an error, but a
    /// cluster that does not answer yet only causes a warning.
    pub(crate) async fn begin(&self, listen: &[Address], own_zone: &str) -> anyhow::Result<()> {
        let listen: Vec<String> = listen.iter().map(ToString::to_string).collect();
        let listen = listen.join(", ");
        let mut reason = self.ask().await;
        if let Some(near) = zone::better_server(self, own_zone).await {
            self.change_to(near);
            reason = self.ask().await;
        }
        let choice = *self.choice.borrow();
        let server = self.server(choice.server);
        if !choice.is_well {
            warn!("listening on {listen}, but no server answers yet: {reason}");
            return Ok(());
        }
        let trouble = self.trouble();
        if !trouble.is_empty() {
            bail!(trouble);
        }
        info!("serving on {listen}, with the cluster behind {server}");
        Ok(())
    }

    /// Repeats the health check for as long as the proxy runs, and logs each change.
    pub(crate) async fn watch(&self, state: &Group, has_clients: impl Fn() -> bool) {
        let mut began = Instant::now();
        loop {
            let pause = match self.chosen().is_well {
                // Clients are waiting, and a server may have recovered during a long check.
                false => ASK_EVERY.saturating_sub(began.elapsed()),
                true if self.claim.is_some() && !has_clients() => UNUSED_ASK_EVERY,
                true => ASK_EVERY,
            };
            self.rest(pause).await;
            began = Instant::now();
            let (before, old_trouble) = (*self.choice.borrow(), self.trouble());
            let reason = self.ask().await;
            let now = *self.choice.borrow();
            let server = self.server(now.server);
            match (before.is_well, now.is_well) {
                (_, true) if before.server != now.server && !reason.is_empty() => {
                    state.metrics.server_changes.inc();
                    warn!("continuing on {server}: {reason}");
                }
                (false, true) => info!("{server} answers again"),
                (true, false) => warn!("no server answers: {reason}"),
                (true, true) if old_trouble.is_empty() && !self.trouble().is_empty() => {
                    warn!("{}", self.trouble());
                }
                (true, true) if !old_trouble.is_empty() && self.trouble().is_empty() => {
                    info!("{server} accepts the login of the proxy again");
                }
                (true, true) | (false, false) => {}
            }
        }
    }

    /// Waits until the next health check is due.
    async fn rest(&self, pause: Duration) {
        let mut kept = self.kept().take();
        let has_ended = async {
            match &mut kept {
                // A server sends nothing by itself on this connection.
                Some((_, socket)) => drop(socket.read_u8().await),
                None => pending().await,
            }
        };
        tokio::select! {
            () = sleep(pause) => *self.kept() = kept,
            // A client has had trouble, perhaps because the server accepts no more connections.
            () = self.hurry.notified() => {}
            // If the server's machine stops, its clients come here, and must not wait for the next check.
            () = has_ended => {}
        }
    }

    /// Runs one health check, and chooses a server that answers. Returns why other servers were not chosen.
    async fn ask(&self) -> String {
        let question = self.begun.fetch_add(1, Ordering::Relaxed) + 1;
        self.hear_patient_checks();
        let (current, is_down) = (self.chosen().server, self.down_since().is_some());
        let leader = match &self.claim {
            Some(claim) => claim.learn(&self.upstream()).await,
            None => Ok(None),
        };
        let wish = self.wish.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Finding { choice, refusal, reason } = match leader {
            Err(reason) => {
                Finding { choice: Choice { server: current, is_well: false }, refusal: None, reason }
            }
            // Waiting for a server that has already failed would delay the checks of the others.
            Ok(None) if wish.is_none() && is_down => self.check_all(current, None).await,
            Ok(leader) => {
                let (server, began) = (wish.or(leader).unwrap_or(current), Instant::now());
                match self.check_one(server).await {
                    Ok(refusal) => {
                        self.passed(Patience::one_took, began.elapsed());
                        Finding { choice: Choice { server, is_well: true }, refusal, reason: String::new() }
                    }
                    Err(error) => {
                        // If the wished server fails the check, the clients stay where they are.
                        let usual = if wish.is_some() { current } else { server };
                        self.check_all(usual, Some((server, error))).await
                    }
                }
            }
        };
        let trouble = match refusal {
            _ if !choice.is_well => format!("no server of the cluster answers: {reason}"),
            Some(text) => format!(
                "{} refuses the login of the proxy: {text}. Check --user and --password-file",
                self.server(choice.server)
            ),
            None => String::new(),
        };
        *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = trouble;
        let mut down_since = self.down_since();
        *down_since = (!choice.is_well).then(|| down_since.unwrap_or_else(Instant::now));
        drop(down_since);
        self.choice.send_if_modified(|old| std::mem::replace(old, choice) != choice);
        self.ended.send_replace(question);
        reason
    }

    /// Checks all servers at once, and prefers the `usual` one. `failure` is that of an earlier check.
    ///
    /// In a sharded cluster, the group's leader is preferred. That saves a network hop, which matters because
    /// a pipeline waits for an answer whenever its next command goes to another group. But the proxy never
    /// leaves a healthy server for the leader, because subscribers would be disconnected.
    async fn check_all(&self, usual: usize, failure: Option<(usize, io::Error)>) -> Finding {
        let mut failures = Vec::from_iter(failure);
        self.wants_proof.store(true, Ordering::Relaxed);
        let mut questions = JoinSet::new();
        let in_use = self.servers().in_use();
        let patience = *self.patience();
        let began = Instant::now();
        for server in in_use {
            let (check, claim) = (self.check(server, patience.for_all()), self.claim.clone());
            let (upstream, name) = (self.upstream(), self.server(server));
            questions.spawn(async move {
                let answer = check.await.map(|refusal| (refusal, began.elapsed()));
                if server != usual {
                    sleep(patience.lead()).await;
                    if let (Some(claim), Ok(_)) = (claim, &answer)
                        && !claim.leads(&upstream, &name).await
                    {
                        sleep(patience.lead()).await;
                    }
                }
                (server, answer)
            });
        }
        while let Some(answer) = questions.join_next().await {
            let has_failed = |server| failures.iter().any(|(failed, _)| *failed == server);
            match answer {
                Ok((server, Ok((refusal, time)))) => {
                    self.passed(Patience::fastest_took, time);
                    if server != usual && !has_failed(usual) {
                        failures.insert(0, (usual, io::Error::other("it has not answered first")));
                    }
                    let reason = self.explain(&failures);
                    return Finding { choice: Choice { server, is_well: true }, refusal, reason };
                }
                Ok((server, Err(error))) if !has_failed(server) => failures.push((server, error)),
                Ok(_) | Err(_) => {}
            }
        }
        // Long checks would be late to notice the end of an outage.
        *self.patience() = Patience::default();
        let is_late = |error: &io::Error| error.kind() == io::ErrorKind::TimedOut;
        if failures.iter().any(|(_, error)| is_late(error)) {
            self.check_patiently();
        }
        // A server that refuses a check has failed, even if it still serves its present connections.
        let is_well =
            !self.wants_proof() && failures.iter().any(|(server, error)| *server == usual && is_late(error));
        Finding { choice: Choice { server: usual, is_well }, refusal: None, reason: self.explain(&failures) }
    }

    fn patient_checks(&self) -> MutexGuard<'_, JoinSet<Option<Duration>>> {
        self.patient_checks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a check that a server has passed in this time. That ends the patient checks.
    fn passed(&self, record: fn(&mut Patience, Duration), time: Duration) {
        record(&mut self.patience(), time);
        *self.patient_checks() = JoinSet::new();
        self.has_served();
    }

    /// Begins a patient check of each server, unless such checks are in progress.
    fn check_patiently(&self) {
        if !self.patient_checks().is_empty() {
            return;
        }
        let began = Instant::now();
        for server in self.places() {
            let check = self.check(server, CHECK_TIME_MAX);
            self.patient_checks().spawn(async move { check.await.is_ok().then(|| began.elapsed()) });
        }
    }

    fn hear_patient_checks(&self) {
        let ended = std::iter::from_fn(|| self.patient_checks().try_join_next());
        if let Some(time) = ended.filter_map(|ended| ended.ok()?).min() {
            self.passed(Patience::fastest_took, time);
        }
    }

    fn explain(&self, failures: &[(usize, io::Error)]) -> String {
        let reasons = failures.iter().map(|(server, error)| format!("{}: {error}", self.server(*server)));
        reasons.collect::<Vec<_>>().join("; ")
    }

    /// Starts a health check at once, waits for its end, and returns whether this server is the one to use.
    pub(crate) async fn is_well(&self, server: usize) -> bool {
        let question = self.begun.load(Ordering::Relaxed) + 1;
        let mut ended = self.ended.subscribe();
        self.hurry.notify_one();
        // The sender lives as long as the proxy.
        let _ = ended.wait_for(|ended| *ended >= question).await;
        let choice = *self.choice.borrow();
        choice.is_well && choice.server == server
    }
}

fn late(patience: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("it does not serve within {patience:?}"))
}

#[cfg(test)]
mod tests;
