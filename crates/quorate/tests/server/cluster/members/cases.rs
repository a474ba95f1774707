//! Shared by the tests of members: commands, the leader's report, and servers that wait to join.

use std::collections::BTreeMap;

use quorate_harness::{Client, Cluster, Outcome, Plan, eventually, run, text, wait_for};
use quorate_resp::Frame;

/// The fields of a map, sent as a list.
pub(super) fn fields(frame: &Frame) -> BTreeMap<String, Frame> {
    let Frame::Array(items) = frame else { panic!("no map: {frame:?}") };
    items.chunks_exact(2).map(|pair| (text(&pair[0]), pair[1].clone())).collect()
}

/// Runs `quorate members`. Returns the exit code, standard output and standard error.
pub(crate) fn members(cluster: &Cluster, words: &[&str]) -> (i32, String, String) {
    run(&[&["members"], words, &["--servers", &cluster.addresses(), "--timeout", "20s"]].concat(), b"")
}

/// One column of `members list`, by id.
pub(super) fn column(cluster: &Cluster, column: usize) -> BTreeMap<u64, String> {
    let out = members(cluster, &["list"]).succeeded();
    let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    out.lines().map(words).map(|words| (words[0].parse().unwrap(), words[column].clone())).collect()
}

pub(super) const VOTE: usize = 2;
pub(super) const ADDRESS: usize = 7;

#[track_caller]
pub(crate) fn done(cluster: &Cluster, words: &[&str]) -> String {
    let (status, out, notes) = members(cluster, words);
    assert_eq!((status, out.lines().last()), (0, Some("done")), "{words:?}: {out}{notes}");
    out
}

/// The leader's answer to `MEMBERS LIST`; `None` if there is no leader.
pub(super) fn report(cluster: &Cluster) -> Option<BTreeMap<String, Frame>> {
    let ports = cluster.servers.iter().flatten().map(|server| server.port);
    ports.into_iter().find_map(|port| {
        let reply = Client::try_connect(port)?.try_call(&["MEMBERS", "LIST"])?;
        matches!(reply, Frame::Array(_)).then(|| fields(&reply))
    })
}

/// The maps in this list of a report.
pub(super) fn rows(report: &BTreeMap<String, Frame>, list: &str) -> Vec<BTreeMap<String, Frame>> {
    let Frame::Array(rows) = &report[list] else { panic!("no list of {list}") };
    rows.iter().map(fields).collect()
}

pub(super) fn is_member(cluster: &Cluster, id: u64) -> bool {
    column(cluster, VOTE).contains_key(&id)
}

/// Waits until this server has this many keys.
#[track_caller]
pub(super) fn holds_all(cluster: &Cluster, at: usize, keys: usize) {
    eventually("all keys", || cluster.server(at).client().call(&["DBSIZE"]) == Frame::Integer(keys as i64));
}

/// Starts a new server with `--join`, and waits until the leader knows it. Returns its index.
#[track_caller]
pub(crate) fn join(cluster: &mut Cluster, id: u64) -> usize {
    let others: Vec<String> = cluster.plans.iter().map(Plan::peer_address).collect();
    let data = cluster.plans[0].data.with_file_name(format!("joined-{id}"));
    cluster.servers.push(None);
    cluster.plans.push(Plan::joining(id, &data, &others.join(",")));
    restart(cluster, cluster.plans.len() - 1);
    waits(cluster, id);
    cluster.plans.len() - 1
}

/// Waits until the leader knows that this server wants to join.
#[track_caller]
pub(super) fn waits(cluster: &Cluster, id: u64) {
    wait_for("a server that waits", || {
        let waiting = rows(&report(cluster)?, "waiting");
        waiting.iter().any(|row| row["id"] == Frame::Integer(id.cast_signed())).then_some(())
    });
}

/// Kills a server, and starts it with an empty directory.
#[track_caller]
pub(crate) fn wipe(cluster: &mut Cluster, at: usize) {
    cluster.take(at).kill();
    std::fs::remove_dir_all(&cluster.plans[at].data).unwrap();
    cluster.restart(at);
}

/// Starts a server that is down. It may still wait to join.
#[track_caller]
pub(super) fn restart(cluster: &mut Cluster, at: usize) {
    assert!(cluster.servers[at].is_none(), "it is up");
    let mut server = cluster.plans[at].spawn();
    let line = server.ready_line();
    let ready = format!("ready id={} listen=127.0.0.1:{}", cluster.plans[at].id, cluster.plans[at].port);
    assert!(line.starts_with(&ready), "{line}the log says:\n{}", server.log());
    cluster.servers[at] = Some(server);
}
