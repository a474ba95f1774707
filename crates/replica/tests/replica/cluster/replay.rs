//! A server that has started applies its log before it serves, and names its progress.

use super::snapshots::restart;
use super::*;

fn percent(cluster: &Cluster, node: NodeId) -> Option<u64> {
    cluster.status(node).replay_percent
}

/// The reply that a client eventually gets.
fn answer(cluster: &mut Cluster, node: NodeId) -> String {
    cluster.take_answers(node);
    cluster.request(node, 1, 7, get("k"));
    for _ in 0..1_000 {
        if let Some((_, reply)) = cluster.take_answers(node).pop() {
            return format!("{reply:?}");
        }
        cluster.run(1);
    }
    panic!("no answer")
}

/// Three servers with this many writes in their logs, a busy follower, and the leader.
fn with_long_log(writes: u64, configure: fn(&mut Config)) -> (Cluster, NodeId, NodeId) {
    let mut cluster = founded_with(3, configure);
    for _ in 0..writes {
        assert_eq!(cluster.call(id(1), put("k", "v")), Reply::OK);
    }
    let (follower, leader) = cluster.follower_and_leader();
    cluster.busy.insert(follower);
    (cluster, follower, leader)
}

/// A server that does not know yet what is committed cannot know how long its replay will take.
#[test]
fn a_request_that_comes_before_the_replay_is_refused_when_the_replay_begins() {
    let (mut cluster, follower, _) = with_long_log(500, |config| config.apply_bytes_max = 1);
    restart(&mut cluster, 3, follower);
    cluster.request(follower, 1, 1, get("k"));
    cluster.request(follower, 2, 1, put("k", "w"));
    let mut refused = Vec::new();
    while refused.len() < 2 {
        assert_eq!(refused.len(), 0, "both are refused at once");
        refused = cluster.take_answers(follower);
        cluster.run(1);
    }
    assert!(percent(&cluster, follower) < Some(50), "they waited for the replay");
    for (_, reply) in refused {
        assert!(matches!(reply, Reply::Error(ReplyError::Loading(_))), "{reply:?}");
    }
}

/// On a busy machine, several entries arrive in one step, and some are not applied yet when the step has its
/// tick.
#[test]
fn a_new_cluster_has_no_log_to_apply() {
    let mut cluster = Cluster::new(3);
    cluster.late = (1..=3).map(|number| (id(number), Vec::new())).collect();
    for _ in 0..300 {
        cluster.run(1);
        assert_eq!([1, 2, 3].map(|number| percent(&cluster, id(number))), [None; 3]);
    }
    assert_eq!(cluster.digests().len(), 1);
    assert!(cluster.servers[&id(1)].replica.is_current());
}

#[test]
fn a_server_names_its_progress_until_the_log_is_applied_and_then_what_it_lacks() {
    let (mut cluster, follower, leader) = with_long_log(500, |config| config.apply_bytes_max = 1);
    // So the leader does not get to know that it has started.
    cluster.mute.insert(follower);
    restart(&mut cluster, 3, follower);
    cluster.run(20);
    let early = percent(&cluster, follower).expect("it names no progress");
    assert!(early < 99, "{early}");
    let asked_ms = cluster.now_ms;
    let refusal = answer(&mut cluster, follower);
    assert!(refusal.contains("Loading"), "{refusal}");
    assert!(cluster.now_ms - asked_ms < 50, "it waits although the replay takes long");

    cluster.cut.extend([1, 2, 3].map(id));
    cluster.run(30);
    assert!(percent(&cluster, follower) > Some(early), "it stops without a leader");
    cluster.run(1_000);
    assert_eq!(percent(&cluster, follower), None);
    let refusal = answer(&mut cluster, follower);
    assert_eq!(refusal, format!("{:?}", Reply::Error(ReplyError::ClusterDown)));

    cluster.cut.clear();
    cluster.mute.clear();
    cluster.run(300);
    assert_eq!((percent(&cluster, follower), percent(&cluster, leader)), (None, None));
    assert_eq!(answer(&mut cluster, follower), format!("{:?}", value("v")));
}

/// The log has grown during the replay. The server's clients would wait until it has applied those entries
/// too.
#[test]
fn a_server_is_ready_when_it_has_applied_what_came_during_its_replay() {
    let (mut cluster, follower, leader) = with_long_log(3_000, |config| config.apply_bytes_max = 400);
    restart(&mut cluster, 3, follower);
    let lacks = |cluster: &Cluster| {
        let applied =
            |id: NodeId| cluster.servers[&id].replica.machine().map_or(0, |machine| machine.applied().0);
        applied(leader) - applied(follower)
    };
    let mut lacked_when_current = None;
    for _ in 0..3_000 {
        assert_eq!(cluster.call(leader, put("k", "w")), Reply::OK);
        cluster.run(1);
        if cluster.servers[&follower].replica.is_current() {
            lacked_when_current.get_or_insert_with(|| lacks(&cluster));
        }
        if cluster.servers[&follower].replica.has_caught_up() {
            assert!(lacked_when_current > Some(100), "{lacked_when_current:?}");
            assert!(lacks(&cluster) < 50, "it lacks {} entries", lacks(&cluster));
            return;
        }
    }
    panic!("it lacks {} entries", lacks(&cluster));
}
