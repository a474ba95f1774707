//! A server with an empty data directory, or with an older copy of its data directory, has forgotten its
//! *promises*: its votes and acknowledgements. So no other server may count its replies (thesis §3.8), unless
//! a membership names its new directory. Conversely, the group must not refuse a server that remembers its
//! promises. (A server may wrongly consider itself removed for a while; [`crate::checks::liveness`] checks
//! that it serves in the end.)

use std::collections::BTreeMap;

use quorate_raft::{Membership, NodeId, Payload, Role};
use quorate_replica::Standing;
use quorate_replica::cluster::member_info::MemberInfo;
use quorate_replica::replica::DiskWrite;
use quorate_storage::{Boot, Incarnation};

use super::{Violation, violation};
use crate::world::host::{Host, Process, host_of};
use crate::world::network::HostIndex;

/// A reply of another server that Raft has counted towards a majority.
pub struct Counted {
    from: HostIndex,
    incarnation: Incarnation,
    start: Boot,
    /// Whether a membership that was in effect during this step names the sender's data directory.
    is_named: bool,
}

fn infos(membership: &Membership) -> BTreeMap<NodeId, Incarnation> {
    let info = |id: NodeId| Some((id, MemberInfo::of(membership, id)?.incarnation));
    membership.members().into_iter().filter_map(info).collect()
}

/// Returns the replies that a server has counted in its last step. Fails if a server that has lost no data is
/// refused or waits to join, unless `has_reason` is set.
pub fn look(
    hosts: &mut [Host],
    host: HostIndex,
    has_reason: bool,
    written: &[DiskWrite],
) -> Result<Vec<Counted>, Violation> {
    let Host { process, is_lost, .. } = &mut hosts[host];
    let Some(Process { replica, named, .. }) = process else { return Ok(Vec::new()) };
    if let Standing::Refused { why } | Standing::Joining { why, .. } = replica.standing()
        && !*is_lost
        && !has_reason
    {
        violation("refusal", format!("n{} has forgotten nothing, but does not serve: {why}", host + 1))?;
    }
    // One step processes many messages, possibly with a new membership among them. Replies that came before
    // that membership count under the previous membership.
    let now = replica.raft().map(|node| infos(node.membership())).unwrap_or_default();
    let before = std::mem::replace(named, now);
    let between = written.iter().flat_map(|write| &write.entries).filter_map(|entry| match &entry.payload {
        Payload::Membership(membership) => Some(infos(membership)),
        Payload::Noop | Payload::Data(_) => None,
    });
    let latest: Vec<_> = between.chain([before, named.clone()]).collect();
    let seen = replica.take_counted().into_iter().map(|(id, incarnation, start)| Counted {
        from: host_of(id),
        incarnation,
        start,
        is_named: latest.iter().any(|infos| infos.get(&id) == Some(&incarnation)),
    });
    Ok(seen.collect())
}

/// No server counts replies from a server that has forgotten its promises, and such a server counts no
/// replies from a server that remembers.
pub fn check(hosts: &[Host], host: HostIndex, counted: &[Counted]) -> Result<(), Violation> {
    // Followers ignore replies. Late replies belong to the previous process, which remembered its promises.
    let raft =
        hosts.get(host).and_then(|host| host.process.as_ref()).and_then(|process| process.replica.raft());
    let asks = raft.is_none_or(|node| node.role() != Role::Follower);
    let forgets = asks && hosts.get(host).is_some_and(Host::is_older_copy);
    for Counted { from, incarnation, start, is_named } in counted {
        let amnesia = hosts.get(*from).and_then(|from| from.amnesia.as_ref());
        let has_forgotten = amnesia.is_some_and(|amnesia| {
            amnesia.nonces.contains(&start.nonce) && (*incarnation == amnesia.incarnation || !is_named)
        });
        // Two servers that both run on older copies cannot detect each other, so they may count each other's
        // replies. That is harmless: such servers never form a majority (`members_tolerate`), and all other
        // servers ignore them.
        let (who, what) = match (forgets, has_forgotten) {
            (false, true) => ("amnesiac helps", "which has forgotten what it promised"),
            (true, false) => ("amnesiac is helped", "and has itself forgotten what it promised"),
            (true, true) | (false, false) => continue,
        };
        let details =
            format!("n{} counted a reply of n{}, boot {}, {what}", host + 1, from + 1, start.number);
        return violation(who, details);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::world::host::Amnesia;

    #[test]
    fn a_counted_reply_of_a_server_that_lost_data_is_found() {
        let (old, fresh) = (Incarnation(1), Incarnation(2));
        let forgetful = Host {
            amnesia: Some(Amnesia { nonces: BTreeSet::from([7]), incarnation: old }),
            ..Host::default()
        };
        let hosts = [Host::default(), forgetful];
        let counted = |from, incarnation, nonce, is_named| {
            let start = Boot { number: 1, nonce };
            check(&hosts, 0, &[Counted { from, incarnation, start, is_named }])
        };
        assert!(counted(1, old, 7, true).is_err(), "an older copy");
        assert!(counted(1, fresh, 7, false).is_err(), "an empty folder");
        counted(1, old, 6, true).expect("a reply from before the loss");
        counted(1, fresh, 7, true).expect("it has joined again");
        counted(0, old, 7, true).expect("another server");

        let own = Host { incarnation: old, amnesia: hosts[1].amnesia.clone(), ..Host::default() };
        let [_, other] = hosts;
        let all = [own, other, Host::default()];
        let by_itself = |from| {
            let start = Boot { number: 1, nonce: 7 };
            check(&all, 0, &[Counted { from, incarnation: old, start, is_named: true }])
        };
        by_itself(1).expect("one that has forgotten too");
        assert!(by_itself(2).is_err(), "one that remembers");
    }
}
