//! The metrics of a machine: its own, those of its proxy, and those of all its servers on one page.

use std::collections::BTreeMap;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use quorate::to_classic;
use tokio::task::JoinSet;

use crate::process::name_of;
use crate::servers::Owner;
use crate::supervisor::Supervisor;

/// The page in the classic text format of Prometheus. A server that does not answer is left out.
pub(crate) async fn page(supervisor: &Supervisor) -> String {
    let mut questions = JoinSet::new();
    for (group, _) in supervisor.slots.iter().filter(|(_, slot)| slot.borrow().report().is_some()) {
        let directory = supervisor.store.directory(*group);
        questions.spawn_local(async move {
            let reply = Owner::connect(&directory).await.ok()?.call(&["GROUP", "METRICS"]).await.ok()?;
            Some(String::from_utf8_lossy(reply.as_text()?).into_owned())
        });
    }
    let mut pages: Vec<String> = questions.join_all().await.into_iter().flatten().collect();
    pages.push(to_classic(&own(supervisor)));
    if !supervisor.is_proxy_down() {
        pages.push(to_classic(&supervisor.proxy.borrow().report().metrics));
    }
    merge(&pages)
}

fn own(supervisor: &Supervisor) -> String {
    let gauge = |is_set: bool| {
        let gauge: Gauge = Gauge::default();
        gauge.set(is_set.into());
        gauge
    };
    let servers = Family::<[(&str, u8); 1], Gauge>::default();
    let restarts = Family::<[(&str, String); 1], Counter>::default();
    restarts.get_or_create(&[("process", name_of(0))]).inc_by(supervisor.proxy.borrow().restarts.total);
    for (group, slot) in supervisor.slots.iter().filter(|(_, slot)| slot.borrow().is_wanted) {
        let slot = slot.borrow();
        servers.get_or_create(&[("group", *group)]).set(slot.report().is_some().into());
        restarts.get_or_create(&[("process", name_of(*group))]).inc_by(slot.restarts.total);
    }
    let mut registry = Registry::with_prefix("quorate_machine");
    registry.register(
        "ready",
        "1 if /readyz of this machine succeeds, otherwise 0",
        gauge(supervisor.why_not_ready().is_empty()),
    );
    registry.register(
        "proxy_up",
        "1 if the proxy of this machine answers, otherwise 0",
        gauge(!supervisor.is_proxy_down()),
    );
    registry.register(
        "server_up",
        "1 if the server of a group on this machine has loaded its data and answers, otherwise 0",
        servers,
    );
    registry.register("restarts", "Times that a process of this machine ended by itself", restarts);
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = encode(&mut text, &registry);
    text
}

/// Joins pages. The samples of one metric must follow its description, which may occur only once.
fn merge(pages: &[String]) -> String {
    let mut metrics: BTreeMap<&str, (Vec<&str>, Vec<&str>)> = BTreeMap::new();
    for page in pages {
        let mut name = "";
        for line in page.lines() {
            let Some(comment) = line.strip_prefix("# ") else {
                metrics.entry(name).or_default().1.push(line);
                continue;
            };
            name = comment.split(' ').nth(1).unwrap_or_default();
            let (description, _) = metrics.entry(name).or_default();
            description.extend(Some(line).filter(|line| !description.contains(line)));
        }
    }
    let lines =
        metrics.into_values().flat_map(|(description, samples)| description.into_iter().chain(samples));
    lines.flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_metric_is_described_once() {
        let page = |group: u8| {
            format!(
                "# HELP a A.\n# TYPE a gauge\na{{g={group}}} 1\n# TYPE b histogram\nb_sum{{g={group}}} 2\n"
            )
        };
        assert_eq!(
            merge(&[page(1), page(2)]),
            "# HELP a A.\n# TYPE a gauge\na{g=1} 1\na{g=2} 1\n# TYPE b histogram\nb_sum{g=1} 2\nb_sum{g=2} 2\n"
        );
    }
}
