//! `quorate databases add`, and the guide to several applications on installed machines.

use std::fs;
use std::process::{Command, Stdio};

use quorate_harness::{
    Client, Fleet, Outcome as _, Process, Server, assert_says, binary, eventually, host, ok, run, succeeds,
    text, words,
};
use quorate_resp::Frame;

const LIBRARY: &str = "#!lua name=shared\nredis.register_function('one', function() return 1 end)";

/// Logs this client in as an application would with this URL, and returns the number of its database.
fn log_in(client: &mut Client, url: &str) -> String {
    let (login, place) = url.trim().split_once("://").unwrap().1.split_once('@').unwrap();
    let (user, password) = login.split_once(':').unwrap();
    let database = place.split_once('/').unwrap().1;
    assert_eq!([client.call(&["AUTH", user, password]), client.call(&["SELECT", database])], [ok(), ok()]);
    database.to_owned()
}

#[test]
fn an_application_gets_a_free_database_and_cannot_reach_the_others() {
    let server = Server::alone(&[]);
    server.serving_at_newest_level();
    let address = server.address();
    let add =
        |line: &str| run(&[&["databases", "add", "--servers", &address], &words(line)[..]].concat(), b"");
    let status = || succeeds(&["status", "--servers", &address]);
    let mut admin = server.client();
    admin.call_all(&["SELECT 1", "SET k v", "SELECT 2", "FT.CREATE index SCHEMA a TAG"]);
    admin.call_all(&[
        "DATABASE SETLIMITS 3 POLICY noeviction",
        "ACL SETUSER old on db=4 ~* +@all -@dangerous",
    ]);
    admin.call(&["FUNCTION", "LOAD", LIBRARY]);
    assert_says(&status(), &["Healthy", "can replace the functions that other applications call: old. "]);
    for (database, why) in [(1, "keys"), (2, "search index"), (3, "limit or a policy"), (4, "user old")] {
        add(&format!("shop --database {database}")).failed_with(why);
        admin.is_refused(&words(&format!("ACL ADDUSER shop {database} 0 default 1 on")), "ERR database");
    }

    let (code, url, said) = add("shop --memory-max 1mb --memory-policy allkeys-lru");
    assert_eq!(
        (code, &*said),
        (0, "shop has database 5, with a memory limit of 1.00M and the policy allkeys-lru\n")
    );
    let mut shop = server.client();
    assert_eq!(log_in(&mut shop, &url), "5");
    shop.call_all(&["SET k v", "FT.CREATE i SCHEMA a TAG", "FT.DROPINDEX i", "FLUSHDB", "SET k w"]);
    assert_eq!(shop.call(&["FCALL", "one", "0"]), Frame::Integer(1));
    assert_eq!(text(&shop.call(&["SCRIPT", "LOAD", "return 1"])).len(), 40);
    shop.is_refused(&["FUNCTION", "LOAD", "REPLACE", LIBRARY], "NOPERM");
    let others =
        ["FUNCTION FLUSH", "FUNCTION DELETE shared", "FUNCTION RESTORE x", "SCRIPT FLUSH", "SELECT 1"];
    for command in others.into_iter().chain(["FLUSHALL", "DATABASE SETLIMITS 5 MAXMEMORY 0"]) {
        shop.is_refused(&words(command), "NOPERM");
    }
    assert!(!text(&shop.call(&["MOVE", "k", "1"])).contains("URL"));
    admin.call_all(&["ACL SETUSER old -function"]);
    assert!(!status().contains("functions"));

    let users = admin.call(&["ACL", "LIST"]);
    let (code, again, said) = add("shop --memory-max 1mb --memory-policy allkeys-lru");
    assert_eq!((code, again), (0, format!("redis://shop@{address}/5\n")));
    assert_says(&said, &["keeps its password"]);
    for line in ["shop --memory-max 2mb", "shop --database 6", "old", "default"] {
        add(line).failed_with("exists");
    }
    assert_eq!(admin.call(&["ACL", "LIST"]), users);

    admin.call_all(&["ACL SETUSER clerk on nopass +@all -acl|setuser", "AUTH clerk any"]);
    admin.is_refused(&words("ACL ADDUSER boss 9 0 default 0 on nopass +@all"), "NOPERM");
}

#[test]
fn commands_at_once_take_different_databases_and_a_repeated_one_finishes() {
    let fleet = Fleet::bootstrap(2);
    let spawn = |name: &str| {
        let mut add = fleet.command(1, &format!("databases add {name} --memory-max 1mb"));
        add.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let urls = ["a", "b", "c", "d", "d"].map(spawn).map(|add| {
        let output = add.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    });
    let with_passwords = urls.iter().filter(|url| !url.contains("://d@"));
    let mut databases = Vec::from_iter(with_passwords.map(|url| {
        let mut client = fleet.client(2);
        let database = log_in(&mut client, url);
        assert_eq!(client.call(&["SET", "k", "v"]), ok());
        database
    }));
    databases.sort();
    assert_eq!(databases, ["1", "2", "3", "4"]);

    // This command ends where an interrupted one would.
    let said = fleet.succeeds(1, "databases add late --memory-max 1mb --group 1");
    assert_says(&fleet.run(1, "status").1, &["These users differ between the groups: late."]);
    assert_says(&fleet.succeeds(2, "databases add late --memory-max 1mb"), &["keeps its password"]);
    let mut late = fleet.client(3);
    assert_eq!(log_in(&mut late, said.lines().next().unwrap()), "5");
    assert_eq!(late.call(&["SET", "k", "v"]), ok());
    assert_eq!(fleet.succeeds(1, "databases list").matches("1.00M").count(), 5);
    fleet.says(1, "status", "Healthy");
    fleet
        .client(1)
        .is_refused(&words("ACL ADDUSER other 9 0 default 0 on"), "ERR this command concerns one group");
}

#[test]
fn the_guide_works_from_top_to_bottom_while_the_archiver_runs() {
    let mut fleet = Fleet::plan(2);
    let [authority, password] = ["etc/ca.crt", "etc/admin-password"].map(|name| fleet.path(name));
    fleet.settings = format!("require-tls = true\nadmin-password-file = {password:?}\n");
    let mut fleet = fleet.founded();
    fs::create_dir(fleet.path("archive")).unwrap();
    let mut archiver = Process::spawn(&mut fleet.command(1, "backup --continuous --to archive"));
    let mut said = String::new();
    let blocks = include_str!("../../../../../docs/guides/databases.md").split("```").skip(1).step_by(2);
    for (language, block) in blocks.map(|block| block.split_once('\n').unwrap()) {
        if language == "toml" {
            fleet.settings += &block.replace("\"/etc/quorate/ca.crt\"", &format!("{authority:?}"));
            for number in 1..=3 {
                assert!(fleet.running.remove(&number).unwrap().stop().success());
                fleet.start([number]);
            }
        } else if language == "sh" {
            let address = format!("-e -h {} -p {}", host(1), fleet.ports[0]);
            let script =
                format!("quorate() {{ {:?} \"$@\"; }}\n{}", binary(), block.replace("-h host1", &address));
            let mut bash = Command::new("bash");
            bash.args(["-ec", &script]).env("QUORATE_CONFIG", fleet.path("etc/1.toml"));
            let output = bash.current_dir(fleet.path("")).output().unwrap();
            said += &String::from_utf8_lossy(&[output.stdout, output.stderr].concat());
            assert!(output.status.success(), "{said}");
        }
    }
    let urls = ["rediss://cache:", "rediss://worker@"];
    assert_says(&said, &[urls[0], urls[1], "database 1 has a memory limit of 2.00G", "\nworker\n"]);
    let url = said.lines().find(|line| line.starts_with(urls[0])).unwrap();
    let mut cache = Command::new("redis-cli");
    cache.args(["--no-auth-warning", "-u", url, "--cacert"]).arg(authority).args(["SET", "last", "write"]);
    assert_eq!(cache.output().unwrap().stdout, b"OK\n");
    eventually("the last write in the archive", || {
        fleet.run(1, "history archive --key last").1.contains("last")
    });
    assert!(archiver.status().is_none(), "{}", archiver.log());
    fleet.says(1, "status", "Healthy");
}
