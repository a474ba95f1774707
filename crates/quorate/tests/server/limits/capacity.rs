//! Full memory and full disks: writes that need room are refused with a clear message, while reads and
//! deletes still work. With room again, everything works without a restart.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_harness::{
    Client, Cluster, Plan, Server, assert_in_namespaces, bulk, eventually, in_namespaces, ok, run, succeeds,
    text, wait_closely, wait_for,
};
use quorate_resp::Frame;
use tempfile::TempDir;

#[test]
fn above_the_memory_limit_only_commands_that_may_add_data_are_refused() {
    let cluster = Cluster::start_with(3, &["--memory-max", "1MiB"]);
    let value = "x".repeat(100_000);
    let leader = cluster.leader();
    for at in [leader, cluster.other(leader)] {
        let mut client = cluster.server(at).client();
        let mut keys = 0;
        let refused = loop {
            match client.call(&["SET", &format!("k{keys}"), &value]) {
                answer if answer == ok() => keys += 1,
                answer => break text(&answer),
            }
        };
        assert_eq!(keys, 11, "{refused}");
        assert!(
            refused.starts_with("OOM command not allowed") && refused.ends_with("the limit is 1048576"),
            "{refused}"
        );
        client.is_refused(&["APPEND", "k0", &value], "OOM command");
        assert_eq!(client.call(&["GET", "k9"]), bulk(&value));
        let number = |field: &str| cluster.server(leader).number(field);
        let (used, data) = (number("used_memory"), number("used_memory_dataset"));
        assert_eq!((number("maxmemory"), data), (1 << 20, 1_100_023));
        assert!(used > data);
        assert!(
            number("used_memory_overhead")
                >= number("quorate_memory_keys_overhead") + number("quorate_memory_sessions")
        );
        assert!(
            number("quorate_memory_log") > data && number("used_memory_rss") > number("quorate_memory_log")
        );
        for key in 0..keys {
            assert_eq!(client.call(&["DEL", &format!("k{key}")]), Frame::Integer(1));
        }
    }
    succeeds(&["put", "big", &"x".repeat(60_000), "--servers", &cluster.addresses()]);
}

/// However fast clients write, old keys go in time.
#[test]
fn a_full_cache_accepts_every_write() {
    const LIMIT: u64 = 8 << 20;
    const AT_ONCE: usize = 20_000;
    for policy in ["allkeys-lru", "allkeys-random", "volatile-ttl", "volatile-lru"] {
        let cluster = Cluster::start_with(3, &["--memory-max", "8MiB", "--memory-policy", policy]);
        let leader = cluster.server(cluster.leader());
        let mut client = leader.client();
        for round in 0..10 {
            let keys = (0..AT_ONCE).map(|key| format!("SET key:{round}:{key} value EX 1000\r\n"));
            client.send_raw(keys.collect::<String>().as_bytes());
            for _ in 0..AT_ONCE {
                assert_eq!(client.receive(), Some(ok()), "{policy}, round {round}");
            }
        }
        let number = |field: &str| leader.number(field);
        let used = number("used_memory_dataset") + number("quorate_memory_keys_overhead");
        assert!((LIMIT / 2..=LIMIT).contains(&used), "{policy}: {used} bytes");
        assert!(number("evicted_keys") > 50_000, "{policy}");
    }
}

#[test]
fn the_memory_of_all_unfinished_commands_together_is_limited() {
    let server = Server::alone(&["--client-memory-max", "64MiB"]);
    let mut small = server.client();
    small.send_raw(b"*2\r\n$3\r\nGET\r\n$1\r\n");
    let before = server.number("used_memory_rss");
    let mut unfinished = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8000000\r\n".to_vec();
    unfinished.resize(8_000_000, b'x');
    let clients = server.prepared_clients(250, |client| {
        client.try_send_raw(&unfinished);
    });
    eventually("the first disconnects", || server.number("evicted_clients") > 200);
    // In one answer, because more clients may be disconnected meanwhile.
    let info = text(&server.client().call(&["INFO"]));
    let [used, all] = ["mem_clients_normal:", "used_memory:"].map(|name| {
        let value = info.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        value.parse::<usize>().unwrap()
    });
    assert!((16 << 20..80 << 20).contains(&used) && all >= used, "{used} of {all}");
    let grown = server.number("used_memory_rss").saturating_sub(before);
    assert!(grown < 160 << 20, "{grown} bytes for {} clients", clients.len());
    server.has_logged("--client-memory-max 67108864 bytes");
    // The largest are disconnected first.
    small.send_raw(b"k\r\n");
    assert_eq!(small.receive(), Some(Frame::Null));
}

#[test]
fn unread_answers_count_if_only_they_keep_the_values_in_memory() {
    let server = Server::alone(&["--client-memory-max", "64MiB"]);
    let mut writer = server.client();
    let mut set = |number: usize| {
        let value = format!("{number:08}").repeat(500_000);
        assert_eq!(writer.call(&["SET", &format!("k{}", number % 4), &value]), ok());
    };
    (0..4).for_each(&mut set);
    // 320 MB of answers, but the values are in memory once.
    let readers = server.prepared_clients(20, |client| client.send(&["MGET", "k0", "k1", "k2", "k3"]));
    for reader in readers {
        reader.sender().read_exact(&mut vec![0; 4 * 4_000_000]).unwrap();
    }
    assert_eq!(server.number("evicted_clients"), 0);
    // Each of these clients keeps four values that no key has any more.
    let silent: Vec<Client> = (0..10)
        .map(|round| {
            let mut client = server.client();
            client.send(&["MGET", "k0", "k1", "k2", "k3"]);
            client.sender().read_exact(&mut [0]).unwrap();
            (0..4).for_each(|key| set(4 * (round + 1) + key));
            client
        })
        .collect();
    // A socket thread reports that up to 100 ms later. The limit is enforced after each eighth of growth, so
    // six of them may stay.
    eventually("the disconnects", || {
        let left = silent.len() as u64 - server.number("evicted_clients");
        left <= 6 && server.number("mem_clients_normal") <= (64 + 8) << 20
    });
}

#[test]
fn the_memory_of_deleted_keys_goes_back_to_the_system() {
    let server = Server::alone(&["--client-memory-max", "64MiB"]);
    let mut client = server.client();
    let resident = || server.number("used_memory_rss");
    let value = "v".repeat(80);
    for thousand in 0..320 {
        let keys: Vec<String> = (0..1_000).map(|key| format!("key:{}", thousand * 1_000 + key)).collect();
        let mut words = vec!["MSET"];
        words.extend(keys.iter().flat_map(|key| [key.as_str(), &value]));
        assert_eq!(client.call(&words), ok());
    }
    let full = resident();
    assert_eq!(client.call(&["FLUSHALL"]), ok());
    // The latest part of the log stays in memory.
    eventually("the memory", || resident() + (25 << 20) < full);
}

/// As redis-py does with a pipeline. Returns whether the server took everything.
fn send_before_reading(client: &mut Client, count: usize, value: &str) -> bool {
    client.sender().set_write_timeout(Some(Duration::from_secs(10))).unwrap();
    (0..count).all(|_| {
        let command = format!("*3\r\n$6\r\nGETSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
        client.try_send_raw(command.as_bytes())
    })
}

#[test]
fn a_client_may_send_everything_before_it_reads() {
    let server = Server::alone(&["--client-memory-max", "64MiB"]);
    let value = "v".repeat(1_000_000);
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "k", &value]), ok());
    assert!(send_before_reading(&mut client, 45, &value), "the server does not read any more");
    for _ in 0..45 {
        assert_eq!(client.receive(), Some(bulk(&value)));
    }
    // A client with `CLIENT NO-EVICT` is never disconnected, so its memory must not grow.
    let mut protected = server.client();
    assert_eq!(protected.call(&["CLIENT", "NO-EVICT", "ON"]), ok());
    protected.sender().set_write_timeout(Some(Duration::from_secs(1))).unwrap();
    let command = format!("*3\r\n$6\r\nGETSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
    assert!(!(0..200).all(|_| protected.try_send_raw(command.as_bytes())), "nothing stops it");
    drop(protected);
    // More than --client-memory-max.
    let mut greedy = server.client();
    let is_sent = send_before_reading(&mut greedy, 200, &value);
    assert!(!is_sent || (0..200).any(|_| greedy.receive().is_none()), "it got everything");
    assert_eq!(server.number("evicted_clients"), 1);
    server.has_logged("--client-memory-max 67108864 bytes");
}

/// A small file system. Dropping this unmounts it.
pub(crate) struct Mounted(pub(crate) PathBuf);

impl Mounted {
    pub(crate) fn new(directory: &Path, bytes: u64) -> Self {
        Self::with(directory, &format!("size={bytes}"))
    }

    fn with(directory: &Path, options: &str) -> Self {
        assert_in_namespaces();
        std::fs::create_dir_all(directory).unwrap();
        let mut mount = Command::new("mount");
        let status = mount.args(["-t", "tmpfs", "-o", options, "quorate-test"]).arg(directory).status();
        assert!(status.unwrap().success(), "{mount:?}");
        Self(directory.to_owned())
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }

    /// Leaves only `bytes` free, even if more has become free since the last call.
    pub(crate) fn fill_but(&self, bytes: u64) {
        let mut ballast = File::options().create(true).append(true).open(self.ballast()).unwrap();
        let piece = [1; 4096];
        while ballast.write_all(&piece).is_ok() {}
        let size = ballast.metadata().unwrap().len();
        ballast.set_len(size.saturating_sub(bytes)).unwrap();
    }

    pub(crate) fn make_room(&self) {
        std::fs::remove_file(self.ballast()).unwrap();
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

fn set(client: &mut Client, key: &str, value: &str) -> String {
    text(&client.call(&["SET", key, value]))
}

/// Waits until writes succeed again. The outcome of a write is unknown if it was sent before the server knew
/// of the full disk.
#[track_caller]
fn wait_for_service(client: &mut Client, key: &str, value: &str) {
    eventually("service", || {
        let answer = set(client, key, value);
        let is_expected = answer.starts_with("OOM disk full: ") || answer.starts_with("INDOUBT ");
        assert!(answer == "OK" || is_expected, "{answer}");
        answer == "OK"
    });
}

/// Leaves only this much room on the disks, and waits until a write is refused.
#[track_caller]
fn wait_for_refusal(client: &mut Client, disks: &[(&Mounted, u64)], key: &str) -> String {
    let mut number = 0;
    wait_closely("a refusal", || {
        disks.iter().for_each(|(disk, bytes)| disk.fill_but(*bytes));
        number += 1;
        let answer = set(client, key, &"v".repeat(number));
        let is_expected = answer == "OK" || answer.starts_with("INDOUBT ");
        assert!(is_expected || answer.starts_with("OOM disk full: "), "{answer}");
        (!is_expected).then_some(answer)
    })
}

#[test]
fn a_full_disk_is_reported_and_the_server_recovers_needs_namespaces() {
    in_namespaces(|| {
        let directory = TempDir::new().unwrap();
        let mounted = Mounted::new(&directory.path().join("m"), 64 << 20);
        let plan =
            Plan::alone(&mounted.0.join("data")).with_flags(&["--log-max", "4MiB", "--disk-reserve", "8MiB"]);
        let server = plan.start_serving();
        let mut client = server.client();
        let value = "x".repeat(1 << 20);
        let mut keys = 0;
        let refused = loop {
            match set(&mut client, &format!("k{keys}"), &value) {
                // A snapshot may fill the disk before the server notices.
                answer if answer == "OK" || answer.starts_with("INDOUBT ") => keys += 1,
                answer => break answer,
            }
            assert!(keys < 64, "more than the disk can hold");
        };
        println!("after {keys} MiB: {refused}");
        assert!(refused.starts_with("OOM disk full: ") && refused.contains("of server 1"), "{refused}");
        assert!(refused.contains(&mounted.0.join("data").display().to_string()), "{refused}");
        assert!(refused.contains("--disk-reserve is 8388608 bytes"), "{refused}");
        assert_eq!(client.call(&["GET", "k0"]), bulk(&value));
        // Deletes are enough to make room: after a snapshot of the remaining keys, the old log is deleted.
        for key in 0..keys {
            let answer = client.call(&["DEL", &format!("k{key}")]);
            assert!(matches!(answer, Frame::Integer(_)), "{answer:?}");
        }
        wait_for_service(&mut client, "after", &value);
        // Now there is no room at all, not even for the log.
        wait_for_refusal(&mut client, &[(&mounted, 0)], "grows");
        assert_eq!(client.call(&["GET", "after"]), bulk(&value));
        // Until now, the end of a snapshot could make room at any time.
        assert_eq!(server.info("quorate_disk_full"), "1");
        let free = server.number("quorate_disk_free_bytes");
        assert!(free < 8 << 20, "{free}");
        let (status, table, _) = run(&["status", "--servers", &plan.address()], b"");
        assert!(status == 0 && table.contains("DISK-FREE") && table.contains("disk full: "), "{table}");
        mounted.make_room();
        wait_for_service(&mut client, "again", "v");
        assert_eq!(server.info("quorate_disk_full"), "0");
        // Everything is there after a restart.
        server.kill();
        let server = plan.start_serving();
        let mut client = server.client();
        assert_eq!(client.call(&["GET", "after"]), bulk(&value));
        assert_eq!(client.call(&["GET", "again"]), bulk("v"));
    });
}

/// There is a lot of space, but no room for the name of another file.
#[test]
fn a_file_system_without_room_for_files_is_reported_needs_namespaces() {
    in_namespaces(|| {
        const FILES_MAX: u64 = 60;
        let directory = TempDir::new().unwrap();
        let options = format!("size=64m,nr_inodes={FILES_MAX}");
        let mounted = Mounted::with(&directory.path().join("m"), &options);
        let plan =
            Plan::alone(&mounted.0.join("data")).with_flags(&["--log-max", "1MiB", "--disk-reserve", "8MiB"]);
        let server = plan.start_serving();
        let problem = |name: &str| server.has_problem(name, "");
        assert!(problem("disk-low").contains(" more files (`df -i`)"));
        let mut number = 0;
        while File::create(mounted.0.join(format!("f{number}"))).is_ok() {
            number += 1;
        }
        let mut client = server.client();
        wait_closely("a refusal", || {
            let answer = set(&mut client, "k", &"v".repeat(100_000));
            answer.starts_with("OOM disk").then_some(())
        });
        assert!(problem("disk-full").contains("cannot have more files"));
        (0..number).for_each(|number| std::fs::remove_file(mounted.0.join(format!("f{number}"))).unwrap());
        wait_for_service(&mut client, "k", "v");
    });
}

#[test]
fn a_server_starts_again_and_again_without_a_free_byte_needs_namespaces() {
    in_namespaces(|| {
        let directory = TempDir::new().unwrap();
        let mounted = Mounted::new(&directory.path().join("m"), 64 << 20);
        let plan =
            Plan::alone(&mounted.0.join("data")).with_flags(&["--log-max", "4MiB", "--disk-reserve", "8MiB"]);
        let mut server = plan.start_serving();
        assert_eq!(set(&mut server.client(), "k", "v"), "OK");
        for _ in 0..3 {
            mounted.fill_but(0);
            server.kill();
            mounted.fill_but(0);
            server = plan.start_serving();
            assert_eq!(server.client().call(&["GET", "k"]), bulk("v"));
        }
    });
}

/// Three servers, each with its own small disk.
struct SmallDisks {
    // Dropped before the disks, which cannot be unmounted while the servers run.
    cluster: Cluster,
    disks: Vec<Mounted>,
    _directory: TempDir,
}

impl SmallDisks {
    fn start() -> Self {
        let directory = TempDir::new().unwrap();
        let mut cluster = Cluster::start_with(3, &["--log-max", "1MiB", "--disk-reserve", "4MiB"]);
        let mut disks = Vec::new();
        for at in 0..3 {
            cluster.take(at).kill();
            let disk = Mounted::new(&directory.path().join(format!("disk{at}")), 32 << 20);
            cluster.plans[at].data = disk.0.join("data");
            disks.push(disk);
        }
        cluster.start_all();
        cluster.leader();
        Self { cluster, disks, _directory: directory }
    }

    fn client(&self, at: usize) -> Client {
        self.cluster.server(at).client()
    }

    /// Waits until all servers have the same state.
    #[track_caller]
    fn converge(&self) {
        eventually("one state", || {
            let state = |at: usize| {
                let server = self.cluster.server(at);
                (server.info("raft_applied"), server.info("quorate_digest"), server.info("quorate_disk_full"))
            };
            let first = state(0);
            first.2 == "0" && state(1) == first && state(2) == first
        });
    }
}

/// Enough to use more than the log segments that exist already.
fn write_a_megabyte(client: &mut Client, prefix: &str) {
    let value = "x".repeat(10_000);
    for number in 0..100 {
        assert_eq!(set(client, &format!("{prefix}{number}"), &value), "OK");
    }
}

#[test]
fn one_full_disk_does_not_affect_clients_and_two_are_reported_needs_namespaces() {
    in_namespaces(|| {
        let small = SmallDisks::start();
        let leader = small.cluster.leader();
        let [one, other] = [(leader + 1) % 3, (leader + 2) % 3];
        let mut clients = [0, 1, 2].map(|at| small.client(at));

        small.disks[one].fill_but(0);
        write_a_megabyte(&mut clients[other], "a");
        write_a_megabyte(&mut clients[one], "b");
        assert_eq!(clients[one].call(&["GET", "a99"]), clients[leader].call(&["GET", "a99"]));
        eventually("the shortage", || clients[one].info("quorate_disk_full") == "1");
        assert_ne!(clients[one].info("quorate_disk_held_bytes"), "0");

        // With two full disks, there is no majority with room.
        for at in [leader, one, other] {
            let full = [(&small.disks[one], 0), (&small.disks[other], 1 << 20)];
            let refused = wait_for_refusal(&mut clients[at], &full, &format!("c{at}"));
            let names = [one, other].map(|at| format!("of server {}", at + 1));
            assert!(names.iter().any(|name| refused.contains(name)), "{refused}");
            assert_eq!(clients[at].call(&["EXISTS", "a0"]), Frame::Integer(1));
            assert_eq!(clients[at].call(&["DEL", &format!("b{at}")]), Frame::Integer(1));
        }
        small.disks[other].make_room();
        wait_for_service(&mut clients[leader], "d", "v");
        small.disks[one].make_room();
        small.converge();

        // If only the leader's disk is full, a server with room takes over.
        let full = small.cluster.leader();
        small.disks[full].fill_but(0);
        eventually("another leader", || small.cluster.leader() != full);
        for client in &mut clients {
            wait_for_service(client, "e", &"x".repeat(10_000));
            write_a_megabyte(client, "f");
        }
        assert_ne!(small.cluster.leader(), full);
        small.disks[full].make_room();
        small.converge();
    });
}

#[test]
fn the_leader_dies_while_all_disks_are_full_needs_namespaces() {
    in_namespaces(|| {
        let mut small = SmallDisks::start();
        let leader = small.cluster.leader();
        let other = small.cluster.other(leader);
        let mut client = small.client(other);
        write_a_megabyte(&mut client, "a");
        let full: Vec<_> = small.disks.iter().map(|disk| (disk, 0)).collect();
        wait_for_refusal(&mut client, &full, "b");
        assert_eq!(client.call(&["DEL", "a0"]), Frame::Integer(1));
        small.cluster.take(leader).kill();
        let answer = wait_for("a leader", || {
            let answer = text(&client.call(&["GET", "a1"]));
            (!answer.starts_with("CLUSTERDOWN")).then_some(answer)
        });
        assert_eq!(answer.len(), 10_000);
        small.disks.iter().for_each(Mounted::make_room);
        eventually("service", || set(&mut client, "b", "w") == "OK");
        small.cluster.restart(leader);
        small.converge();
        assert_eq!(client.call(&["DBSIZE"]), Frame::Integer(100));
    });
}

#[test]
fn a_transaction_of_large_answers_about_the_server_is_refused() {
    let server = Server::alone(&["--client-memory-max", "64MiB"]);
    let mut others: Vec<Client> = (0..200).map(|_| server.client()).collect();
    assert!(others.iter_mut().all(|client| text(&client.call(&["PING"])) == "PONG"));
    let mut client = server.client();
    for command in [&b"*1\r\n$4\r\nINFO\r\n"[..], b"*2\r\n$6\r\nCLIENT\r\n$4\r\nLIST\r\n"] {
        assert_eq!(client.call(&["MULTI"]), ok());
        assert_eq!(text(&client.call(&["SET", "k", "v"])), "QUEUED");
        client.send_raw(&command.repeat(10_000));
        assert!((0..10_000).all(|_| text(&client.receive().unwrap()) == "QUEUED"));
        let answer = text(&client.call(&["EXEC"]));
        assert!(
            answer.starts_with("EXECABORT") && answer.ends_with("send such commands without MULTI"),
            "{answer}"
        );
        assert_eq!(client.call(&["EXISTS", "k"]), Frame::Integer(0));
    }
}

/// Many libraries ask for them when they connect.
#[test]
fn the_descriptions_of_all_commands_cost_little() {
    let server = Server::alone(&["--client-memory-max", "64MiB"]);
    let mut client = server.client();
    let used = |client: &mut Client| -> f64 {
        ["used_cpu_user", "used_cpu_sys"].map(|field| client.info(field).parse::<f64>().unwrap()).iter().sum()
    };
    for version in ["2", "3"] {
        client.call(&["HELLO", version]);
        let first = client.call(&["COMMAND"]);
        let before = used(&mut client);
        assert!((0..100).all(|_| client.call(&["COMMAND"]) == first));
        let seconds = used(&mut client) - before;
        assert!(seconds < 0.5, "{seconds} s for 100 times COMMAND");
    }
}
