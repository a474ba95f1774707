//! The *callers*: the servers that have opened a connection to this server.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quorate_raft::NodeId;
use quorate_storage::Incarnation;
use tokio::sync::oneshot;

/// The most connections of one node id. Above this number, the oldest is closed. Two servers may use the same
/// id by mistake, and each may have a second connection for `--join`.
const CONNECTIONS_PER_NODE_MAX: usize = 4;

/// Accepted connections, by the node id in the greeting (the handshake message).
#[derive(Default)]
pub(super) struct Callers {
    by_id: BTreeMap<NodeId, Vec<Caller>>,
    last_serial: u64,
}

/// The identity of a connection. A new connection with the same purpose replaces the previous connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Purpose {
    /// The data directory of the other server.
    pub(super) incarnation: Incarnation,
    /// Identifies the process. A second process may run on a copy of the data directory, and must not replace
    /// this connection.
    pub(super) boot_nonce: u64,
    /// The caller dialled this particular server, and not just any member as with `--join`.
    pub(super) is_directed: bool,
}

struct Caller {
    serial: u64,
    purpose: Purpose,
    has_sent: Rc<Cell<bool>>,
    /// Dropping this closes the connection.
    _keep: oneshot::Sender<()>,
}

/// An accepted connection, and a signal to close it.
pub(super) struct Call {
    pub(super) serial: u64,
    pub(super) is_over: oneshot::Receiver<()>,
    /// Must be set when something arrives, see [`Callers::heard`].
    pub(super) has_sent: Rc<Cell<bool>>,
}

impl Callers {
    /// Adds a connection, and closes the one that it replaces.
    pub(super) fn add(&mut self, id: NodeId, purpose: Purpose) -> Call {
        self.last_serial += 1;
        let (keep, is_over) = oneshot::channel();
        let callers = self.by_id.entry(id).or_default();
        callers.retain(|caller| caller.purpose != purpose);
        if callers.len() >= CONNECTIONS_PER_NODE_MAX {
            callers.remove(0);
        }
        let has_sent = Rc::new(Cell::new(true));
        callers.push(Caller {
            serial: self.last_serial,
            purpose,
            has_sent: Rc::clone(&has_sent),
            _keep: keep,
        });
        Call { serial: self.last_serial, is_over, has_sent }
    }

    /// Removes a connection that has ended. Returns whether that was the last connection of this node id.
    pub(super) fn remove(&mut self, id: NodeId, serial: u64) -> bool {
        let Some(callers) = self.by_id.get_mut(&id) else { return true };
        callers.retain(|caller| caller.serial != serial);
        let is_gone = callers.is_empty();
        if is_gone {
            self.by_id.remove(&id);
        }
        is_gone
    }

    /// Whether another process with the same incarnation is connected. Then one of the two runs on a copy of
    /// the data directory.
    pub(super) fn has_other_process(&self, id: NodeId, purpose: Purpose) -> bool {
        let is_other = |Purpose { incarnation, boot_nonce, .. }: Purpose| {
            incarnation == purpose.incarnation && boot_nonce != purpose.boot_nonce
        };
        self.by_id.get(&id).into_iter().flatten().any(|caller| is_other(caller.purpose))
    }

    /// The servers that have sent something since the last call.
    pub(super) fn heard(&self) -> BTreeSet<NodeId> {
        // The code counts instead of calling `any`, because every flag must be reset.
        let has_sent = |callers: &Vec<Caller>| callers.iter().filter(|it| it.has_sent.take()).count() > 0;
        self.by_id.iter().filter(|(_, callers)| has_sent(callers)).map(|(id, _)| *id).collect()
    }

    /// The ids of the servers that are connected to this server.
    pub(super) fn ids(&self) -> BTreeSet<NodeId> {
        self.by_id.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn purpose(incarnation: u64, is_directed: bool) -> Purpose {
        Purpose { incarnation: Incarnation(incarnation), boot_nonce: 1, is_directed }
    }

    fn is_over(call: &mut Call) -> bool {
        call.is_over.try_recv() == Err(TryRecvError::Closed)
    }

    #[test]
    fn a_new_connection_replaces_the_old_one_of_the_same_server() {
        let (one, mut callers) = (NodeId::new(1).unwrap(), Callers::default());
        let mut first = callers.add(one, purpose(7, true));
        // These are not replaced: a connection from another data directory with the same id, and a connection
        // for `--join`.
        let mut impostor = callers.add(one, purpose(8, true));
        let mut search = callers.add(one, purpose(7, false));
        assert!(!callers.has_other_process(one, purpose(7, true)));
        let mut copy = callers.add(one, Purpose { boot_nonce: 2, ..purpose(7, true) });
        assert!(callers.has_other_process(one, purpose(7, true)));
        assert!(!is_over(&mut first));
        let mut second = callers.add(one, purpose(7, true));
        assert!(
            is_over(&mut first) && !is_over(&mut impostor) && !is_over(&mut search) && !is_over(&mut copy)
        );
        assert!(!callers.remove(one, first.serial));
        assert!(!is_over(&mut second));
        for call in [&impostor, &search, &copy] {
            assert!(!callers.remove(one, call.serial));
        }
        assert_eq!(callers.ids().len(), 1);
        assert!(callers.remove(one, second.serial));
        assert!(callers.ids().is_empty());
    }

    #[test]
    fn the_connections_of_one_node_id_are_limited() {
        let (one, mut callers) = (NodeId::new(1).unwrap(), Callers::default());
        let mut calls: Vec<Call> =
            (0..10).map(|directory| callers.add(one, purpose(directory, true))).collect();
        let open = calls.iter_mut().filter_map(|call| (!is_over(call)).then_some(call.serial));
        assert_eq!(open.collect::<Vec<_>>(), [7, 8, 9, 10]);
    }
}
