//! The tools do not mistake one group for another, and say when the groups differ.

use std::fs;
use std::path::Path;

use quorate_harness::{Machines, Outcome, assert_says, quorate, run, run_merged, succeeds, wait_for};

use super::answers;
use crate::backup::archive::{Keeper, history};
use crate::operation::console::browse;

#[test]
fn every_tool_checks_the_group_of_the_server() {
    let machines = Machines::start(1, 3, &[]);
    let (file, directory, machine) = (machines.path("backup.snap"), machines.path(""), machines.addresses());
    // With this address, group 2 answers in the place of group 1.
    let first = format!("127.0.0.1:{}", machines.groups[0][0].port);
    let refuses = |words: &[&str], flags: &[&str], expected: &str| {
        let (status, said) = run_merged(&[words, flags].concat(), b"");
        assert!(status == 1 && said.contains(expected), "{words:?}: {said}");
    };
    for words in [
        &["backup", "--out", &file][..],
        &["backup", "--forget-archive"],
        &["export", "--out", &file],
        &["snapshot"],
        &["status"],
        &["members", "list", "--timeout", "1s"],
        &["backup", "--continuous", "--to", &directory, "--spool", &machines.path("spool")],
    ] {
        let expected = "wrong group: this server is in group 2 of 3, but the command expects group 1.";
        refuses(words, &["--group", "1", "--servers", &first], expected);
    }
    let backup = ["backup", "--out", &file];
    refuses(
        &backup,
        &["--groups", "2", "--servers", &first],
        "is in group 2 of 3, but the command expects group 1 of 2",
    );
    refuses(&backup, &["--groups", "2", "--servers", &machine], "Set --groups or QUORATE_GROUPS to 3");
    let own = |group: u8| machines.path(&format!("group-{group}/backup.snap"));
    assert!([file.clone(), own(1), own(2)].iter().all(|path| !Path::new(path).exists()));

    // An older version may have written such files.
    machines.succeeds(&backup);
    fs::copy(own(2), own(1)).unwrap();
    refuses(&["verify", &file], &[], "group 1: it is the state of group 2 of 3, not of group 1 of 3");
}

#[test]
fn the_commands_of_the_console_work_with_groups_in_the_environment() {
    let machines = Machines::start(1, 2, &["--http-listen", "{port}"]);
    let console = machines.plans[0].flags[3].rsplit(':').next().unwrap().parse::<u16>().unwrap() + 10;
    let commands = browse("console_commands.cjs", &[console.to_string()]);
    let backup = format!("quorate backup --out backup.snap --groups 2 --servers {}", machines.addresses());
    assert!(commands.lines().any(|line| line == backup), "{commands}");
    let mut command = quorate();
    command.args(backup.split(' ').skip(1)).env("QUORATE_GROUPS", "2").current_dir(machines.directory.path());
    assert!(command.output().unwrap().status.success());
    run(&["verify", &machines.path("backup.snap")], b"").succeeded_with("group 1:\nstate of group 1 of 2");
}

#[test]
fn status_names_users_whose_passwords_differ() {
    let machines = Machines::start(1, 2, &[]);
    let proxy = machines.proxy(&[]);
    let status = || machines.run(&["status"]).1;
    let is_healthy = || status().starts_with("Healthy: all 2 groups.\n\n").then_some(());
    answers(&mut proxy.client(), &[("acl setuser shop on >old +get", "+OK")]);
    wait_for("health", is_healthy);

    answers(&mut machines.groups[0][0].client(), &[("acl setuser shop resetpass >new", "+OK")]);
    let said = status();
    let expected = "Degraded: the groups have different users.\nThe passwords of these users differ between the groups: shop.";
    assert!(said.starts_with(expected) && !said.contains("argon2"), "{said}");

    // A hash with a salt of its own, as older versions made them.
    let hash =
        "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    answers(&mut machines.groups[0][0].client(), &[(&format!("acl setuser shop resetpass {hash}"), "+OK")]);
    let said = status();
    assert_says(
        &said,
        &["cannot be compared, because the groups have hashed them with different salts: shop."],
    );

    answers(&mut proxy.client(), &[("acl setuser shop resetpass >new", "+OK")]);
    wait_for("health", is_healthy);
}

#[test]
fn a_debug_bundle_has_all_groups() {
    let machines = Machines::start(1, 2, &[]);
    let _proxy = machines.proxy_of(0, &[]);
    let file = machines.path("bundle.json");
    succeeds(&["debug", "bundle", "--out", &file, "--servers", &machines.addresses()]);
    let bundle: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert_eq!(bundle["servers"].as_object().unwrap().len(), 2);
    for (group, servers) in (1..).zip(&machines.groups) {
        let answers = &bundle["servers"][format!("127.0.0.1:{}", servers[0].port)];
        assert_eq!(answers["servers"]["group"], format!("group {group} of 2"));
    }
}

#[test]
fn verify_and_restore_name_the_gap_between_the_archives_of_groups() {
    let machines = Machines::start(1, 2, &[]);
    let archive = machines.path("archive");
    fs::create_dir(&archive).unwrap();
    answers(&mut machines.proxy(&[]).client(), &[("set a 1", "+OK"), ("set b 2", "+OK")]);
    let flags = ["--groups", "2", "--servers", &machines.addresses(), "--to", &archive];
    let keeper = Keeper::start_as(&mut quorate(), machines.directory.path(), &flags);
    for (group, key) in [(1, "b"), (2, "a")] {
        history(&format!("{archive}/group-{group}"), &["--key", key]);
    }
    drop(keeper);
    succeeds(&["verify", &archive]);

    // The name of a part of the log says when it ends.
    for file in fs::read_dir(format!("{archive}/group-2")).unwrap().flatten() {
        let name = file.file_name().into_string().unwrap();
        if file.path().extension().is_some_and(|end| end == "log") {
            let positions = name.splitn(3, '-').nth(2).unwrap();
            fs::rename(
                file.path(),
                file.path().with_file_name(format!("quorate-20200101T100000Z-{positions}")),
            )
            .unwrap();
        }
    }
    let gap = "gap between the groups: group 2 ends at 2020-01-01T10:00:00Z, ";
    let (status, _, err) = run(&["verify", &archive], b"");
    assert!(
        status == 1 && err.contains(gap) && err.contains("No point in time after 2020-01-01T10:00:00Z"),
        "{err}"
    );
    let (status, _, err) = run(&["restore", "--from", &archive, "--out", &machines.path("latest.snap")], b"");
    assert!(status == 0 && err.contains(gap), "{err}");
}
