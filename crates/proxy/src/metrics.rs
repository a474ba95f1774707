//! Metrics for Prometheus.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of a proxy. A clone updates the same counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) clients: Gauge,
    pub(crate) commands: Counter,
    pub(crate) lost_connections: Counter,
    pub(crate) server_changes: Counter,
    pub(crate) unanswered: Counter,
    pub(crate) evicted_clients: Counter,
    pub(crate) busy_seconds: Counter<f64, AtomicU64>,
    pub(crate) between_groups_seconds: Counter<f64, AtomicU64>,
}

impl Metrics {
    /// The metrics for group connections in a sharded cluster. These metrics leave out clients and commands,
    /// which are counted before routing.
    pub(crate) fn for_group_connections(&self) -> Self {
        Self { clients: Gauge::default(), commands: Counter::default(), ..self.clone() }
    }

    /// The metrics in the text format of Prometheus. `serving` says for each group whether it serves.
    pub(crate) fn text(&self, serving: &[bool]) -> String {
        let mut registry = Registry::with_prefix("quorate_proxy");
        registry.register("clients", "Connected clients", self.clients.clone());
        registry.register("commands", "Commands received from clients", self.commands.clone());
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
            "evicted_clients",
            "Clients that were disconnected because of --client-memory-max",
            self.evicted_clients.clone(),
        );
        if serving.len() > 1 {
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
                self.busy_seconds.clone(),
            );
            registry.register(
                "between_groups_seconds",
                "Time that commands of pipelines have waited for the answers of another group, which \
                 --parallel-groups avoids. Exists only in a sharded cluster",
                self.between_groups_seconds.clone(),
            );
        }
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &registry);
        text
    }
}
