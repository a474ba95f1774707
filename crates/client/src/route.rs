//! The way of a pipeline or a subscription to its cluster: connects to the chosen server, and checks a server
//! that is silent. This module gives a [`Chooser`] and an [`Uplink`] a clock and sockets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use crate::event::Config;
use crate::failover::{Aftermath, Check, Chooser, Decision, End, Uplink};
use crate::pipeline::Unanswered;
use crate::prober::{Checking, Clock, Prober};
use crate::relay::Relay;
use crate::tcp::seed;
use crate::time_limit::milliseconds;
use crate::upstream::{SILENCE, Socket, Upstream};

/// How long commands are retried by default.
const RETRY_FOR: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a connection has ended, or has not begun.
#[derive(Debug)]
pub(crate) enum Ended {
    /// Another attempt may succeed. The text is the cause.
    Failed(End, String),
    /// Every server would refuse the commands, with this error.
    Refused(Bytes),
}

impl Ended {
    /// Classifies an error that refuses the login, the session or a subscription.
    pub(crate) fn refused(text: Bytes) -> Self {
        if Relay::is_temporary(&text) {
            Self::Failed(End::Left, String::from_utf8_lossy(&text).into_owned())
        } else {
            Self::Refused(text)
        }
    }

    /// The server runs, but this connection is of no more use.
    pub(crate) fn unavailable(cause: &dyn ToString) -> Self {
        Self::Failed(End::Refused, cause.to_string())
    }
}

#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) upstream: Upstream,
    pub(crate) uplink: Uplink,
    pub(crate) clock: Clock,
    prober: Prober,
    /// The server of the latest attempt.
    server: usize,
    /// When the server has last sent something, or the last round of health checks has begun.
    silent_since_ms: u64,
    /// A round has begun since the server has last sent something.
    has_checked: bool,
    paused_until_ms: u64,
}

impl Route {
    pub(crate) fn new(config: &Config) -> Self {
        let servers = config.servers.iter().map(|server| server.as_str().into()).collect();
        let clock = Clock::start();
        Self {
            upstream: Upstream::new(servers, config.tls.clone(), config.login.clone()).with_one_cluster(),
            uplink: Uplink::new(milliseconds(RETRY_FOR), seed()),
            clock,
            prober: Prober::new(Chooser::on_demand(config.servers.len(), seed()), clock),
            server: 0,
            silent_since_ms: 0,
            has_checked: false,
            paused_until_ms: 0,
        }
    }

    /// The address of the server to use.
    pub(crate) fn chosen(&self) -> &Arc<str> {
        &self.upstream.servers[self.prober.chooser().choice().server]
    }

    /// Pauses according to the earlier failures, connects to the chosen server, and logs in.
    pub(crate) async fn connect(&mut self) -> Result<Box<dyn Socket>, Ended> {
        if self.paused_until_ms > self.clock.now_ms() {
            self.clock.sleep_until(Some(self.paused_until_ms)).await;
        }
        self.server = self.prober.chooser().choice().server;
        let name = self.chosen();
        let socket = match timeout(CONNECT_TIMEOUT, self.upstream.connect(name)).await {
            Err(_) => return Err(Ended::Failed(End::Left, format!("no connection to {name}"))),
            Ok(Err(error)) => return Err(Ended::Failed(End::Left, format!("{name}: {error}"))),
            Ok(Ok(Err(refusal))) => return Err(Ended::refused(refusal.text.into())),
            Ok(Ok(Ok(socket))) => socket,
        };
        self.uplink.connected(self.server, self.clock.now_ms());
        self.end_silence();
        Ok(socket)
    }

    /// Reports that the server has sent something, or begins to owe an answer. Returns the time since the
    /// previous report.
    pub(crate) fn end_silence(&mut self) -> Duration {
        if std::mem::take(&mut self.has_checked) {
            self.prober.trust(self.server);
        }
        let now_ms = self.clock.now_ms();
        Duration::from_millis(now_ms - std::mem::replace(&mut self.silent_since_ms, now_ms))
    }

    /// Checks the servers for as long as the connection is silent, and returns when it must be left. If the
    /// future is dropped, the next call continues its work.
    pub(crate) async fn watch_silence(&mut self, is_blocked: impl Fn() -> bool) -> Ended {
        let silent = |name: &str, end| Ended::Failed(end, format!("{name} does not answer"));
        loop {
            let (clock, deadline_ms) = (self.clock, self.uplink.deadline_ms());
            let end = tokio::select! {
                biased;
                () = clock.sleep_until(deadline_ms) => Some(End::Left),
                decision = self.next_round() => self.uplink.after_silence(&decision, is_blocked()),
            };
            if let Some(end) = end {
                return silent(&self.upstream.servers[self.server], end);
            }
        }
    }

    async fn next_round(&mut self) -> Decision {
        if !self.prober.chooser().is_deciding() {
            self.clock.sleep_until(Some(self.silent_since_ms + milliseconds(SILENCE))).await;
            // The pause counts from the start of a round, so that slow rounds do not use up the time limit.
            (self.silent_since_ms, self.has_checked) = (self.clock.now_ms(), true);
        }
        let start = |check: &Check| -> Checking {
            let (upstream, name) = (self.upstream.clone(), self.upstream.servers[check.server].clone());
            Box::pin(async move { upstream.check(&name).await.0 })
        };
        self.prober.decide(&start).await
    }

    /// Finds out whether the server of a connection that was closed has crashed.
    pub(crate) async fn cause_of_closing(&self) -> End {
        let ended_ms = self.clock.now_ms();
        let has_crashed = self.upstream.has_ended(&self.upstream.servers[self.server]).await;
        self.uplink.cause(if has_crashed { Aftermath::Crashed } else { Aftermath::Running }, ended_ms)
    }

    /// The error for commands that no server has answered in time. A server of another cluster explains more
    /// than the last attempt does.
    pub(crate) fn late(&self, cause: String) -> Unanswered {
        let rival = self.upstream.clusters.as_ref().and_then(|clusters| clusters.rival());
        Unanswered::Late { servers: self.upstream.servers.join(", "), cause: rival.unwrap_or(cause) }
    }

    /// Reports a failure while commands wait. Returns whether they must be given up.
    pub(crate) fn fail(&mut self, end: End, cause: &str) -> bool {
        let now_ms = self.clock.now_ms();
        self.uplink.note_error(cause.as_bytes());
        let is_failure = self.uplink.ended(end, false, now_ms);
        if is_failure {
            self.prober.chooser().avoid(self.server);
        }
        let is_over = self.uplink.is_over(now_ms);
        self.paused_until_ms = now_ms + if is_failure && !is_over { self.uplink.pause_ms() } else { 0 };
        is_over
    }
}
