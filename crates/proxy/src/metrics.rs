//! Metrics for Prometheus.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::threads::PerThread;

/// The counters that each command changes, for one thread.
#[derive(Debug, Default)]
struct Tally {
    commands: AtomicU64,
    /// How long clients have waited for answers.
    busy_us: AtomicU64,
    /// The part of `busy_us` in which a command waited for another group.
    between_groups_us: AtomicU64,
}

/// The metrics of a proxy. A clone updates the same counters.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    pub(crate) clients: Gauge,
    pub(crate) lost_connections: Counter,
    pub(crate) server_changes: Counter,
    pub(crate) unanswered: Counter,
    pub(crate) refused_retries: Counter,
    pub(crate) evicted_clients: Counter,
    tallies: Arc<PerThread<Tally>>,
}

impl Metrics {
    pub(crate) fn new(threads: usize) -> Self {
        Self {
            clients: Gauge::default(),
            lost_connections: Counter::default(),
            server_changes: Counter::default(),
            unanswered: Counter::default(),
            refused_retries: Counter::default(),
            evicted_clients: Counter::default(),
            tallies: Arc::new(PerThread::new(threads, Tally::default)),
        }
    }

    pub(crate) fn count_commands(&self, count: u64) {
        self.tallies.own().commands.fetch_add(count, Ordering::Relaxed);
    }

    /// Adds a time for which a client has waited. Returns whether the sum of this thread has reached another
    /// whole second.
    pub(crate) fn count_wait(&self, time: Duration, is_between_groups: bool) -> bool {
        let (tally, time_us) = (self.tallies.own(), time.as_micros() as u64);
        let before_us = tally.busy_us.fetch_add(time_us, Ordering::Relaxed);
        if is_between_groups {
            tally.between_groups_us.fetch_add(time_us, Ordering::Relaxed);
        }
        before_us / 1_000_000 != (before_us + time_us) / 1_000_000
    }

    /// How long all clients have waited for answers, and the part of that time between groups.
    pub(crate) fn waits(&self) -> (Duration, Duration) {
        let time = |counter| Duration::from_micros(self.sum(counter));
        (time(|tally| &tally.busy_us), time(|tally| &tally.between_groups_us))
    }

    fn sum(&self, counter: fn(&Tally) -> &AtomicU64) -> u64 {
        self.tallies.all().map(|tally| counter(tally).load(Ordering::Relaxed)).sum()
    }

    /// The metrics in the text format of Prometheus. `serving` says for each group whether it serves.
    pub(crate) fn text(&self, serving: &[bool]) -> String {
        let mut registry = Registry::with_prefix("quorate_proxy");
        registry.register("clients", "Connected clients", self.clients.clone());
        registry.register(
            "commands",
            "Commands received from clients",
            ConstCounter::new(self.sum(|tally| &tally.commands)),
        );
        registry.register(
            "lost_connections",
            "Connections to servers that ended while a command was in progress",
            self.lost_connections.clone(),
        );
        registry.register(
            "server_changes",
            "Times that the proxy gave up a server and chose another server",
            self.server_changes.clone(),
        );
        registry.register(
            "unanswered_commands",
            "Commands that no server answered within --wait",
            self.unanswered.clone(),
        );
        registry.register(
            "refused_retries",
            "Writes that got INDOUBT because a client had given up waiting for the same write",
            self.refused_retries.clone(),
        );
        registry.register(
            "evicted_clients",
            "Clients that were disconnected because of --client-memory-max",
            self.evicted_clients.clone(),
        );
        if serving.len() > 1 {
            let (busy, between_groups) = self.waits();
            let serves = Family::<[(&str, u8); 1], Gauge>::default();
            for (group, is_serving) in (1..).zip(serving) {
                serves.get_or_create(&[("group", group)]).set(i64::from(*is_serving));
            }
            registry.register(
                "group_serves",
                "1 if a server of the group answers, otherwise 0. Exists only in a sharded cluster",
                serves,
            );
            registry.register(
                "busy_seconds",
                "Time that clients have waited for answers, without blocking commands. Exists only in a sharded cluster",
                ConstCounter::new(busy.as_secs_f64()),
            );
            registry.register(
                "between_groups_seconds",
                "Time that commands of pipelines have waited for the answers of another group, which \
                 --parallel-groups avoids. Exists only in a sharded cluster",
                ConstCounter::new(between_groups.as_secs_f64()),
            );
        }
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &registry);
        text
    }
}
