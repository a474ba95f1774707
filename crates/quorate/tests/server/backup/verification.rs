//! An operator knows that a restore and a restart will work, before they are needed.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use quorate_harness::{Cluster, Outcome, Server, assert_says, eventually, run, succeeds};

use super::archive::{Keeper, directory, files, history};
use crate::support::lines::answers;

fn flip_bit(path: &Path, offset: u64) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
}

#[test]
fn all_servers_repair_a_flipped_bit_in_their_snapshots_and_restart() {
    let mut cluster = Cluster::start_with(3, &["--scrub-interval", "200ms"]);
    cluster.server(0).client().set_keys(500, "value");
    succeeds(&["snapshot", "--servers", &cluster.addresses()]);
    let snapshots = |at: usize| {
        let paths = fs::read_dir(&cluster.plans[at].data).unwrap().map(|it| it.unwrap().path());
        Vec::from_iter(paths.filter(|it| it.to_str().unwrap().ends_with(".snap")))
    };
    (0..3).for_each(|at| flip_bit(&snapshots(at)[0], 2_000));
    for at in 0..3 {
        eventually("the warning", || cluster.server(at).log().contains("still has the data in memory"));
        let is_intact = |path: &Path| run(&["verify", path.to_str().unwrap()], b"").0 == 0;
        eventually("the repair", || snapshots(at).iter().all(|path| is_intact(path)));
    }
    cluster.kill_all();
    cluster.start_all();
    (0..3).for_each(|at| answers(&mut cluster.server(at).client(), &[("dbsize", ":500")]));
}

#[test]
fn status_shows_the_ages_of_the_backup_and_the_verification_and_stays_healthy() {
    let mut cluster = Cluster::start(1);
    let (_directory, place) = directory();
    let servers = cluster.addresses();
    let status = || succeeds(&["status", "--servers", &servers]);
    let as_job = |words: &[&str]| run(&[words, &["--servers", &servers, "--user", "job"]].concat(), b"");
    cluster.server(0).serving_at_newest_level();
    cluster.server(0).client().call_all(&["acl setuser job on nopass +backup +info"]);
    as_job(&["verify", &place, "--latest"]).failed_with("has no backup");
    as_job(&["backup", "--to", &place, "--max-age", "1s"]).succeeded();
    cluster.kill_and_restart(0);
    cluster.serving();
    eventually("a late backup", || {
        status().contains("LATE (--max-age is 1 second). Last verified data: none.")
    });
    assert!(status().starts_with("Healthy"));

    let other = Server::alone(&[]);
    run(&["verify", &place, "--latest", "--record", "--servers", &other.address()], b"")
        .failed_with("the servers are cluster");
    as_job(&["backup", "--to", &place, "--max-age", "0"]).succeeded();
    as_job(&["verify", &place, "--latest", "--record", "--max-age", "8d"]).succeeded();
    let json: serde_json::Value =
        serde_json::from_str(&succeeds(&["status", "--json", "--servers", &servers])).unwrap();
    assert_eq!(json["backups"]["backup"]["age_s_max"], 0);
    assert_eq!(json["backups"]["verification"]["age_s_max"], 8 * 86_400);

    cluster.server(0).client().call_all(&["acl setuser job -backup|note"]);
    let (code, path, said) = as_job(&["backup", "--to", &place]);
    assert!(code == 0 && said.contains("has not recorded"), "{said}");
    flip_bit(Path::new(path.trim_end()), 100);
    as_job(&["verify", &place, "--latest", "--record"]).failed_with(path.trim_end());
}

#[test]
fn a_wrong_key_or_a_missing_part_fails_the_verification() {
    let server = Server::alone(&[]);
    let (directory, archive) = directory();
    let keeper = Keeper::start_with(directory.path(), &server.address(), &["--encrypt", "base64"]);
    eventually("a snapshot", || !files(&archive, "snap").is_empty());
    let mut parts = ["a", "b"]
        .map(|key| {
            server.client().call(&["SET", key, "1"]);
            history(&archive, &["--key", key, "--decrypt", "base64 -d"]);
            files(&archive, "log").pop().unwrap()
        })
        .into_iter();
    drop(keeper);
    let verify = |key: &str| {
        run(
            &["verify", &archive, "--latest", "--decrypt", key, "--record", "--servers", &server.address()],
            b"",
        )
    };
    verify("cat").failed_with(files(&archive, "snap")[0].to_str().unwrap());
    assert_eq!(server.number("quorate_verification_time_ms"), 0);
    verify("base64 -d").succeeded();
    assert_ne!(server.number("quorate_verification_time_ms"), 0);
    let missing = parts.next().unwrap();
    fs::remove_file(&missing).unwrap();
    let (code, _, said) = verify("base64 -d");
    assert_eq!(code, 1);
    assert_says(&said, &[missing.to_str().unwrap().rsplit('-').next().unwrap()]);
}
