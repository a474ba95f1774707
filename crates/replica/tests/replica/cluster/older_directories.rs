//! A server on an old copy of its data directory has forgotten votes and acknowledgements. The others reject
//! it.

use quorate_raft::{Body, Message, Term};
use quorate_replica::wire::IdentityMessage;

use super::*;

/// Restarts a server on this copy of its directory.
fn put_back(cluster: &mut Cluster, node: NodeId, (identity, log, heard): (Identity, Restored, KnownBoots)) {
    cluster.servers.remove(&node);
    cluster.network.clear();
    cluster.known_boots.insert(node, heard);
    cluster.start(3, identity, log);
}

/// Restarts a server on its own directory.
fn restart(cluster: &mut Cluster, node: NodeId) {
    let own = copy(cluster, node);
    put_back(cluster, node, own);
}

/// A copy of the current directory of a server.
fn copy(cluster: &Cluster, node: NodeId) -> (Identity, Restored, KnownBoots) {
    let server = &cluster.servers[&node];
    (server.identity.clone(), server.log.clone(), cluster.known_boots[&node].clone())
}

fn refusal(cluster: &Cluster, node: NodeId) -> Option<String> {
    let Standing::Refused { why } = cluster.servers[&node].replica.standing() else { return None };
    Some(why.to_string())
}

#[test]
fn a_server_on_an_old_copy_of_its_directory_is_refused() {
    let mut cluster = founded(3);
    assert_eq!(cluster.call(id(3), put("k", "v")), Reply::OK);
    cluster.run(10);
    let older = copy(&cluster, id(3));
    // A normal restart, then one on the copy: both have the same boot number.
    restart(&mut cluster, id(3));
    cluster.run(100);
    assert_eq!(cluster.call(id(3), append("k", "w")), Reply::integer(2));
    cluster.run(10);
    put_back(&mut cluster, id(3), older);
    cluster.request(id(3), 9, 1, append("k", "never"));
    cluster.request(id(3), 9, 2, get("k"));
    cluster.run(100);
    let why = refusal(&cluster, id(3)).expect("it is refused");
    assert!(why.contains("an older copy") && why.contains("knows boot 2 of it, and this is boot 2"), "{why}");
    assert_eq!(
        cluster.servers[&id(3)].notices.iter().filter(|notice| **notice == Notice::Warn(why.clone())).count(),
        1
    );
    // Earlier and later requests get the reason as an answer.
    let answers = cluster.take_sorted_answers(id(3));
    let told = Reply::Error(ReplyError::NotServing(why));
    assert_eq!(answers, [(1, told.clone()), (2, told.clone())]);
    assert_eq!(cluster.call(id(3), get("k")), told);
    assert_eq!(cluster.call(id(1), get("k")), value("vw"), "its requests had no effect");
}

/// The copy may ask for votes in a term in which its original has voted for another server. Then there would
/// be two leaders.
#[test]
fn messages_from_an_old_copy_are_ignored() {
    let mut cluster = founded(3);
    cluster.run(10);
    let leader = cluster.leader();
    let [node, other] = others_than(leader);
    let older = copy(&cluster, node);
    restart(&mut cluster, node);
    cluster.run(100);
    cluster.servers.remove(&node);
    let term = |cluster: &Cluster, node: NodeId| raft(cluster, node).term();
    let before = term(&cluster, other);
    let (identity, boot) = (older.0.booted(77), older.0.booted(77).boot());
    let (from, incarnation) = (node, identity.incarnation);
    let body = Body::Vote { last: raft(&cluster, leader).last(), is_transfer: true };
    let message = PeerMessage::Raft(Message { term: Term(before.0 + 5), body });
    for to in [leader, other] {
        let (cluster_id, message) = (identity.cluster(), message.clone());
        let envelope = PeerEnvelope { cluster: cluster_id, from, to, incarnation, boot, message };
        cluster.network.clear();
        cluster.step(to, Event::Peer(envelope));
        let said: Vec<_> = cluster.network.iter().filter(|envelope| envelope.to == from).collect();
        let refused = |envelope: &&&PeerEnvelope| matches!(envelope.message, PeerMessage::Identity(IdentityMessage::Outdated { boot: of, .. }) if of == boot);
        assert_eq!(said.iter().filter(refused).count(), said.len(), "{said:?}");
        assert_eq!((term(&cluster, to), said.len()), (before, 1));
    }
}

/// A server that forgets a boot after a restart would accept an older one.
#[test]
fn a_new_boot_is_stored_before_its_first_message_counts() {
    let mut cluster = founded(3);
    cluster.run(10);
    let (node, leader) = cluster.follower_and_leader();
    let identity = cluster.servers[&node].identity.clone();
    let boot = identity.booted(77).boot();
    let introduced = PeerEnvelope {
        cluster: identity.cluster(),
        from: node,
        to: leader,
        incarnation: identity.incarnation,
        boot,
        message: PeerMessage::Identity(IdentityMessage::Introduction { earlier: identity.nonces.clone() }),
    };
    let term = raft(&cluster, leader).term();
    let said = |term: u64| {
        let message =
            PeerMessage::Raft(Message { term: Term(term), body: Body::VoteReply { granted: false } });
        let (cluster, incarnation) = (identity.cluster(), identity.incarnation);
        Event::Peer(PeerEnvelope { cluster, from: node, to: leader, incarnation, boot, message })
    };
    let replica = &mut cluster.servers.get_mut(&leader).unwrap().replica;
    let asked = replica.step(at(cluster.now_ms), &mut vec![said(term.0 + 3)]);
    assert!(
        asked
            .send
            .iter()
            .any(|envelope| envelope.message == PeerMessage::Identity(IdentityMessage::Introduce))
    );
    assert_eq!(asked.store_boots, None, "it must introduce itself first");
    let actions = replica.step(at(cluster.now_ms), &mut vec![Event::Peer(introduced), said(term.0 + 3)]);
    let stored = actions.store_boots.expect("a boot to store");
    assert_eq!(stored.get(node, identity.incarnation), Some(boot));
    assert_eq!(replica.raft().unwrap().term(), term, "not yet");
    let actions = replica.step(at(cluster.now_ms), &mut vec![said(term.0 + 2), Event::BootsStored]);
    assert_eq!(actions.store_boots, None);
    assert_eq!(replica.raft().unwrap().term().0, term.0 + 3, "now");
}

/// A process on a copy of a server's directory that was started elsewhere with the same settings. Its
/// messages reach the other servers, but what they send to that server reaches the original.
struct ElsewhereCopy {
    replica: Replica,
    writes: VecDeque<DiskWrite>,
}

impl ElsewhereCopy {
    fn start(
        cluster: &Cluster,
        (identity, log, heard): (Identity, Restored, KnownBoots),
        nonce: u64,
    ) -> Self {
        let config = Config::new(identity.node, (1..=3).map(id).collect(), nonce, nonce);
        let (replica, _) = Replica::new(config, identity.booted(nonce), heard, log, None, at(cluster.now_ms));
        Self { replica, writes: VecDeque::new() }
    }
}

/// Lets time pass for a cluster and for copies of its directories.
fn run_with(cluster: &mut Cluster, copies: &mut [ElsewhereCopy], ticks: u64) {
    for _ in 0..ticks {
        for copy in &mut *copies {
            let mut events = vec![Event::Tick];
            for write in copy.writes.drain(..) {
                cluster.network.extend(write.send_after);
                events.push(Event::Persisted(write.write));
            }
            let actions = copy.replica.step(at(cluster.now_ms), &mut events);
            cluster.network.extend(actions.send);
            copy.writes.extend(actions.persist);
        }
        cluster.run(1);
    }
}

fn check_all_serve(cluster: &mut Cluster, key: &str) {
    for node in [1, 2, 3] {
        assert_eq!(refusal(cluster, id(node)), None);
        assert_eq!(cluster.call(id(node), append(key, "x")), Reply::integer(node as i64));
    }
}

#[test]
fn copies_of_all_directories_that_run_elsewhere_do_not_lock_out_the_originals() {
    let mut cluster = founded(3);
    let directories: Vec<_> = [1, 2, 3].map(|node| copy(&cluster, id(node))).into();
    let start = |cluster: &Cluster, nonce| -> Vec<_> {
        let copies = directories.iter().zip(nonce..);
        copies.map(|(directory, nonce)| ElsewhereCopy::start(cluster, directory.clone(), nonce)).collect()
    };
    let mut copies = start(&cluster, 900);
    run_with(&mut cluster, &mut copies, 700);
    check_all_serve(&mut cluster, "a");
    let warned = |server: &Server| {
        server
            .notices
            .iter()
            .any(|it| matches!(it, Notice::Warn(text) if text.contains("a copy of its data folder")))
    };
    assert!(cluster.servers.values().all(warned));
    // Both the copies and the originals restart, in either order.
    copies = start(&cluster, 910);
    run_with(&mut cluster, &mut copies, 50);
    for node in [1, 2, 3].map(id) {
        restart(&mut cluster, node);
        run_with(&mut cluster, &mut copies, 150);
    }
    copies = start(&cluster, 920);
    run_with(&mut cluster, &mut copies, 150);
    check_all_serve(&mut cluster, "b");
    cluster.run(100);
    check_all_serve(&mut cluster, "c");
}

#[test]
fn an_old_copy_is_detected_however_often_it_is_restarted() {
    let mut cluster = founded(3);
    cluster.run(10);
    let older = copy(&cluster, id(3));
    restart(&mut cluster, id(3));
    cluster.run(200);
    let (mut identity, log, heard) = older;
    for nonce in 900..905 {
        // These processes crash before they send anything.
        identity = identity.booted(nonce);
    }
    put_back(&mut cluster, id(3), (identity, log, heard));
    cluster.run(200);
    assert!(refusal(&cluster, id(3)).is_some_and(|why| why.contains("an older copy")));
}

#[test]
fn a_rejection_of_an_earlier_process_does_not_concern_this_one() {
    let mut cluster = founded(3);
    cluster.run(10);
    restart(&mut cluster, id(2));
    cluster.run(50);
    let now = cluster.boot_of(id(2));
    for refused in [Boot { number: now.number - 1, ..now }, Boot { nonce: now.nonce + 1, ..now }] {
        let message = PeerMessage::Identity(IdentityMessage::Outdated { boot: refused, known: now });
        cluster.deliver(id(1), id(2), message);
        assert_eq!(refusal(&cluster, id(2)), None);
    }
    assert_eq!(cluster.call(id(2), put("k", "v")), Reply::OK);
}
