//! `quorate backup --continuous` while its store, its disk or its archive is in trouble, and archives in a
//! bad state.

use std::fs;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use quorate_harness::{
    Client, Cluster, Outcome, eventually, in_namespaces, ok, quorate, run, run_merged, wait_for,
};
use tempfile::TempDir;

use crate::backup::archive::{Keeper, directory, files, history, position};
use crate::backup::series::Store;
use crate::limits::capacity::Mounted;

const PLACE: &str = "s3://backups/archive";

/// Waits until the archive in the store has a write of this key. Returns its line of the history.
#[track_caller]
fn seen(store: &Store, key: &str) -> String {
    wait_for(key, || Some(store.run(&["history", PLACE, "--key", key]).1).filter(|out| !out.is_empty()))
}

/// Waits until the archiver has printed this text.
#[track_caller]
fn has_said(directory: &TempDir, text: &str) {
    let said = || fs::read_to_string(directory.path().join("said")).unwrap();
    eventually(text, || said().contains(text));
}

fn set(client: &mut Client, key: &str) {
    assert_eq!(client.call(&["SET", key, "1"]), ok());
}

/// Waits until two parts of the log cannot be stored.
fn two_parts_wait(directory: &TempDir) {
    let waiting = || {
        let directories = fs::read_dir(directory.path().join("spool")).unwrap();
        directories.map(|entry| files(entry.unwrap().path().to_str().unwrap(), "log").len()).sum::<usize>()
    };
    eventually("two parts", || waiting() >= 2);
}

/// Restores a point in time. Returns the exit code, and all output.
fn restore(archive: &str, directory: &Path, point: &[&str]) -> (i32, String) {
    let out = directory.join("out").display().to_string();
    let (status, said, err) = run(&[&["restore", "--from", archive, "--out", &out], point].concat(), b"");
    (status, said + &err)
}

#[test]
fn an_archive_in_a_bucket_survives_a_store_in_trouble() {
    let mut store = Store::start();
    let directory = TempDir::new().unwrap();
    let cluster = Cluster::start(1);
    let servers = cluster.addresses();
    let mut client = cluster.server(0).client();
    let start = |store: &Store, flags: &[&str]| {
        let flags = [&["--servers", &servers, "--to", PLACE], flags].concat();
        Keeper::start_as(&mut store.command(), directory.path(), &flags)
    };
    store.order("troubles");
    let keeper = start(&store, &[]);
    set(&mut client, "first");
    let first = position(&seen(&store, "first"));

    drop(keeper);
    store.order("away");
    let keeper = start(&store, &[]);
    set(&mut client, "second");
    has_said(&directory, "s3://backups/archive cannot be written: ");
    has_said(&directory, "the snapshot is not in s3://backups/archive yet: ");
    store.order("back");
    set(&mut client, "mistake");
    let mistake = position(&seen(&store, "mistake"));
    let snapshots = |names: Vec<String>| names.iter().filter(|name| name.ends_with(".snap")).count();
    eventually("the second snapshot", || snapshots(store.order("list")) == 2);
    let (status, out, err) = store.run(&["verify", PLACE]);
    assert!(status == 0 && out.contains("can be restored") && !out.contains("missing"), "{out}{err}");
    let out = directory.path().join("out").display().to_string();
    let restore = |store: &Store, position: &str| {
        let (status, said, err) =
            store.run(&["restore", "--from", PLACE, "--before", position, "--out", &out]);
        (status, said + &err)
    };
    restore(&store, &mistake).succeeded_with(": 2 keys");

    // The second snapshot is enough for everything since then.
    drop(keeper);
    let _keeper = start(&store, &["--keep", "1s"]);
    eventually("old files to be deleted", || snapshots(store.order("list")) == 1);
    restore(&store, &mistake).succeeded_with(": 2 keys");
    restore(&store, &first).failed_with("choose a later point in time");
}

#[test]
fn nothing_is_lost_while_the_disk_of_the_archiver_is_full_needs_namespaces() {
    in_namespaces(|| {
        let (directory, archive) = directory();
        let disk = Mounted::new(&directory.path().join("spool"), 1 << 20);
        let cluster = Cluster::start(1);
        let mut client = cluster.server(0).client();
        let keeper = Keeper::start(directory.path(), &cluster.addresses());
        set(&mut client, "before");
        history(&archive, &["--key", "before"]);

        // The archive itself has room.
        disk.fill_but(0);
        set(&mut client, "meanwhile");
        history(&archive, &["--key", "meanwhile"]);
        drop(keeper);
        let _keeper = Keeper::start(directory.path(), &cluster.addresses());
        set(&mut client, "after a restart");
        history(&archive, &["--key", "after a restart"]);

        // The spool has no room, and the archive cannot be reached.
        let away = directory.path().join("away");
        fs::rename(&archive, &away).unwrap();
        set(&mut client, "last");
        has_said(
            &directory,
            "No space left on device (os error 28); the log is not read until there is room",
        );
        disk.make_room();
        fs::rename(&away, &archive).unwrap();
        history(&archive, &["--key", "last"]);
        let (status, out, err) = run(&["verify", &archive], b"");
        assert!(status == 0 && !out.contains("missing"), "{out}{err}");
        assert!(!fs::read_to_string(directory.path().join("said")).unwrap().contains("gap"));
    });
}

#[test]
fn nothing_is_lost_while_the_disk_of_the_archive_is_full_needs_namespaces() {
    in_namespaces(|| {
        let (directory, archive) = directory();
        let disk = Mounted::new(Path::new(&archive), 1 << 20);
        let cluster = Cluster::start(1);
        let mut client = cluster.server(0).client();
        let keeper = Keeper::start(directory.path(), &cluster.addresses());
        set(&mut client, "before");
        history(&archive, &["--key", "before"]);
        disk.fill_but(0);
        set(&mut client, "meanwhile");
        has_said(&directory, "cannot be written: ");
        has_said(&directory, "No space left on device (os error 28); files are kept in ");
        let (status, out, err) = run(&["verify", &archive], b"");
        assert!(status == 0 && files(&archive, "part").is_empty(), "{out}{err}");
        disk.make_room();
        let meanwhile = history(&archive, &["--key", "meanwhile"]);

        // With a second snapshot, the first one is not needed any more, and its room is enough to go on.
        drop(keeper);
        let first = files(&archive, "snap").remove(0);
        let kept = directory.path().join("first");
        fs::copy(&first, &kept).unwrap();
        fs::remove_file(&first).unwrap();
        let keeper = Keeper::start(directory.path(), &cluster.addresses());
        wait_for("the second snapshot", || files(&archive, "snap").pop());
        drop(keeper);
        fs::copy(&kept, &first).unwrap();
        disk.fill_but(0);
        let _keeper = Keeper::start_with(directory.path(), &cluster.addresses(), &["--keep", "1s"]);
        set(&mut client, "last");
        history(&archive, &["--key", "last"]);
        assert!(!first.exists());
        restore(&archive, directory.path(), &["--before", &position(&meanwhile)])
            .failed_with("choose a later point in time");
    });
}

/// An empty directory then stands in the place of the archive.
#[test]
fn nothing_is_lost_while_the_disk_of_the_archive_is_not_mounted() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(1);
    let mut client = cluster.server(0).client();
    let keeper = Keeper::start(directory.path(), &cluster.addresses());
    set(&mut client, "before");
    history(&archive, &["--key", "before"]);

    let away = directory.path().join("away");
    fs::rename(&archive, &away).unwrap();
    fs::create_dir(&archive).unwrap();
    set(&mut client, "meanwhile");
    has_said(&directory, "cannot be written: ");
    drop(keeper);
    let _keeper = Keeper::start(directory.path(), &cluster.addresses());
    set(&mut client, "after a restart");
    two_parts_wait(&directory);
    // This fails if there is a file.
    fs::remove_dir(&archive).unwrap();
    fs::rename(&away, &archive).unwrap();
    history(&archive, &["--key", "after a restart"]);
    let (status, out, err) = run(&["verify", &archive], b"");
    assert!(status == 0 && !out.contains("missing"), "{out}{err}");
}

/// The archiver's output is a pipe that is full, or that was closed.
#[test]
fn an_archiver_goes_on_if_nothing_reads_its_messages() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(1);
    let mut client = cluster.server(0).client();
    let (reader, writer) = std::io::pipe().unwrap();
    rustix::fs::fcntl_setfl(&writer, rustix::fs::OFlags::NONBLOCK).unwrap();
    while rustix::io::write(&writer, &[b'.'; 4_096]).is_ok() {}
    rustix::fs::fcntl_setfl(&writer, rustix::fs::OFlags::empty()).unwrap();
    let spool = directory.path().join("spool");
    let mut command = quorate();
    command.args(["backup", "--continuous", "--to", &archive, "--servers", &cluster.addresses(), "--spool"]);
    let _keeper = Keeper::spawn(command.arg(spool).stderr(writer));
    set(&mut client, "before");
    history(&archive, &["--key", "before"]);
    // Gives the archiver something to report.
    let away = directory.path().join("away");
    fs::rename(&archive, &away).unwrap();
    set(&mut client, "meanwhile");
    two_parts_wait(&directory);
    fs::rename(&away, &archive).unwrap();
    history(&archive, &["--key", "meanwhile"]);
    drop(reader);
    set(&mut client, "last");
    history(&archive, &["--key", "last"]);
}

/// A program that renews the credentials writes them to the file that the tools of AWS read.
#[test]
fn credentials_are_read_again_when_they_have_expired() {
    let mut store = Store::start();
    let directory = TempDir::new().unwrap();
    let credentials = directory.path().join("credentials");
    let write = |key: &str| {
        let text = format!(
            "[other]\naws_access_key_id = x\n\n[default]\naws_access_key_id = {key}\naws_secret_access_key = secret\naws_session_token = {key}\n"
        );
        fs::write(&credentials, text).unwrap();
    };
    write("first");
    let cluster = Cluster::start(1);
    let mut client = cluster.server(0).client();
    let mut command = store.command();
    command.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY");
    command.env("AWS_SHARED_CREDENTIALS_FILE", &credentials);
    let _keeper =
        Keeper::start_as(&mut command, directory.path(), &["--servers", &cluster.addresses(), "--to", PLACE]);
    set(&mut client, "before");
    seen(&store, "before");
    store.order("expire first");
    set(&mut client, "meanwhile");
    has_said(&directory, "ExpiredToken");
    write("second");
    seen(&store, "meanwhile");
}

/// Each server accepts the old password until the new one is everywhere.
#[test]
fn an_archiver_reads_its_password_again() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(1);
    let mut client = cluster.server(0).client();
    let password = directory.path().join("password");
    fs::write(&password, "old").unwrap();
    assert_eq!(client.call(&["ACL", "SETUSER", "archiver", "on", ">old", "+backup", "+info"]), ok());
    let flags = ["--user", "archiver", "--password-file", password.to_str().unwrap()];
    let _keeper = Keeper::start_with(directory.path(), &cluster.addresses(), &flags);
    set(&mut client, "before");
    history(&archive, &["--key", "before"]);
    assert_eq!(client.call(&["ACL", "SETUSER", "archiver", ">new", "<old"]), ok());
    set(&mut client, "meanwhile");
    has_said(&directory, "WRONGPASS");
    fs::write(&password, "new").unwrap();
    history(&archive, &["--key", "meanwhile"]);
}

#[test]
fn what_is_not_in_the_archive_yet_comes_from_the_cluster() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(1);
    let servers = cluster.addresses();
    let mut client = cluster.server(0).client();
    let keeper = Keeper::start(directory.path(), &servers);
    set(&mut client, "archived");
    history(&archive, &["--key", "archived"]);
    drop(keeper);
    set(&mut client, "not yet");
    let now = Timestamp::now().to_string();
    let (status, said) = restore(&archive, directory.path(), &["--at", &now]);
    assert!(status == 1 && said.contains("The latest point in time is 20"), "{said}");
    // The time of the cluster can be a little behind.
    eventually("the point in time", || {
        let (status, said) = restore(&archive, directory.path(), &["--at", &now, "--servers", &servers]);
        let is_there = status == 0 && said.contains(": 2 keys");
        assert!(!is_there || said.contains("default  SET") && said.contains(" not yet\n"), "{said}");
        is_there
    });
    let later = ["--at", "2200-01-01 00:00:00", "--servers", &servers];
    restore(&archive, directory.path(), &later).failed_with("The latest point in time is 20");
    let other = Cluster::start(1);
    set(&mut other.server(0).client(), "k");
    restore(&archive, directory.path(), &["--at", &now, "--servers", &other.addresses()])
        .failed_with("is the archive of cluster ");
}

/// The archiver was far behind, and then its machine was lost.
#[test]
fn a_point_in_time_is_only_there_if_everything_before_it_is() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(1);
    let mut client = cluster.server(0).client();
    let value = "v".repeat(1 << 20);
    client.set_keys(24, &value);
    let now = Timestamp::now().to_string();
    let keeper = Keeper::start(directory.path(), &cluster.addresses());
    wait_for("the first part", || files(&archive, "log").pop());
    drop(keeper);
    let others = files(&archive, "log").into_iter().skip(1).chain(files(&archive, "snap"));
    others.for_each(|path| fs::remove_file(path).unwrap());
    restore(&archive, directory.path(), &["--at", &now]).failed_with("The latest point in time is 20");
}

/// The part of the log with this entry.
fn part_with(archive: &str, position: &str) -> PathBuf {
    let index: u64 = position.split('.').next().unwrap().parse().unwrap();
    let contains = |path: &PathBuf| {
        let name = path.file_stem().unwrap().to_str().unwrap();
        let numbers: Vec<u64> = name.split('-').skip(2).map(|number| number.parse().unwrap()).collect();
        numbers[0] < index && index <= numbers[1]
    };
    files(archive, "log").into_iter().find(contains).unwrap()
}

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// Changes one byte while it runs the rest.
fn with_damage(path: &Path, at: usize, then: impl FnOnce()) {
    let intact = fs::read(path).unwrap();
    let mut damaged = intact.clone();
    damaged[at] ^= 1;
    fs::write(path, &damaged).unwrap();
    then();
    fs::write(path, &intact).unwrap();
}

#[test]
fn what_is_damaged_or_missing_does_not_hide_the_rest() {
    let (directory, archive) = directory();
    let cluster = Cluster::start(1);
    let mut client = cluster.server(0).client();
    let mut write = |keys: [&str; 2]| {
        let keeper = Keeper::start(directory.path(), &cluster.addresses());
        let snapshot = wait_for("a snapshot", || files(&archive, "snap").pop());
        let positions = keys.map(|key| {
            set(&mut client, key);
            position(&history(&archive, &["--key", key]))
        });
        drop(keeper);
        (snapshot, positions)
    };
    let (first_snapshot, [first, second]) = write(["first", "second"]);
    // The next start finds no snapshot, and takes another one.
    let kept = directory.path().join("kept");
    fs::rename(&first_snapshot, &kept).unwrap();
    let (snapshot, [third, _]) = write(["third", "fourth"]);
    fs::rename(&kept, &first_snapshot).unwrap();
    fs::write(Path::new(&archive).join("notes.txt"), "not a part").unwrap();

    let verify = || run_merged(&["verify", &archive], b"");
    let shown = || {
        let (_, out, err) = run(&["history", &archive], b"");
        let key = |line: &str| line.rsplit(' ').next().unwrap().to_owned();
        (out.lines().map(key).collect::<Vec<_>>().join(" "), err)
    };
    assert_eq!(shown(), ("first second third fourth".to_owned(), String::new()));
    with_damage(&snapshot, 150, || {
        let (status, said) = restore(&archive, directory.path(), &[]);
        assert!(status == 0 && said.contains(name(&snapshot)) && said.contains(": 4 keys"), "{said}");
        let (status, said) = verify();
        assert!(status == 1 && said.contains(name(&snapshot)), "{said}");
    });
    for position in [&first, &second] {
        let part = part_with(&archive, position);
        with_damage(&part, 100, || {
            let (status, said) = verify();
            assert!(status == 1 && said.contains(name(&part)) && said.contains("damaged"), "{said}");
            assert!(said.contains("The latest point in time before it is "), "{said}");
            let (keys, said) = shown();
            let expected = if position == &first { "third fourth" } else { "first third fourth" };
            assert!(keys == expected && said.contains(name(&part)), "{keys}: {said}");
            restore(&archive, directory.path(), &["--before", &third]).succeeded_with(": 2 keys");
        });
    }
    with_damage(&part_with(&archive, &third), 7, || {
        restore(&archive, directory.path(), &[]).failed_with("use a newer version");
    });

    fs::remove_file(part_with(&archive, &second)).unwrap();
    verify().succeeded_with(" are missing. The latest point in time before the gap is ");
    assert_eq!(shown().0, "first third fourth");
    fs::remove_file(part_with(&archive, &third)).unwrap();
    let (status, said) = verify();
    assert!(status == 1 && said.matches(" are missing. ").count() == 2, "{said}");
    restore(&archive, directory.path(), &[])
        .failed_with(" are missing. The latest point in time before the gap is 20");
}

#[test]
fn a_wrong_directory_or_file_is_named_with_what_to_do() {
    let directory = TempDir::new().unwrap();
    // A name with a dot can also name a directory.
    let archive = directory.path().join("archive").display().to_string() + ".2026";
    fs::create_dir(&archive).unwrap();
    let cluster = Cluster::start(1);
    let servers = cluster.addresses();
    set(&mut cluster.server(0).client(), "k");
    let flags = ["--servers", &servers, "--to", &archive];
    let _keeper = Keeper::start_as(&mut quorate(), directory.path(), &flags);
    // At first, there is a snapshot and no log.
    wait_for("the snapshot", || files(&archive, "snap").pop());
    run(&["verify", &archive], b"").succeeded_with(" can be restored");

    let data = directory.path().join("data").display().to_string();
    run(&["restore", "--from", &archive, "--data", &data, "--id", "1"], b"")
        .failed_with("is an archive: write a backup of one point in time first");
    let backup = directory.path().join("backup.snap").display().to_string();
    restore(&archive, directory.path(), &[]).succeeded();
    fs::rename(directory.path().join("out"), &backup).unwrap();
    restore(&backup, directory.path(), &["--at", "2026-12-22 10:00:00"])
        .failed_with("is a file, and not the directory of");
}

/// Each of two clusters has a directory `archive` where its archiver runs.
#[test]
fn archives_with_the_same_relative_path_do_not_mix() {
    let both = TempDir::new().unwrap();
    let clusters = [Cluster::start(1), Cluster::start(1)];
    let mut keepers = Vec::new();
    for (cluster, name) in clusters.iter().zip(["first", "second"]) {
        let directory = both.path().join(name);
        fs::create_dir_all(directory.join("archive")).unwrap();
        set(&mut cluster.server(0).client(), name);
        let flags = ["--servers", &cluster.addresses(), "--to", "archive"];
        keepers.push(Keeper::start_as(quorate().current_dir(&directory), both.path(), &flags));
    }
    for name in ["first", "second"] {
        let archive = both.path().join(name).join("archive").display().to_string();
        assert!(history(&archive, &["--key", name]).contains(name));
    }
}

#[test]
fn an_archive_that_was_deleted_can_begin_again_with_another_cluster() {
    let (directory, archive) = directory();
    for key in ["old", "new"] {
        let cluster = Cluster::start(1);
        set(&mut cluster.server(0).client(), key);
        let keeper = Keeper::start(directory.path(), &cluster.addresses());
        history(&archive, &["--key", key]);
        wait_for("the snapshot", || files(&archive, "snap").pop());
        drop(keeper);
        fs::remove_dir_all(&archive).unwrap();
        fs::create_dir(&archive).unwrap();
    }
}
