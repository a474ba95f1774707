//! Finds out whether the cluster would survive the loss of a zone, or of its whole region.

use std::collections::BTreeMap;

use quorate_basis::wording;
use quorate_raft::NodeId;
use quorate_replica::Status;
use quorate_replica::cluster::members::quorum;
use quorate_replica::replica::{Replica, TICK_MS};

use crate::problem::{Kind, Problem};
use crate::server::Server;

/// A learner is missing after this many milliseconds without an answer.
const SILENT_MS: u64 = 10_000;

/// Reports a zone without which the other voters are no majority. A single server is not reported, because
/// no placement could help.
pub(super) fn zone_indispensable(server: &Server, status: &Status) -> Option<Problem> {
    let (reports, voters) = (server.peers.reports.all(), status.members.len());
    let zone_of = |id: &NodeId| match *id == status.id {
        true => server.config.zone.as_deref(),
        false => reports.get(id).map(|heard| &*heard.report.zone).filter(|zone| !zone.is_empty()),
    };
    let mut zones: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for id in &status.members {
        zone_of(id).into_iter().for_each(|zone| zones.entry(zone).or_default().push(id.get()));
    }
    let (zone, ids) = zones.into_iter().find(|(_, ids)| voters > 1 && voters - ids.len() < quorum(voters))?;
    let advice = match server.config.assignment {
        Some(_) => "Add machines so that there are three zones, and run `quorate machines balance`",
        None => "Spread the voters over three zones, by replacing a server",
    };
    let text = format!(
        "the loss of zone {zone} would leave no majority, because that zone has {} of the {voters} voters ({}). {advice}",
        ids.len(),
        wording::servers(ids)
    );
    Some(Problem { kind: Kind::ZoneIndispensable, text })
}

/// On the leader: reports a permanent learner, such as a standby, that does not answer. The cluster does not
/// need it, so its loss would go unnoticed until the day on which it is needed.
pub(super) fn learner_missing(server: &Server) -> Option<Problem> {
    let replica = server.replica.get();
    let node = replica.as_ref().and_then(Replica::raft)?;
    let (membership, followers) = (node.membership(), node.progress()?);
    let (id, _) = followers.iter().find(|(id, progress)| {
        let is_permanent = membership.learners().contains(id) && !membership.joining().contains_key(id);
        is_permanent && (node.ticks() - progress.heard_tick()) * TICK_MS >= SILENT_MS
    })?;
    let text = format!(
        "the learner {} does not answer, so its copy of the data is getting old. Start it, repair the network, or remove \
         it from the members",
        id.get()
    );
    Some(Problem { kind: Kind::LearnerMissing, text })
}
