//! Runs the health checks of one group, and tells the clients which server the [`Chooser`] has chosen. All
//! clients leave a failed server together.

use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::bail;
use quorate_client::failover::{Check, Choice, Chooser, Patience};
use quorate_client::prober::{Checking, Clock, Prober};
use quorate_resp::phrases::DEMANDS_TLS;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::checks::Checks;
use crate::servers::Servers;
use crate::{Address, Group, zone};

/// Time between two health checks of a group that has just come from a split. Its clients are waiting.
const CHILD_ASK_EVERY: Duration = Duration::from_millis(20);

pub(crate) struct Health {
    pub(crate) servers: Arc<Servers>,
    checks: Arc<Checks>,
    prober: Prober,
    clock: Clock,
    /// Why clients cannot be served; empty if they can.
    trouble: Mutex<String>,
    choice: watch::Sender<Choice>,
    /// The number of rounds of health checks that have begun.
    begun: AtomicU64,
    /// The number of the last round that has ended.
    ended: watch::Sender<u64>,
    hurry: Notify,
    /// A copy of [`Chooser::wants_proof`], which each reply reads without a lock.
    wants_proof: AtomicBool,
}

impl Health {
    pub(crate) fn new(servers: Arc<Servers>, clock: Clock) -> Self {
        let chooser = Chooser::watching(servers.upstream().servers.len().max(1), fastrand::u64(..));
        Self {
            checks: Arc::new(Checks::new(servers.clone())),
            servers,
            choice: watch::Sender::new(chooser.choice()),
            prober: Prober::new(chooser, clock),
            clock,
            trouble: Mutex::new("no server has answered yet".to_owned()),
            begun: AtomicU64::new(0),
            ended: watch::Sender::new(0),
            hurry: Notify::new(),
            wants_proof: AtomicBool::new(false),
        }
    }

    pub(crate) fn patience(&self) -> Patience {
        self.prober.chooser().patience()
    }

    /// Whether the next reply that needed a majority must be reported with [`Self::has_served`].
    pub(crate) fn wants_proof(&self) -> bool {
        self.wants_proof.load(Ordering::Relaxed)
    }

    pub(crate) fn has_served(&self) {
        let mut chooser = self.prober.chooser();
        chooser.has_served();
        self.wants_proof.store(false, Ordering::Relaxed);
    }

    /// The time since which no server has answered.
    pub(crate) fn down_since_ms(&self) -> Option<u64> {
        self.prober.chooser().down_since_ms()
    }

    /// Moves all clients to this server, if it passes a health check.
    pub(crate) fn change_to(&self, server: usize) {
        self.prober.chooser().wish(server);
        self.hurry.notify_one();
    }

    /// Checks a group that has just come from a split, until it serves.
    pub(crate) async fn await_child(&self) {
        while !self.chosen().is_well() {
            // The child may be on other machines than the given ones. Checking all addresses takes much
            // longer than checking one member, and all proxies would do it at the same time.
            self.servers.any_member().into_iter().for_each(|member| self.prober.chooser().wish(member));
            self.ask().await;
            if !self.chosen().is_well() {
                sleep(CHILD_ASK_EVERY).await;
            }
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
        choice.wait_for(|choice| choice.is_well()).await.expect("the sender is part of `self`").server
    }

    /// Makes the next health check begin at once.
    pub(crate) fn hurry(&self) {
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
        let server = self.servers.name(choice.server);
        if !choice.is_well() {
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
        loop {
            // With many groups, frequent checks would keep an idle machine busy.
            let is_used = !self.servers.is_of_group() || has_clients();
            let next_ms = self.prober.chooser().next_round_at_ms(is_used);
            self.rest(next_ms).await;
            let (before, old_trouble) = (*self.choice.borrow(), self.trouble());
            let reason = self.ask().await;
            let now = *self.choice.borrow();
            let server = self.servers.name(now.server);
            match (before.is_well(), now.is_well()) {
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
    async fn rest(&self, until_ms: u64) {
        let mut kept = self.checks.kept().take();
        let has_ended = async {
            match &mut kept {
                // A server sends nothing by itself on this connection.
                Some((_, socket)) => drop(socket.read_u8().await),
                None => pending().await,
            }
        };
        tokio::select! {
            () = self.clock.sleep_until(Some(until_ms)) => *self.checks.kept() = kept,
            // A client has had trouble, perhaps because the server accepts no more connections.
            () = self.hurry.notified() => {}
            // If the server's machine stops, its clients come here, and must not wait for the next check.
            () = has_ended => {}
        }
    }

    fn explain(&self, failures: &[(usize, String)]) -> String {
        let reasons =
            failures.iter().map(|(server, error)| format!("{}: {error}", self.servers.name(*server)));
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
        choice.is_well() && choice.server == server
    }

    /// Runs one round of health checks. Returns why other servers were not chosen.
    async fn ask(&self) -> String {
        let round = self.begun.fetch_add(1, Ordering::Relaxed) + 1;
        let (choice, reason) = self.choose().await;
        let trouble = match self.checks.refusal_of(choice.server) {
            _ if !choice.is_well() => format!("no server of the cluster answers: {reason}"),
            Some(text) => explain_refusal(&self.servers.name(choice.server), &text),
            None => String::new(),
        };
        *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = trouble;
        self.choice.send_if_modified(|old| std::mem::replace(old, choice) != choice);
        self.ended.send_replace(round);
        reason
    }

    /// In a sharded cluster, the group's leader is preferred. That saves a network hop, which matters because
    /// a pipeline waits for an answer whenever its next command goes to another group. But the proxy never
    /// leaves a healthy server for the leader, because subscribers would be disconnected.
    async fn choose(&self) -> (Choice, String) {
        if let Some(group) = self.servers.group() {
            match group.learn(&self.servers.upstream()).await {
                Ok(leader) => leader.into_iter().for_each(|leader| self.prober.chooser().wish(leader)),
                Err(reason) => return (self.prober.chooser().refuse_all(self.clock.now_ms()), reason),
            }
        }
        let may_keep = self.trouble().is_empty();
        let start = |check: &Check| -> Checking {
            if check.asks_all() {
                self.wants_proof.store(true, Ordering::Relaxed);
            }
            Box::pin(self.checks.clone().run(check.server, check.question, may_keep))
        };
        {
            let mut chooser = self.prober.chooser();
            chooser.set_servers(self.servers.places());
            chooser.begin(self.clock.now_ms());
        }
        let decision = self.prober.decide(&start).await;
        self.wants_proof.store(self.prober.chooser().wants_proof(), Ordering::Relaxed);
        (decision.choice, self.explain(&decision.failures))
    }
}

fn explain_refusal(server: &str, text: &str) -> String {
    if text.contains(DEMANDS_TLS) {
        format!("{server} refuses the proxy: {text}. Add --ca")
    } else if text.starts_with("DENIED") {
        format!("{server} refuses the proxy: {text}")
    } else {
        format!("{server} refuses the login of the proxy: {text}. Check --user and --password-file")
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::upstream::Upstream;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_check_is_due_as_soon_as_the_server_closes_the_kept_connection() {
        let servers = Servers::new(Upstream::new(vec!["host1:6389".into()], None, None), None, false);
        let health = Health::new(Arc::new(servers), Clock::start());
        let (near, far) = tokio::io::duplex(1);
        *health.checks.kept() = Some((0, Box::new(near)));
        health.rest(0).await;
        assert!(health.checks.kept().is_some(), "an open connection is kept");

        drop(far);
        timeout(Duration::from_secs(10), health.rest(3_600_000)).await.unwrap();
        assert!(health.checks.kept().is_none());
    }
}
