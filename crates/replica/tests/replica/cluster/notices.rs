//! What a server reports without being asked: the commit index to other servers, and changes of the leader to
//! the operator.

use super::*;

/// The log lines about the leader that a server has written since the last call.
fn leader_lines(cluster: &mut Cluster, node: NodeId) -> Vec<String> {
    let notices = std::mem::take(&mut cluster.servers.get_mut(&node).unwrap().notices);
    let text = |notice| match notice {
        Notice::Info(text) | Notice::Warn(text) => text,
    };
    notices.into_iter().map(text).filter(|text| text.contains("lead")).collect()
}

/// Servers stop, and their connections break.
fn lose(cluster: &mut Cluster, lost: &[NodeId]) {
    cluster.cut.extend(lost);
    let left: Vec<NodeId> =
        cluster.servers.keys().copied().filter(|node| !cluster.cut.contains(node)).collect();
    for node in left {
        lost.iter().for_each(|lost| cluster.step(node, Event::LinkDown(*lost)));
    }
}

#[test]
fn each_change_of_the_leader_and_its_loss_are_one_line() {
    let mut cluster = founded(3);
    for (node, other) in (1..=3).flat_map(|node| (1..=3).map(move |other| (id(node), id(other)))) {
        if node != other {
            cluster.step(node, Event::LinkUp(other));
        }
    }
    let first = cluster.leader();
    for node in [1, 2, 3].map(id) {
        let lines = leader_lines(&mut cluster, node);
        let name = if node == first { "this server" } else { "server" };
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(lines[0].starts_with(name) && lines[0].contains(&first.get().to_string()), "{lines:?}");
    }
    lose(&mut cluster, &[first]);
    cluster.run(1_000);
    let second = cluster.leader();
    let last = [1, 2, 3].map(id).into_iter().find(|node| ![first, second].contains(node)).unwrap();
    let lines = leader_lines(&mut cluster, last);
    let expected = format!("; before, server {} did", first.get());
    assert!(matches!(&lines[..], [line] if line.ends_with(&expected)), "{lines:?}");
    lose(&mut cluster, &[second]);
    // The last server asks for votes again and again.
    cluster.run(5_000);
    let lines = leader_lines(&mut cluster, last);
    let [line] = &lines[..] else { panic!("{lines:?}") };
    let lost = format!("lost the leader, server {}, and there is no majority: 1 of 3", second.get());
    assert!(line.starts_with(&lost), "{line}");
}

/// The last index of the leader's log.
fn last(cluster: &Cluster) -> u64 {
    cluster.servers[&cluster.leader()].replica.status().last
}

#[test]
fn a_server_with_waiting_clients_learns_the_commit_index_at_once() {
    let mut cluster = founded(3);
    let leader = cluster.leader();
    let applied = |cluster: &Cluster, node: &NodeId| cluster.status(*node).applied;
    let [one, other] = others_than(leader);
    // No client has sent anything for a while.
    cluster.run(100);
    let before = last(&cluster);
    assert_eq!(cluster.call(leader, append("k", "a")), Reply::integer(1));
    assert_eq!((applied(&cluster, &one), applied(&cluster, &other)), (before, before));
    // The answer comes without a tick.
    assert_eq!(cluster.call(one, append("k", "b")), Reply::integer(2));
    assert_eq!((applied(&cluster, &one), applied(&cluster, &other)), (before + 2, before + 1));
    assert_eq!(cluster.call(other, get("k")), value("ab"));
    assert_eq!((applied(&cluster, &one), applied(&cluster, &other)), (before + 2, before + 2));
    // The others learn it with the next heartbeat.
    cluster.run(100);
    assert_eq!(cluster.call(leader, append("k", "c")), Reply::integer(3));
    assert_eq!((applied(&cluster, &one), applied(&cluster, &other)), (before + 2, before + 2));
    cluster.run(5);
    assert_eq!((applied(&cluster, &one), applied(&cluster, &other)), (before + 3, before + 3));
}

/// One follower is enough to commit. The other gets the entries with the next tick, unless it has waiting
/// clients.
#[test]
fn a_follower_that_is_spared_serves_its_clients_at_once() {
    let mut cluster = founded_with(3, |config| config.raft.defers_entries = true);
    let leader = cluster.leader();
    let held = |cluster: &Cluster, node: &NodeId| cluster.status(*node).last;
    let followers = others_than(leader);
    let before = last(&cluster);
    assert_eq!(cluster.call(leader, append("k", "a")), Reply::integer(1));
    let spared: Vec<&NodeId> = followers.iter().filter(|node| held(&cluster, node) == before).collect();
    let [spared] = spared[..] else { panic!("{} are spared", spared.len()) };
    let quick = followers.iter().find(|node| *node != spared).unwrap();
    assert_eq!(held(&cluster, quick), before + 1);
    // Without a tick.
    assert_eq!(cluster.call(*spared, get("k")), value("a"));
    assert_eq!(cluster.call(*spared, append("k", "b")), Reply::integer(2));
    cluster.run(100);
    assert_eq!(cluster.call(leader, append("k", "c")), Reply::integer(3));
    cluster.run(1);
    assert_eq!((held(&cluster, spared), held(&cluster, quick)), (last(&cluster), last(&cluster)));
    // If the quick follower fails, the other one takes its place.
    let quick = *followers.iter().find(|node| held(&cluster, node) == last(&cluster)).unwrap();
    cluster.cut.insert(quick);
    cluster.request(leader, 5, 5, append("k", "d"));
    cluster.run(2);
    assert_eq!(cluster.take_answers(leader), [(5, Reply::integer(4))]);
}
