//! Keeps a client with its cluster. An address can come to lead to another cluster: it is reused, or servers
//! start without their disks and found a new cluster. So each connection begins with `GROUP MAP`, which needs
//! no login, and names the cluster id of each group. The client libraries for Python and JavaScript follow
//! the same rule.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::Value;

#[derive(Debug, Default)]
struct Known {
    /// The cluster id of each group, by the group's number.
    ids: BTreeMap<String, String>,
    /// Why a server of another cluster was refused, unless a server was accepted since.
    rival: Option<String>,
}

/// The cluster ids that a client has found first.
#[derive(Debug, Default)]
pub struct KnownClusters(Mutex<Known>);

impl KnownClusters {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cluster id of this group, if it is known.
    pub fn of_group(&self, group: u8) -> Option<String> {
        self.known().ids.get(&group.to_string()).cloned()
    }

    /// Whether no server has named a cluster yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.known().ids.is_empty()
    }

    /// Why a server of another cluster was refused, unless a server was accepted since.
    pub(crate) fn rival(&self) -> Option<String> {
        self.known().rival.clone()
    }

    /// Accepts the map of a server or a proxy, and learns its new groups. The error says why it must not be
    /// used. A group changes its id only if the map says that a restore or a recovery has replaced the known
    /// id, which only the servers and the proxy of a supervised machine do.
    pub(crate) fn accept(&self, server: &str, map: &[u8]) -> Result<(), String> {
        let map: Value = serde_json::from_slice(map).unwrap_or_default();
        let entries = |field: &str| map[field].as_object().into_iter().flatten();
        let located = entries("groups").map(|(group, members)| (group, &members["cluster"]));
        let named = located.chain(entries("unlocated")).filter_map(|(group, id)| Some((group, id.as_str()?)));
        let named: BTreeMap<&String, &str> = named.collect();
        let known = &mut *self.known();
        let is_replaced = |own: &String| !map["retired"][own].is_null();
        let mut shared =
            known.ids.iter().filter_map(|(group, own)| Some((group, own, *named.get(group)?))).peekable();
        if named.is_empty() || !known.ids.is_empty() && shared.peek().is_none() {
            return Err(format!("{server} does not know this cluster yet"));
        }
        if let Some((group, own, other)) = shared.find(|(_, own, other)| own != other && !is_replaced(own)) {
            return Err(known.rival.insert(other_cluster(server, group, own, other)).clone());
        }
        known.ids.extend(named.into_iter().map(|(group, id)| (group.clone(), id.to_owned())));
        known.rival = None;
        Ok(())
    }
}

/// The error for a server that has the cluster id `other` in place of `own`.
#[must_use]
pub fn other_cluster(server: &str, group: &str, own: &str, other: &str) -> String {
    format!(
        "{server} belongs to another cluster: its group {group} has the cluster id {other}, but this program has used {own}. \
         If the cluster was restored or replaced on purpose, restart the program"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cases are shared with the libraries for Python and JavaScript.
    #[test]
    fn a_client_stays_with_its_cluster() {
        let cases = include_str!("../../../clients/rules/clusters.json");
        for case in serde_json::from_str::<Vec<Value>>(cases).unwrap() {
            let clusters = KnownClusters::default();
            for step in case["steps"].as_array().unwrap() {
                let refusal = clusters.accept("host:1", step["map"].to_string().as_bytes()).err();
                assert_eq!(refusal.as_deref(), step["refusal"].as_str(), "{}", case["name"]);
            }
        }
    }
}
