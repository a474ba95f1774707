//! Users, passwords and permissions.

use std::net::TcpStream;
use std::sync::mpsc;
use std::time::Instant;

use quorate_harness::{
    Client, Cluster, Outcome, Plan, Redis, Server, bulk, eventually, in_namespaces, ok, outer_address, run,
    run_merged, run_suggested, succeeds, suggested, text, wait_for, words,
};
use quorate_resp::Frame;
use tempfile::TempDir;

use crate::commands::differential::Random;

#[track_caller]
fn error(client: &mut Client, command: &str) -> String {
    let answer = client.call(&words(command));
    assert!(matches!(answer, Frame::Error(_)), "{command}: {answer:?}");
    text(&answer)
}

#[track_caller]
fn accepts(client: &mut Client, commands: &[&str]) {
    for command in commands {
        let answer = client.call(&words(command));
        assert!(!matches!(answer, Frame::Error(_)), "{command}: {answer:?}");
    }
}

#[test]
fn users_have_their_permissions_on_every_server() {
    let mut cluster = Cluster::start(3);
    let mut admin = cluster.server(0).client();
    accepts(&mut admin, &["ACL SETUSER bob on >secret ~bob:* +@read +set +acl|whoami", "SET other v"]);
    let mut bob = cluster.server(1).client();
    assert!(error(&mut bob, "AUTH bob wrong").starts_with("WRONGPASS"));
    assert!(error(&mut bob, "AUTH eve secret").starts_with("WRONGPASS"));
    assert_eq!(bob.call(&["AUTH", "bob", "secret"]), ok());
    assert_eq!(text(&bob.call(&["ACL", "WHOAMI"])), "bob");
    assert_eq!(bob.call(&["SET", "bob:1", "v"]), ok());
    assert_eq!(error(&mut bob, "GET other"), "NOPERM No permissions to access a key");
    assert_eq!(
        error(&mut bob, "CONFIG GET port"),
        "NOPERM User bob has no permissions to run the 'config|get' command"
    );
    // A refused command aborts the transaction.
    assert!(error(&mut bob, "MULTI").starts_with("NOPERM"));
    accepts(&mut admin, &["ACL SETUSER bob +@transaction"]);
    assert_eq!(bob.call(&["MULTI"]), ok());
    assert!(error(&mut bob, "DEL bob:1").starts_with("NOPERM"));
    assert!(error(&mut bob, "EXEC").starts_with("EXECABORT"));

    // Sessions belong to their users.
    let session = text(&admin.call(&["SESSION", "OPEN"]));
    accepts(&mut admin, &["ACL SETUSER bob +once +session"]);
    let stolen = bob.call(&["ONCE", &session, "1", "0", "SET", "bob:1", "w"]);
    assert_eq!(text(&stolen), "NOPERM this session was opened by another user");
    // The reply of a command that has run survives the permission, but nothing new runs.
    let session = text(&bob.call(&["SESSION", "OPEN"]));
    assert_eq!(bob.call(&["ONCE", &session, "1", "0", "SET", "bob:1", "w"]), ok());
    accepts(&mut admin, &["ACL SETUSER bob -set"]);
    assert_eq!(bob.call(&["ONCE", &session, "1", "0", "SET", "bob:1", "w"]), ok());
    assert!(error(&mut bob, &format!("ONCE {session} 2 1 SET bob:1 x")).starts_with("NOPERM user bob"));

    let list = format!("{:?}", admin.call(&["ACL", "LIST"]));
    assert!(list.contains("user bob on $argon2id$") && !list.contains("secret"), "{list}");
    let denials = format!("{:?}", cluster.server(1).client().call(&["ACL", "LOG"]));
    assert!(denials.contains("config|get") && denials.contains("auth"), "{denials}");
    eventually("changes and refused logins in the log", || {
        let log = cluster.server(0).log() + &cluster.server(1).log();
        log.contains("as user default: ACL SETUSER bob") && log.contains("could not log in as user bob")
    });
    let log = cluster.server(0).log() + &cluster.server(1).log();
    assert!(!log.contains("secret"), "{log}");

    // A removed password ends the connections that used it, and users survive a restart of all servers.
    accepts(&mut admin, &["ACL SETUSER bob >new <secret"]);
    assert!(error(&mut bob, "GET bob:1").starts_with("NO"));
    eventually("the end of the connection", || bob.try_call(&["GET", "bob:1"]).is_none());
    cluster.kill_all();
    cluster.start_all();
    let server = cluster.server(2);
    server.serving();
    let mut bob = server.client();
    assert!(error(&mut bob, "AUTH bob secret").starts_with("WRONGPASS"));
    assert_eq!(bob.call(&["AUTH", "bob", "new"]), ok());
    assert_eq!(bob.call(&["GET", "bob:1"]), bulk("w"));
    assert_eq!(server.client().call(&["ACL", "DELUSER", "bob"]), Frame::Integer(1));
    assert!(error(&mut bob, "GET bob:1").starts_with("NOAUTH the user or the password"));
    assert_eq!(bob.receive(), None);
    // A new user with the same name cannot read what the old one has received.
    accepts(&mut server.client(), &["ACL SETUSER bob on >other +once"]);
    let mut bob = server.client();
    assert_eq!(bob.call(&["AUTH", "bob", "other"]), ok());
    assert!(error(&mut bob, &format!("ONCE {session} 1 0 DISCARD")).starts_with("SESSIONEXPIRED"));
}

#[test]
fn a_program_with_an_old_password_delays_no_other_user() {
    let server = Server::alone(&[]);
    accepts(&mut server.client(), &["ACL SETUSER old on >new", "ACL SETUSER alice on >secret"]);
    let mut program = server.client();
    for _ in 0..12 {
        assert!(error(&mut program, "AUTH old old").starts_with("WRONGPASS"));
    }
    // More than may wait if passwords from an address are checked slowly.
    let mut others: Vec<Client> = (0..30).map(|_| server.client()).collect();
    others.iter_mut().for_each(|client| client.send(&["AUTH", "alice", "secret"]));
    assert!(others.iter_mut().all(|client| client.receive() == Some(ok())));
}

/// The commands of a transaction were allowed when they came. What counts is whether they are allowed when
/// they run.
#[test]
fn a_transaction_does_not_outlive_a_permission() {
    let server = Server::alone(&[]);
    let [mut admin, mut bob] = [server.client(), server.client()];
    accepts(&mut admin, &["ACL SETUSER bob on nopass allkeys +@all"]);
    accepts(&mut bob, &["AUTH bob x", "MULTI", "CLIENT LIST", "EXEC", "MULTI", "CLIENT LIST", "SET k v"]);
    accepts(&mut admin, &["ACL SETUSER bob -set -client|list"]);
    assert!(error(&mut bob, "EXEC").starts_with("NOPERM user bob"));
    accepts(&mut bob, &["MULTI", "ECHO a", "GET k"]);
    accepts(&mut admin, &["ACL SETUSER bob -echo"]);
    let Frame::Array(answers) = bob.call(&["EXEC"]) else { panic!("no answers") };
    assert!(text(&answers[0]).starts_with("NOPERM"), "{answers:?}");
    assert_eq!(answers[1], Frame::Null);
}

/// Right passwords are remembered, so that logins are fast. That must not help those who guess.
#[test]
fn guessing_is_slow_even_if_the_password_is_remembered() {
    let server = Server::alone(&[]);
    accepts(&mut server.client(), &["ACL SETUSER bob on >secret"]);
    accepts(&mut server.client(), &["AUTH bob secret"]);
    let mut guessers: Vec<Client> = (0..40).map(|_| server.client()).collect();
    for (number, guesser) in guessers.iter_mut().enumerate() {
        guesser.send(&["AUTH", "bob", &format!("guess {number}")]);
    }
    // Connections have no order among each other, so any of them may be refused.
    let (sender, refusals) = mpsc::channel();
    for mut guesser in guessers {
        let sender = sender.clone();
        std::thread::spawn(move || {
            if guesser.receive().is_some_and(|answer| text(&answer).starts_with("TRYAGAIN")) {
                // The receiver is gone when the test has seen enough.
                let _ = sender.send(guesser.receive());
            }
        });
    }
    drop(sender);
    // Ten guesses are free, and ten more may wait.
    let after_refusals: Vec<_> = refusals.iter().take(15).collect();
    assert_eq!(after_refusals, vec![None; 15], "a client that logs in only once must connect again");
    let begun = Instant::now();
    let answer = server.client().call(&["AUTH", "bob", "secret"]);
    assert!(answer != ok() || begun.elapsed().as_millis() > 500, "{answer:?} after {:?}", begun.elapsed());
}

#[test]
fn strangers_can_send_only_small_commands() {
    let server = Server::alone(&[]);
    accepts(&mut server.client(), &["ACL SETUSER default >secret"]);
    let (long, mut stranger) = ("x".repeat(20 << 10), server.client());
    assert!(error(&mut stranger, &format!("AUTH {long}")).contains("unauthenticated"));
    assert_eq!(stranger.receive(), None);
    let mut known = server.client();
    // In one packet: the second command must not be decoded before the first has run.
    known.send_raw(
        format!("AUTH secret\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{long}\r\n", long.len()).as_bytes(),
    );
    assert_eq!([known.receive(), known.receive()], [Some(ok()), Some(ok())]);
}

#[test]
fn rules_with_hashes_of_redis_work_here() {
    let server = Server::alone(&[]);
    let redis = Redis::start();
    let mut theirs = redis.client();
    accepts(&mut theirs, &["ACL SETUSER alice on >one >two ~* +@all -@dangerous"]);
    let Frame::Array(lines) = theirs.call(&["ACL", "LIST"]) else { panic!("no list") };
    let line = text(&lines[0]);
    let rules: Vec<&str> = line.split(' ').skip(2).collect();
    let mut ours = server.client();
    assert_eq!(ours.call(&[&["ACL", "SETUSER", "alice"], &rules[..]].concat()), ok(), "{line}");
    for password in ["one", "two"] {
        assert_eq!(server.client().call(&["AUTH", "alice", password]), ok());
    }
    // A password is not added twice, and our own list can be used as rules, too.
    let Frame::Array(before) = ours.call(&["ACL", "LIST"]) else { panic!("no list") };
    accepts(&mut ours, &["ACL SETUSER alice >two"]);
    assert_eq!(ours.call(&["ACL", "LIST"]), Frame::Array(before.clone()));
    let line = text(&before[0]);
    let rules: Vec<&str> = line.split(' ').skip(2).collect();
    assert_eq!(ours.call(&[&["ACL", "SETUSER", "carol"], &rules[..]].concat()), ok(), "{line}");
    let mut carol = server.client();
    let hello = carol.call(&["HELLO", "3", "AUTH", "carol", "one", "SETNAME", "c"]);
    assert!(matches!(hello, Frame::Map(_)), "{hello:?}");
    assert!(text(&carol.call(&["CLIENT", "INFO"])).contains(" user=carol "));
}

/// Rules and commands, separated by semicolons.
const RULES: &str = "+@all; -@all; allcommands; nocommands; +@read; -@read; +@write; -@write; +@string; -@string; \
    +@keyspace; -@keyspace; +@fast; -@fast; +@slow; -@slow; +@dangerous; -@dangerous; +@admin; \
    -@admin; +@connection; -@connection; +@transaction; -@transaction; +@bitmap; -@bitmap; +@hash; \
    +get; -get; +set; -set; +object; -object; +object|encoding; -object|encoding; +client; \
    -client|list; +config|get; +select|0; -select; +command; -command|docs; +del; -flushall; \
    +nonsense; -select|0; +@nonsense; ~*; allkeys; resetkeys; ~a*; ~b; %R~a*; %W~a*; %R~b; %RW~c; \
    %X~c; ~[ab]; on; off; reset; (+get ~a*); (%W~b +set); (+@all ~c*); (-@all; clearselectors; \
    nonsense; resetchannels; &x; allchannels";
const COMMANDS: &str = "get a; get b; get c; set a 1; set a 1 get; set b 1 nx; append a 1; mget a ab b; mset a 1 b 2; \
    getdel a; getex b; incr a; setrange c 0 x; strlen a; lcs a b; del a b; exists a c; expire a 1; \
    ttl b; type c; rename a b; copy a b; copy b a; move a 1; keys *; scan 0; randomkey; dbsize; \
    flushall; flushdb; swapdb 0 1; touch a; unlink a; persist a; bitop and a b c; bitcount a; \
    bitfield a get u8 0; bitfield a get u8 0 set u8 0 1; bitfield_ro a get u8 0; setbit a 0 1; \
    getbit b 0; watch a b; multi; exec; discard; unwatch; select 0; select 1; ping; echo a; \
    auth x; hello; quit; reset; client id; client list; client kill x; client setname x; \
    client no-evict on; config get x; config set x y; command; command docs; command count; info; \
    time; role; lastsave; bgsave; wait 0 0; slowlog get; memory usage a; object encoding a; \
    object freq b; acl whoami; acl list; acl setuser x; acl cat";

/// The decisions about random rules and commands are those of Redis.
#[test]
fn redis_decides_the_same_about_permissions() {
    let server = Server::alone(&[]);
    let redis = Redis::start();
    let (mut theirs, mut ours) = (redis.client(), server.client());
    let (rules, commands): (Vec<&str>, Vec<&str>) =
        (RULES.split("; ").collect(), COMMANDS.split("; ").collect());
    let mut random = Random(1);
    let mut decisions = [0; 2];
    for round in 0..400 {
        let rules: Vec<Vec<u8>> = (0..1 + random.below(5)).map(|_| random.one_of(&rules)).collect();
        let rules: Vec<String> = rules.into_iter().map(|rule| String::from_utf8(rule).unwrap()).collect();
        // A selector can also be sent as several words.
        let words = rules.iter().flat_map(|rule| match random.below(2) {
            0 => vec![rule.as_str()],
            _ => rule.split(' ').collect(),
        });
        let set: Vec<&str> = ["ACL", "SETUSER", "u"].into_iter().chain(words).collect();
        let [expected, found] = [theirs.call(&set), ours.call(&set)];
        assert_eq!(format!("{expected:?}"), format!("{found:?}"), "round {round}: {set:?}");
        for _ in 0..12 {
            let command = String::from_utf8(random.one_of(&commands)).unwrap();
            let dry_run: Vec<&str> = ["ACL", "DRYRUN", "u"].into_iter().chain(command.split(' ')).collect();
            let [expected, found] = [theirs.call(&dry_run), ours.call(&dry_run)];
            let rules = theirs.call(&["ACL", "LIST"]);
            assert_eq!(
                expected,
                found,
                "round {round}: {command} with {rules:?}, here {:?}",
                ours.call(&["ACL", "LIST"])
            );
            decisions[usize::from(expected == ok())] += 1;
        }
    }
    assert!(decisions.iter().all(|count| *count > 1_000), "{decisions:?}");
}

#[test]
fn the_owner_needs_no_password() {
    let (directory, plan) = Plan::temporary();
    let server = plan.start_serving();
    let data = plan.data.display().to_string();
    let (status, password, hint) = run(&["users", "passwd", "--data", &data], b"");
    assert!(status == 0 && hint.contains("ACL SETUSER default off"), "{hint}");
    let address = plan.address();
    let quorate = |words: &str, password: &str| {
        let file = directory.path().join("password");
        std::fs::write(&file, password).unwrap();
        let file = file.display().to_string();
        let flags = ["--servers", &address, "--timeout", "3s", "--user", "admin", "--password-file", &file];
        run_merged(&words.split(' ').chain(flags).collect::<Vec<_>>(), b"")
    };
    assert_eq!(quorate("put k v", &password), (0, "OK\n".to_owned()));
    quorate("get k", "wrong").failed_with("WRONGPASS");
    // A backup does not try again until its time is over.
    let file = directory.path().join("password").display().to_string();
    let login = ["--servers", &address, "--timeout", "1h", "--user", "admin", "--password-file", &file];
    run(&[&["backup", "--out", "-"][..], &login].concat(), b"").failed_with("WRONGPASS");
    // Without any login, nothing works but a new password.
    let mut admin = server.client();
    assert_eq!(admin.call(&["AUTH", "admin", password.trim()]), ok());
    accepts(&mut admin, &["ACL SETUSER default off", "ACL SETUSER admin resetpass"]);
    let mut stranger = server.client();
    for command in ["GET k", "INFO", "CONFIG GET *", "HELLO 3", "ACL WHOAMI"] {
        assert!(error(&mut stranger, command).starts_with("NOAUTH"), "{command}");
    }
    assert_eq!(quorate("get k", &password).0, 1);
    let (status, out, err) = run(&["users", "passwd", "--data", &data, "--password-file", "-"], b"second\n");
    assert_eq!((status, out, err), (0, String::new(), String::new()));
    quorate("status", "second").succeeded_with("servers is up");
    assert_eq!(quorate("get k", "second"), (0, "v\n".to_owned()));
}

#[test]
fn the_first_password_can_come_from_a_file() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("password");
    std::fs::write(&file, "first\n").unwrap();
    let cluster = Cluster::plan(3, &["--admin-password-file", &file.display().to_string()]);
    let servers: Vec<Server> = cluster.plans.iter().map(Plan::start).collect();
    for server in &servers {
        let mut admin = wait_for("the user admin", || {
            let mut client = server.client();
            (client.call(&["AUTH", "admin", "first"]) == ok()).then_some(client)
        });
        assert!(error(&mut server.client(), "GET k").starts_with("NOAUTH"));
        let Frame::Array(users) = admin.call(&["ACL", "LIST"]) else { panic!("no list") };
        assert_eq!((users.len(), text(&users[0]).matches("$argon2id").count()), (2, 1));
    }
}

/// One password takes about 60 ms. 300 clients with the same one must not take 300 times as long.
#[test]
fn many_clients_log_in_at_once() {
    const CLIENTS: usize = 300;
    let server = Server::alone(&[]);
    accepts(&mut server.client(), &["ACL SETUSER bob on >secret"]);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| server.client()).collect();
    let mut other = server.client();
    let begun = Instant::now();
    clients.iter_mut().for_each(|client| client.send(&["AUTH", "bob", "secret"]));
    // Other clients do not wait for these logins.
    let pinged = Instant::now();
    other.call(&["PING"]);
    let ping = pinged.elapsed();
    for client in &mut clients {
        assert_eq!(client.receive(), Some(ok()));
    }
    let took = begun.elapsed();
    assert!(took.as_secs() < 5, "{took:?}, while a PING took {ping:?}");
}

#[test]
fn clients_on_other_machines_need_tls_and_a_password_needs_namespaces() {
    in_namespaces(|| {
        let address = outer_address();
        let directory = TempDir::new().unwrap();
        let answer = |flags: &[&str]| {
            let mut plan = Plan::alone(&directory.path().join(flags.join(""))).with_flags(flags);
            plan.flags.extend(["--listen".to_owned(), format!("0.0.0.0:{}", plan.port)]);
            let mut command = quorate_harness::quorate();
            command
                .arg("serve")
                .args(["--id", "1", "--peers", &plan.peers, "--data"])
                .arg(&plan.data)
                .args(&plan.flags);
            let mut server = Server::spawn(&mut command, plan.port);
            server.ready_line();
            server.serving();
            let stream = TcpStream::connect((address, plan.port)).unwrap();
            let mut client = Client::of(stream);
            // The default user accepts every password. That must not help.
            let login = client.call(&["AUTH", "default", "anything"]);
            let answer = if login == ok() { client.call(&["GET", "k"]) } else { login };
            (server, answer)
        };
        let (_server, refused) = answer(&[]);
        assert!(text(&refused).contains("use TLS"), "{refused:?}");
        let (server, refused) = answer(&["--plain-clients"]);
        assert!(text(&refused).contains("`quorate users passwd admin --data"), "{refused:?}");
        let log = wait_for("the command in the log", || {
            Some(server.log()).filter(|log| log.contains("no passwords"))
        });
        run_suggested(suggested(log.lines().last().unwrap()));
        let (_server, found) = answer(&["--plain-clients", "--no-passwords"]);
        assert_eq!(found, Frame::Null);
    });
}

/// From nothing to three servers that other machines can use, with TLS and a password: one command for the
/// key, one for each server, and one for the password.
#[test]
fn five_commands_start_a_secure_cluster_needs_namespaces() {
    in_namespaces(|| {
        let address = outer_address();
        let cluster = Cluster::plan(3, &[]);
        let directory = TempDir::new().unwrap();
        let path = |name: &str| directory.path().join(name).display().to_string();
        succeeds(&["certs", "init", &path("cluster.key")]);
        let peers = cluster.plans[0].peers.replace("127.0.0.1", &address.to_string());
        let start = |plan: &Plan| {
            let (id, listen) = (plan.id.to_string(), format!("{address}:{}", plan.port));
            let mut command = quorate_harness::quorate();
            command
                .args(["serve", "--id", &id, "--listen", &listen, "--peers", &peers])
                .arg("--data")
                .arg(&plan.data);
            command.args(["--cluster-key", &path("cluster.key")]);
            Server::spawn(&mut command, plan.port)
        };
        let mut servers: Vec<Server> = cluster.plans.iter().map(start).collect();
        servers.iter_mut().for_each(|server| assert!(server.ready_line().starts_with("ready ")));
        let data = cluster.plans[1].data.display().to_string();
        let (status, password, _) = run(&["users", "passwd", "--data", &data], b"");
        assert_eq!(status, 0, "{}", servers[1].log());

        // An application needs the certificate of the authority, and the password.
        std::fs::write(path("ca.crt"), run(&["certs", "ca", "--cluster-key", &path("cluster.key")], b"").1)
            .unwrap();
        std::fs::write(path("password"), password).unwrap();
        let target = ["--servers", &format!("{address}:{}", cluster.plans[2].port), "--ca", &path("ca.crt")];
        let login = ["--user", "admin", "--password-file", &path("password")];
        succeeds(&[&["put", "k", "v"], &target[..], &login].concat());
        run(&[&["get", "k", "--timeout", "1s"], &target[..]].concat(), b"").failed_with("NOAUTH");
    });
}
