//! The lines of `quorate serve --check` that concern a whole machine.

use std::net::TcpListener;

use anyhow::Context as _;
use quorate::{MachineSettings, ServeConfig};
use quorate_basis::address::Address;
use quorate_basis::text_file;
use quorate_basis::wording::list;
use quorate_supervisor::own::Own;
use quorate_tool::parse_server;

use super::CheckReport;
use crate::cli::Failed;
use crate::cli::init::without_address;

/// The file beside the settings from which `quorate-proxy.service` takes its variables.
const PROXY_FILE: &str = "proxy.env";

/// Prints the checks of the machine, and returns the settings of its first server.
pub(super) fn check(config: &ServeConfig, report: &mut CheckReport<'_>) -> Result<ServeConfig, Failed> {
    let own = Own::find(config)?;
    report.result("machine", Ok(format!("this is {}, with the node id {}", own.name, own.id)))?;
    let unknown = without_address(&own.settings.machines);
    match own.stored_map().groups.is_empty() && !unknown.is_empty() {
        true => report.result("machine names", Err(anyhow::Error::msg(unknown.join("; "))))?,
        // A machine that knows its cluster does not need the machines of the settings, which may be gone.
        false => report.warnings("machine names", &unknown)?,
    }
    report.result("machine ports", ports(&own))?;
    if own.settings.groups > 1 {
        let file = own.settings.config.as_ref().map(|config| config.with_file_name(PROXY_FILE));
        let text = file.and_then(|file| text_file::read(&file).ok()).unwrap_or_default();
        report.warnings(PROXY_FILE, &lost_settings(&text, &own.settings))?;
    }
    config.assigned(own.assignment(1)).map_err(Failed::not_executed)
}

/// Tests the ports of the supervisor, of the proxy, and of all groups but the first.
fn ports(own: &Own) -> anyhow::Result<String> {
    let MachineSettings { groups, listen, peer_listen, cluster_listen, http_listen, metrics_listen, .. } =
        &own.settings;
    let mut all = vec![own.listen()];
    for group in (0..=own.stored_map().count_groups(*groups)).filter(|_| own.settings.is_sharded) {
        let shared = [listen].into_iter().chain(http_listen).chain(metrics_listen).filter(|_| group != 1);
        for address in shared.chain(Some(peer_listen).filter(|_| group > 1)).chain(cluster_listen) {
            all.push(address.of_group(group).map_err(anyhow::Error::msg)?);
        }
    }
    let open = |address: &Address| {
        let listener = TcpListener::bind((address.host.as_str(), address.port));
        listener
            .with_context(|| format!("{address} (if this machine's service runs now, that is the reason)"))
    };
    // All ports stay open until the end, because two settings may lead to the same port.
    let open = all.iter().map(open).collect::<anyhow::Result<Vec<_>>>()?;
    Ok(format!("{} are free, among them {} for the supervisor", open.len(), own.listen()))
}

/// A warning for each variable of a separate proxy that the machine's own proxy would not follow.
fn lost_settings(variables: &str, settings: &MachineSettings) -> Vec<String> {
    let warning = |(name, value): (&str, &str)| {
        let value = value.trim().trim_matches(['"', '\'']);
        let unless = |setting: &str, present: Option<&Address>| {
            present
                .is_none_or(|present| present.to_string() != value)
                .then(|| format!("write {setting} = \"{value}\""))
        };
        let advice = match name.trim() {
            "QUORATE_GROUPS" | "QUORATE_CA" | "QUORATE_CERT" => None,
            "QUORATE_PROXY_LISTEN" => unless("listen", Some(&settings.listen)),
            "QUORATE_PROXY_HTTP_LISTEN" => unless("http-listen", settings.http_listen.as_ref()),
            "QUORATE_PROXY_CLUSTER_LISTEN" => unless("cluster-listen", settings.cluster_listen.as_ref()),
            "QUORATE_PROXY_PARALLEL_GROUPS" => (value != settings.parallel_groups.to_string())
                .then(|| format!("write parallel-groups = {value}")),
            "QUORATE_PROXY_THREADS" => (value.parse().ok() != settings.proxy_threads)
                .then(|| format!("write proxy-threads = {value}")),
            "QUORATE_ZONE" => (value != settings.zone).then(|| format!("write zone = \"{value}\"")),
            "QUORATE_PROXY_TLS_CERTS" => Some(
                "the proxy issues its own certificate. Put further names into tls-names, or set client-certs"
                    .to_owned(),
            ),
            "QUORATE_SERVERS" => {
                let known = settings
                    .peers
                    .values()
                    .chain(&settings.join)
                    .map(|peer| &peer.host)
                    .chain(&settings.machines);
                let hosts: Vec<String> =
                    value.split(',').filter_map(|it| Some(parse_server(it).ok()?.host)).collect();
                let is_lost = hosts.iter().any(|host| known.clone().all(|known| known != host));
                is_lost.then(|| format!("write machines = \"{}\"", list(&hosts)))
            }
            name => {
                name.starts_with("QUORATE_").then(|| "the proxy of a machine has no such setting".to_owned())
            }
        };
        advice.map(|advice| format!("{} is not read by this service: {advice}", name.trim()))
    };
    variables.lines().filter_map(|line| line.split_once('=')).filter_map(warning).collect()
}
