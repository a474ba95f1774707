//! Advice about settings that are valid, but do not fit this machine or this data directory.

use quorate_basis::address::{Address, unreachable_ports};
use quorate_basis::groups::GROUP_PORT_STEP;
use tracing::{info, warn};

use super::ServeConfig;

impl ServeConfig {
    /// All ports, each with the name of its setting.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (&'static str, &Address)> {
        let clients = self.client_ports().map(|(name, _, address)| (name, address));
        let others = [
            ("peer-listen", Some(self.peer_listen())),
            ("http-listen", self.http_listen.as_ref()),
            ("metrics-listen", self.metrics_listen.as_ref()),
        ];
        clients.chain(others.into_iter().filter_map(|(name, address)| Some((name, address?))))
    }

    /// Warnings about ports that other machines cannot reach. Resolves names, so it can take seconds.
    pub fn port_warnings(&self) -> Vec<String> {
        let ports = self.ports().map(|(name, address)| match name {
            "peer-listen" if self.peer_listen.is_none() => ("peers", address),
            name => (name, address),
        });
        let others = self.peers.iter().filter(|(id, _)| **id != self.id).map(|(_, address)| address);
        let warnings = unreachable_ports(ports, others.chain(&self.join));
        warnings.iter().map(|warning| self.notes.locate(warning)).collect()
    }

    /// Writes all warnings about the settings to the log output.
    pub(crate) fn log_warnings(&self) {
        self.notes.warnings().for_each(|warning| warn!(name: "setting", "{warning}"));
        if let Ok(directory) = std::path::absolute(&self.data)
            && self.data.is_relative()
        {
            info!("--data is a relative path: the data folder is {}", directory.display());
        }
        // The start must not wait for a name server that does not answer.
        let config = self.clone();
        std::thread::spawn(move || {
            config.port_warnings().iter().for_each(|warning| warn!(name: "setting", "{warning}"));
        });
    }

    /// Advice on the settings with which a data directory that was restored from a backup starts its new
    /// cluster.
    pub(crate) fn restore_advice(&self) -> String {
        // All groups share the settings, so the advice shows the port without the offset of the group.
        let step =
            self.group.filter(|_| self.groups > 1).map_or(0, |group| GROUP_PORT_STEP * u16::from(group));
        let own = self.peer_advertise();
        let own = Address { host: own.host.clone(), port: own.port.saturating_sub(step) };
        let join = if self.join.is_empty() { "" } else { "remove --join, and " };
        self.notes.locate(&format!(
            "{join}let --peers name exactly the servers whose data directories were restored from this \
             backup. If this is the only one, write peers = \"{}={own}\"",
            self.id.get()
        ))
    }
}
