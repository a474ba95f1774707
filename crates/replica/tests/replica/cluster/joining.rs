//! Servers that are not members wait until the cluster accepts them: new ones, removed ones, and those with
//! an empty or outdated directory.

use quorate_replica::cluster::members::{Change, MembersAsk, MembersCall, MembersReply};
use quorate_replica::replica::Cause;
use quorate_replica::wire::IdentityMessage;

use super::*;

fn members(cluster: &mut Cluster, ask: MembersAsk) -> Reply {
    let leader = cluster.leader();
    let call = MembersCall { ask, neighbours: BTreeMap::new() };
    cluster.call(leader, Operation::Members(Box::new(call)))
}

/// Requests a change until the leader accepts it. The leader may have to hear from all servers first.
pub(super) fn change(cluster: &mut Cluster, change: &Change) {
    for _ in 0..20 {
        let ask = MembersAsk::Change { change: change.clone(), is_forced: false, planned_at: None };
        let reply = members(cluster, ask);
        if let Reply::Members(reply) = reply {
            assert!(matches!(*reply, MembersReply::Change { .. }), "{reply:?}");
            return;
        }
        assert!(matches!(reply, Reply::Error(ReplyError::NotServing(_))), "{reply:?}");
        cluster.run(50);
    }
    panic!("never taken");
}

fn joining(cluster: &Cluster, node: u64) -> String {
    let standing = cluster.servers[&id(node)].replica.standing();
    let Standing::Joining { why } = standing else { panic!("{standing:?}") };
    why.to_string()
}

fn is_voter(cluster: &Cluster, node: u64) -> bool {
    let leader = cluster.leader();
    cluster.servers[&leader].replica.raft().unwrap().voters().contains(&id(node))
}

/// Waits until this server votes and all servers have the same state.
fn until_it_votes(cluster: &mut Cluster, node: u64) {
    for _ in 0..40 {
        cluster.run(50);
        if is_voter(cluster, node) && cluster.digests().len() == 1 {
            return;
        }
    }
    panic!("it does not vote, or has not caught up");
}

#[test]
fn a_member_with_an_empty_directory_joins_automatically_after_a_rebuild() {
    let mut cluster = founded(3);
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    cluster.servers.remove(&id(3));
    cluster.known_boots.remove(&id(3));
    cluster.start(3, Identity::new(id(3), Incarnation(999)), Restored::default());
    cluster.run(200);
    assert!(joining(&cluster, 3).contains("`quorate members rebuild 3`"));
    change(&mut cluster, &Change::Rebuild { id: id(3) });
    until_it_votes(&mut cluster, 3);
    assert_eq!(cluster.call(id(3), append("k", "w")), Reply::integer(2));
    assert_eq!(cluster.call(id(3), get("k")), value("vw"));
    // It is still a member after a restart.
    let server = cluster.servers.remove(&id(3)).unwrap();
    assert!(!server.identity.is_founder());
    cluster.start(3, server.identity, server.log);
    cluster.run(100);
    assert_eq!(cluster.call(id(3), get("k")), value("vw"));
    // Its vote counts: without the leader, a majority needs it.
    let away = cluster.leader();
    cluster.cut.insert(away);
    cluster.run(200);
    let other = if away == id(1) { id(2) } else { id(1) };
    assert_eq!(cluster.call(other, append("k", "x")), Reply::integer(3));
}

#[test]
fn a_new_server_joins_automatically_after_it_is_added() {
    let mut cluster = founded_with(3, |config| {
        config.joins = config.id == id(4);
        config.address = format!("h:{}", config.id.get()).into();
    });
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    cluster.start(4, Identity::new(id(4), Incarnation(444)), Restored::default());
    assert_eq!(cluster.call(id(4), get("k")), Reply::Error(ReplyError::NotServing(joining(&cluster, 4))));
    cluster.run(100);
    assert!(joining(&cluster, 4).contains("`quorate members add 4 h:4`"), "{}", joining(&cluster, 4));
    let Reply::Members(list) = members(&mut cluster, MembersAsk::List) else { panic!("no list") };
    let MembersReply::Report(report) = *list else { panic!("no report") };
    assert_eq!(report.waiting.len(), 1);
    assert_eq!(report.waiting[0].command, "quorate members add 4 h:4");
    change(&mut cluster, &Change::Add { id: id(4), address: "h:4".into() });
    until_it_votes(&mut cluster, 4);
    assert_eq!(cluster.call(id(4), append("k", "w")), Reply::integer(2));
}

#[test]
fn a_removed_server_stays_up_and_says_that_it_was_removed() {
    let mut cluster = founded(3);
    cluster.run(20);
    let (gone, _) = cluster.follower_and_leader();
    // It learns this from any member that it contacts.
    cluster.cut.insert(gone);
    change(&mut cluster, &Change::Remove { id: gone });
    cluster.run(100);
    cluster.cut.clear();
    cluster.run(200);
    let Standing::Removed { why } = cluster.servers[&gone].replica.standing() else {
        panic!("{:?}", cluster.servers[&gone].replica.standing())
    };
    assert!(
        why.cause == Cause::Removed
            && why.command.as_ref().unwrap().starts_with(&format!("quorate members add {}", gone.get())),
        "{why}"
    );
    assert_eq!(cluster.call(gone, get("k")), Reply::Error(ReplyError::NotServing(why.to_string())));
    let leader = cluster.leader();
    assert_eq!(cluster.call(leader, put("k", "v")), Reply::OK);
}

/// The member that reports the removal may not know yet that the server was added again. (Found by the
/// simulator with seed 100330.)
#[test]
fn a_reported_removal_counts_until_the_log_contradicts_it() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    let [told, other] = others_than(leader);
    let word = |cluster: &Cluster| {
        let index = cluster.servers[&leader].replica.raft().unwrap().last().index;
        let message = PeerMessage::Identity(IdentityMessage::Removed {
            incarnation: identity_of(cluster, told).1,
            index,
        });
        cluster.message_event(other, told, message)
    };
    let standing = |cluster: &Cluster| cluster.servers[&told].replica.standing();
    let set_address = |address: &str| Change::SetAddress { id: other, address: address.into() };
    assert_eq!(cluster.call(leader, put("k", "v")), Reply::OK);
    cluster.step(told, word(&cluster));
    cluster.run(20);
    change(&mut cluster, &set_address("h:20"));
    cluster.run(100);
    assert_eq!(standing(&cluster), Standing::Member, "its log contradicted that in time");

    assert_eq!(cluster.call(leader, put("k", "v")), Reply::OK);
    cluster.step(told, word(&cluster));
    cluster.deaf.insert(told);
    cluster.request(told, 1, 1, get("k"));
    cluster.run(100);
    let Standing::Removed { why } = standing(&cluster) else { panic!("{:?}", standing(&cluster)) };
    assert_eq!(cluster.take_answers(told), [(1, Reply::Error(ReplyError::NotServing(why.to_string())))]);
    assert_eq!(cluster.call(told, get("k")), Reply::Error(ReplyError::NotServing(why.to_string())));
    cluster.deaf.clear();
    change(&mut cluster, &set_address("h:21"));
    cluster.run(100);
    assert_eq!(standing(&cluster), Standing::Member);
    assert_eq!(cluster.call(told, get("k")), value("v"));
}

/// The server is offline meanwhile. When it joins, the log first says that it was removed. (Found by the
/// simulator with seeds 478 and 795 and changing members.)
#[test]
fn a_server_that_was_removed_and_added_again_reads_its_log_to_the_end() {
    let mut cluster = founded_with(3, |config| config.joins = config.id == id(4));
    cluster.start(4, Identity::new(id(4), Incarnation(444)), Restored::default());
    cluster.deaf.insert(id(4));
    let add = Change::Add { id: id(4), address: "h:4".into() };
    for step in [add.clone(), Change::Remove { id: id(4) }, add] {
        cluster.run(100);
        change(&mut cluster, &step);
        // Too large for one message, so the log arrives in parts.
        let large = "v".repeat(4 << 20);
        assert_eq!(cluster.call(id(1), put("k", &large)), Reply::OK);
    }
    joining(&cluster, 4);
    cluster.deaf.clear();
    until_it_votes(&mut cluster, 4);
}

#[test]
fn a_server_on_an_old_copy_gets_a_new_directory_after_a_rebuild() {
    let mut cluster = founded(3);
    assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    cluster.run(20);
    let server = cluster.servers.remove(&id(3)).unwrap();
    let (older, own) = ((server.identity.clone(), Restored::default()), (server.identity, server.log));
    cluster.start(3, own.0, own.1);
    cluster.run(200);
    cluster.servers.remove(&id(3));
    // The copy has forgotten all votes and acknowledgements.
    cluster.start(3, older.0.clone(), older.1);
    cluster.run(200);
    assert!(matches!(cluster.servers[&id(3)].replica.standing(), Standing::Refused { .. }));
    change(&mut cluster, &Change::Rebuild { id: id(3) });
    cluster.run(200);
    let fresh = cluster.reset_to.remove(&id(3)).expect("a reset of its folder");
    assert_ne!(fresh.incarnation, older.0.incarnation);
    assert_eq!(cluster.reset_to, BTreeMap::new(), "once");
    cluster.servers.remove(&id(3));
    cluster.known_boots.remove(&id(3));
    cluster.start(3, fresh, Restored::default());
    until_it_votes(&mut cluster, 3);
    assert_eq!(cluster.call(id(3), get("k")), value("v"));
}

/// Without a handover the cluster would have no leader for an election timeout. No time passes here, and
/// writes never pause, so the others can catch up only when the leader stops proposing.
#[test]
fn a_removed_leader_hands_over_before_it_leaves() {
    let mut cluster = founded(3);
    // The leader must have heard from all servers.
    cluster.run(150);
    let (other, old) = cluster.follower_and_leader();
    let ask = MembersAsk::Change { change: Change::Remove { id: old }, is_forced: false, planned_at: None };
    let call = MembersCall { ask, neighbours: BTreeMap::new() };
    cluster.request(old, 1, 1, Operation::Members(Box::new(call)));
    let is_led_by_another = |cluster: &Cluster| {
        let raft = cluster.servers[&other].replica.raft().unwrap();
        raft.leader().is_some_and(|leader| leader != old)
    };
    for tag in 2..1_000 {
        if is_led_by_another(&cluster) {
            break;
        }
        cluster.request(old, 2, tag, put("k", "v"));
        cluster.deliver_once();
        for node in [1, 2, 3].map(id) {
            cluster.sync(node);
        }
    }
    assert!(is_led_by_another(&cluster));
    cluster.run(100);
    assert!(matches!(cluster.servers[&old].replica.standing(), Standing::Removed { .. }));
    assert_eq!(cluster.call(other, put("k", "v")), Reply::OK);
}

/// All founders have lost their directories and wait to be accepted. Together they must not found a second
/// cluster with the same ids. (Found by the simulator with seed 270 and changing members.)
#[test]
fn members_with_new_directories_do_not_found_another_cluster() {
    let mut cluster = founded(3);
    cluster.run(200);
    for node in 1..=3 {
        cluster.servers.remove(&id(node));
    }
    for node in 1..=3 {
        cluster.start(3, Identity::new(id(node), Incarnation(900 + node)), Restored::default());
    }
    cluster.run(200);
    for node in 1..=3 {
        assert!(!joining(&cluster, node).is_empty());
    }
}

/// A founder crashes before it has stored that the cluster is founded, but the others have stored its boot.
/// The next process must introduce itself although it does not know its cluster yet. (Found by the simulator
/// with seed 7.)
#[test]
fn a_founder_that_crashed_while_founding_becomes_a_member_after_its_restart() {
    let mut cluster = founded(3);
    cluster.run(200);
    let server = cluster.servers.remove(&id(3)).unwrap();
    let founding = Vec::new();
    cluster.known_boots.remove(&id(3));
    cluster.start(3, Identity { founding, ..server.identity }, Restored::default());
    cluster.run(200);
    assert!(matches!(cluster.servers[&id(3)].replica.standing(), Standing::Member));
}
