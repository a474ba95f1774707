//! Backups that run again and again: into a directory or a bucket, where only the newest ones stay.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_harness::{Dialogue, Outcome, Plan, Server, ok, quorate, run, succeeds};
use tempfile::TempDir;

use crate::support::programs::python;

/// Python packages of a store with the interface of S3. Later versions of moto do not accept `?uploads=1`, as
/// S3 does.
const STORE: [&str; 3] = ["moto[s3]==5.0.28", "flask==3.1.3", "flask-cors==6.0.5"];

/// A server with this many megabytes of data, and its address.
fn server_with(megabytes: usize) -> (Server, String) {
    let server = Server::alone(&[]);
    let mut client = server.client();
    for number in 0..megabytes {
        let value = number.to_string().repeat(1_000_000 / number.to_string().len());
        assert_eq!(client.call(&["SET", &format!("k{number}"), &value]), ok());
    }
    let address = server.address();
    (server, address)
}

fn names(directory: &Path) -> Vec<String> {
    let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name());
    let mut names: Vec<String> = files.map(|name| name.into_string().unwrap()).collect();
    names.sort_unstable();
    names
}

#[test]
fn the_newest_backups_in_a_directory_stay() {
    let (server, address) = server_with(1);
    let directory = TempDir::new().unwrap();
    let to = directory.path().join("backups");
    let place = to.to_str().unwrap();
    let arguments = ["backup", "--servers", &address, "--to", place, "--keep", "2", "--timeout", "1s"];
    run(&arguments, b"").failed_with("create it first");
    std::fs::create_dir(&to).unwrap();
    let foreign = ["a-letter.snap", "quorate-20200101T000000Z-before-the-move.snap"];
    let old = ["quorate-20200101T000000Z.snap", "quorate-20200102T000000Z.snap"];
    let interrupted = "quorate-20200103T000000Z.snap.part";
    for name in foreign.iter().chain(&old).chain([&interrupted]) {
        std::fs::write(to.join(name), b"").unwrap();
    }
    let mut written = Vec::new();
    for _ in 0..3 {
        let out = run(&arguments, b"").succeeded();
        let path = out.trim_end().to_owned();
        succeeds(&["verify", &path]);
        written.push(path.rsplit_once('/').unwrap().1.to_owned());
    }
    let expected = [&foreign[..], &[&written[1], &written[2]]].concat();
    let mut expected: Vec<String> = expected.into_iter().map(str::to_owned).collect();
    expected.sort_unstable();
    assert_eq!(names(&to), expected);
    server.kill();
    let (status, out, err) = run(&arguments, b"");
    assert_eq!((status, out.as_str()), (1, ""), "{err}");
    assert_eq!(names(&to), expected, "a failed backup changes nothing");
    for wrong in [&["--keep", "2"][..], &["--out", "x", "--to", "y"], &["--to", "y", "--keep", "0"]] {
        assert_eq!(run(&[&["backup"], wrong].concat(), b"").0, 2, "{wrong:?}");
    }
}

#[test]
fn backups_at_the_same_time_do_not_disturb_each_other() {
    const COUNT: usize = 4;
    let (_server, address) = server_with(5);
    let directory = TempDir::new().unwrap();
    let begin = || {
        let mut command = quorate();
        command.args(["backup", "--servers", &address, "--keep", "4", "--to"]).arg(directory.path());
        command.stdout(Stdio::piped()).spawn().unwrap()
    };
    let running: Vec<Child> = (0..COUNT).map(|_| begin()).collect();
    let mut paths: Vec<String> = Vec::new();
    for backup in running {
        let output = backup.wait_with_output().unwrap();
        assert!(output.status.success());
        paths.push(String::from_utf8(output.stdout).unwrap().trim_end().to_owned());
    }
    for path in &paths {
        succeeds(&["verify", path]);
    }
    paths.sort_unstable();
    paths.dedup();
    assert_eq!(paths.len(), COUNT);
}

pub(crate) struct Store {
    program: Dialogue,
    endpoint: String,
}

impl Store {
    pub(crate) fn start() -> Self {
        let mut program = Dialogue::start(&mut python(&STORE, "s3_store.py"));
        Self { endpoint: format!("http://127.0.0.1:{}", program.line()), program }
    }

    /// Sends a request to the store. Returns the names of all files.
    pub(crate) fn order(&mut self, order: &str) -> Vec<String> {
        self.program.say(order);
        self.program.line().split_terminator(' ').map(str::to_owned).collect()
    }

    /// The binary, with access to the store.
    pub(crate) fn command(&self) -> Command {
        let mut command = quorate();
        command.env("AWS_ENDPOINT_URL", &self.endpoint);
        command.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "secret");
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> (i32, String, String) {
        let output = self.command().args(arguments).output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }
}

/// The store does what the documentation of S3 allows: it is busy, fails late, breaks connections and wants
/// checksums.
#[test]
fn a_backup_survives_a_store_in_trouble() {
    let mut store = Store::start();
    let (_server, address) = server_with(20);
    store.order("troubles");
    let out = store.run(&["backup", "--servers", &address, "--to", "s3://backups"]).succeeded();
    assert_eq!(store.order("list").len(), 1);
    store.order("troubles");
    store.run(&["verify", out.trim_end()]).succeeded_with("20 keys");
}

#[test]
fn google_cloud_storage_keeps_the_newest_backups() {
    let mut store = Store::start();
    let (_server, address) = server_with(1);
    store.order("google");
    for expected in [1, 2, 2] {
        let arguments = ["backup", "--servers", &address, "--keep", "2", "--to", "s3://backups/orders"];
        let out = store.run(&arguments).succeeded();
        assert_eq!(store.order("list").len(), expected);
        assert_eq!(store.run(&["verify", out.trim_end()]).0, 0);
    }
}

#[test]
fn the_newest_backups_in_a_bucket_stay_and_can_be_restored() {
    let mut store = Store::start();
    // More than two parts of 8 MiB.
    let (server, address) = server_with(20);
    let directory = TempDir::new().unwrap();
    let arguments = |place| ["backup", "--servers", &address, "--keep", "2", "--to", place];
    let mut written = Vec::new();
    for _ in 0..3 {
        let out = store.run(&arguments("s3://backups/orders/")).succeeded();
        written.push(out.trim_end().strip_prefix("s3://backups/").unwrap().to_owned());
    }
    assert_eq!(store.order("list"), written[1..]);

    let place = format!("s3://backups/{}", written[2]);
    let (status, out, err) = store.run(&["verify", &place]);
    assert!(status == 0 && out.contains("20 keys"), "{out}{err}");
    let copy = Plan::alone(&directory.path().join("copy"));
    let (status, _, err) =
        store.run(&["restore", "--from", &place, "--id", "1", "--data", copy.data.to_str().unwrap()]);
    assert_eq!(status, 0, "{err}");
    let restored = copy.start_serving();
    assert_eq!(restored.info("quorate_data_digest"), server.info("quorate_data_digest"));

    for (place, sentence) in [
        ("s3://missing/orders", "; create the bucket, or check AWS_REGION"),
        ("s3://backups//orders", "write s3://BUCKET or s3://BUCKET/FOLDER"),
    ] {
        let (status, out, err) = store.run(&arguments(place));
        assert!(status == 1 && out.is_empty() && err.contains(sentence), "{err}");
    }
    run(&arguments("s3://backups"), b"").failed_with("set AWS_ACCESS_KEY_ID");

    store.order("damage");
    let (status, out, err) = store.run(&arguments("s3://backups/orders"));
    assert!(status == 1 && out.is_empty() && err.contains("damaged at offset"), "{err}");
    assert_eq!(store.order("list"), written[1..], "a failed backup changes nothing");
}
