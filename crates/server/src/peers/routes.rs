//! Which servers this server connects to, and at which address: from `--peers`, the log, and greetings. A
//! *greeting* is the handshake message with which each side begins a connection between servers.
//!
//! A *guest* is a connected server that is not a member, as far as this server knows.

use std::collections::{BTreeMap, BTreeSet};

use quorate_basis::address::Address;
use quorate_raft::NodeId;
use quorate_storage::Incarnation;

/// The most guests. Further servers that are not members are refused.
pub(super) const GUESTS_MAX: usize = 16;

/// A member according to the log.
#[derive(Debug)]
pub(super) struct PeerRoute {
    pub(super) incarnation: Incarnation,
    /// The member's address, if the log has one.
    pub(super) address: Option<Address>,
}

/// The known servers and their addresses.
#[derive(Debug, Default)]
pub(super) struct Routes {
    /// `--peers` without this server. Its addresses override all others.
    configured: BTreeMap<NodeId, Address>,
    /// The other members; `None` while this server is not a member.
    members: Option<BTreeMap<NodeId, PeerRoute>>,
    /// Addresses from greetings.
    told: BTreeMap<NodeId, Address>,
    /// Connected servers that are not members. A member that lags must hear a leader that it does not know
    /// yet, and a server that waits to be added needs answers.
    guests: BTreeSet<NodeId>,
}

impl Routes {
    /// Starts with only the addresses in `--peers`.
    pub(super) fn new(configured: BTreeMap<NodeId, Address>) -> Self {
        Self { configured, ..Self::default() }
    }

    /// Sets the other members from the log. Those of `callers` that are not members become guests.
    pub(super) fn set_members(&mut self, members: BTreeMap<NodeId, PeerRoute>, callers: BTreeSet<NodeId>) {
        let strangers = callers.into_iter().filter(|id| !members.contains_key(id));
        self.guests = strangers.take(GUESTS_MAX).collect();
        self.told.retain(|id, _| members.contains_key(id) || self.guests.contains(id));
        self.members = Some(members);
    }

    /// Whether this node is a member, as far as this server knows.
    pub(super) fn is_member(&self, id: NodeId) -> bool {
        match &self.members {
            Some(members) => members.contains_key(&id),
            None => self.configured.contains_key(&id),
        }
    }

    /// Notes that a server with this id and incarnation has connected. Returns false if there are too many
    /// guests. The address in the greeting is ignored if the server uses the id of another, reachable member.
    pub(super) fn heard(
        &mut self,
        (id, incarnation): (NodeId, Incarnation),
        told: Option<Address>,
        is_reached: bool,
    ) -> bool {
        if !self.is_member(id) && !self.guests.contains(&id) {
            if self.guests.len() >= GUESTS_MAX {
                return false;
            }
            self.guests.insert(id);
        }
        let member = self.members.as_ref().and_then(|members| members.get(&id));
        let is_itself = member.is_none_or(|member| member.incarnation == incarnation);
        if let Some(address) = told.filter(|_| is_itself || !is_reached) {
            self.told.insert(id, address);
        }
        true
    }

    /// Notes the address that a server has sent after it was found through `--join`.
    pub(super) fn learned(&mut self, id: NodeId, told: Address) {
        if self.is_member(id) || self.told.len() < GUESTS_MAX {
            self.told.insert(id, told);
        }
    }

    /// Notes that a server has closed its last connection. Returns whether it was a guest, which is
    /// forgotten.
    pub(super) fn gone(&mut self, id: NodeId) -> bool {
        let was_guest = self.guests.remove(&id);
        if was_guest {
            self.told.remove(&id);
        }
        was_guest
    }

    /// The servers to connect to, and their addresses.
    pub(super) fn wanted(&self) -> BTreeMap<NodeId, Address> {
        let named: Vec<NodeId> = match &self.members {
            Some(members) => members.keys().copied().collect(),
            None => self.configured.keys().copied().collect(),
        };
        let all = named.iter().chain(&self.guests);
        all.filter_map(|id| Some((*id, self.address(*id)?.clone()))).collect()
    }

    /// The address in `--peers`, else the one in the log, else the one from the greeting.
    pub(super) fn address(&self, id: NodeId) -> Option<&Address> {
        self.configured.get(&id).or_else(|| self.logged(id)).or_else(|| self.told.get(&id))
    }

    fn logged(&self, id: NodeId) -> Option<&Address> {
        self.members.as_ref()?.get(&id)?.address.as_ref()
    }

    /// Members for which `--peers` has another address than the log.
    pub(super) fn overridden(&self) -> BTreeMap<NodeId, &Address> {
        let others =
            self.configured.iter().filter(|(id, address)| self.logged(**id).is_some_and(|it| it != *address));
        others.map(|(id, address)| (*id, address)).collect()
    }

    /// Ids in `--peers` that are not members.
    pub(super) fn superfluous(&self) -> Vec<NodeId> {
        let Some(members) = &self.members else { return Vec::new() };
        self.configured.keys().filter(|id| !members.contains_key(id)).copied().collect()
    }

    /// Members without a known address.
    pub(super) fn unknown(&self) -> Vec<NodeId> {
        let members = self.members.iter().flat_map(BTreeMap::keys);
        members.filter(|id| self.address(**id).is_none()).copied().collect()
    }

    /// Whether `--peers` contains this node.
    pub(super) fn is_configured(&self, id: NodeId) -> bool {
        self.configured.contains_key(&id)
    }

    /// How many other servers `--peers` contains.
    pub(super) fn configured(&self) -> usize {
        self.configured.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::new(number).unwrap()
    }

    fn address(text: &str) -> Address {
        text.parse().unwrap()
    }

    fn routes(configured: &[(u64, &str)]) -> Routes {
        Routes::new(configured.iter().map(|(node, text)| (id(*node), address(text))).collect())
    }

    fn set_members(routes: &mut Routes, list: &[(u64, &str)]) {
        let member = |text: &str| PeerRoute { incarnation: Incarnation(1), address: text.parse().ok() };
        let members = list.iter().map(|(node, text)| (id(*node), member(text))).collect();
        routes.set_members(members, [id(7)].into());
    }

    fn heard(routes: &mut Routes, node: u64, told: Option<Address>) -> bool {
        routes.heard((id(node), Incarnation(1)), told, true)
    }

    fn wanted(routes: &Routes) -> Vec<String> {
        routes.wanted().iter().map(|(id, address)| format!("{}={address}", id.get())).collect()
    }

    #[test]
    fn peers_flag_overrides_the_log_and_the_log_overrides_greetings() {
        let mut routes = routes(&[(2, "flag:2"), (3, "flag:3")]);
        assert_eq!(wanted(&routes), ["2=flag:2", "3=flag:3"]);
        set_members(&mut routes, &[(2, "log:2"), (4, "log:4"), (5, "")]);
        assert_eq!(wanted(&routes), ["2=flag:2", "4=log:4"]);
        assert_eq!((routes.unknown(), routes.superfluous()), (vec![id(5)], vec![id(3)]));
        assert_eq!(routes.overridden().into_keys().collect::<Vec<_>>(), [id(2)]);
        for node in [2, 4, 5] {
            assert!(heard(&mut routes, node, Some(address("told:1"))));
        }
        assert_eq!(wanted(&routes), ["2=flag:2", "4=log:4", "5=told:1"]);
        set_members(&mut routes, &[(2, "flag:2"), (4, "moved:4"), (5, "")]);
        assert_eq!(wanted(&routes), ["2=flag:2", "4=moved:4", "5=told:1"]);
        assert!(routes.overridden().is_empty());
    }

    #[test]
    fn a_guest_is_a_destination_while_it_is_connected() {
        let mut routes = routes(&[(2, "flag:2")]);
        set_members(&mut routes, &[(2, "")]);
        routes.gone(id(7));
        assert!(heard(&mut routes, 7, Some(address("told:7"))));
        assert_eq!(wanted(&routes), ["2=flag:2", "7=told:7"]);
        routes.gone(id(7));
        assert_eq!(wanted(&routes), ["2=flag:2"]);
        // The guest becomes a member, and then its connection ends.
        assert!(heard(&mut routes, 7, Some(address("told:7"))));
        set_members(&mut routes, &[(2, ""), (7, "log:7")]);
        routes.gone(id(7));
        assert_eq!(wanted(&routes), ["2=flag:2", "7=log:7"]);
        assert!(heard(&mut routes, 7, Some(address("told:7"))));
        set_members(&mut routes, &[(2, "")]);
        assert_eq!(wanted(&routes), ["2=flag:2", "7=told:7"], "removed, but still connected");
    }

    #[test]
    fn a_server_with_the_id_of_a_member_does_not_change_its_address() {
        let mut routes = routes(&[]);
        set_members(&mut routes, &[(2, "")]);
        assert!(heard(&mut routes, 2, Some(address("own:2"))));
        let impostor = (id(2), Incarnation(9));
        assert!(routes.heard(impostor, Some(address("other:2")), true));
        assert_eq!(wanted(&routes), ["2=own:2"]);
        // The member cannot be reached, so the other server at least gets answers.
        assert!(routes.heard(impostor, Some(address("other:2")), false));
        assert_eq!(wanted(&routes), ["2=other:2"]);
        assert!(heard(&mut routes, 2, Some(address("own:2"))));
        assert_eq!(wanted(&routes), ["2=own:2"], "it is back");
    }

    #[test]
    fn guests_are_limited_and_members_are_not() {
        let mut routes = routes(&[]);
        set_members(&mut routes, &[(100, "")]);
        for node in 1..=GUESTS_MAX as u64 {
            assert!(heard(&mut routes, node, None));
        }
        assert!(!heard(&mut routes, 50, None));
        assert!(heard(&mut routes, 1, Some(address("h:1"))) && heard(&mut routes, 100, None));
        routes.gone(id(1));
        assert!(heard(&mut routes, 50, None));
    }
}
