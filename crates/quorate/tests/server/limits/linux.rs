//! What a server needs from Linux: the memory that is really available, no huge pages, and its own binary.

use std::path::Path;
use std::time::Duration;

use quorate_harness::{
    Cluster, Plan, Preload, Server, binary, bulk, eventually, ok, run, run_suggested, suggested, text,
    try_for, wait_for, words,
};
use quorate_resp::Frame;
use tempfile::TempDir;

/// Writes the file that a server reads instead of `/proc/meminfo`.
fn leave_available_of(meminfo: &Path, total_mib: u64, mib: u64) {
    let next = meminfo.with_extension("next");
    std::fs::write(&next, format!("MemTotal: {} kB\nMemAvailable: {} kB\n", total_mib << 10, mib << 10))
        .unwrap();
    std::fs::rename(next, meminfo).unwrap();
}

fn leave_available(meminfo: &Path, mib: u64) {
    leave_available_of(meminfo, 16 << 10, mib);
}

fn start_on_a_busy_machine(plan: &Plan, meminfo: &Path) -> Server {
    leave_available(meminfo, 1_024);
    let server = plan.start_with(Preload::SmallMachine(meminfo));
    server.serving();
    server
}

#[test]
fn the_data_stops_growing_while_other_programs_have_filled_the_machine_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(&directory.path().join("data"));
    let meminfo = directory.path().join("meminfo");
    let server = start_on_a_busy_machine(&plan, &meminfo);
    let mut client = server.client();
    let status = || run(&["status", "--servers", &server.address()], b"").1;
    assert_eq!(client.call(&["MSET", "a", "1", "b", "2"]), ok(), "a busy machine is no shortage");

    leave_available(&meminfo, 100);
    let refusal = wait_for("a refusal", || {
        Some(client.call(&["APPEND", "a", "1"])).filter(|it| matches!(it, Frame::Error(_)))
    });
    assert!(text(&refusal).starts_with("OOM "), "{refusal:?}");
    let said = wait_for("the cause", || {
        Some(status()).filter(|said| said.contains("the machine has nearly no memory left"))
    });
    assert!(said.contains("Stop other programs"), "{said}");
    assert_eq!(client.call(&["GET", "b"]), bulk("2"));

    leave_available(&meminfo, 1_024);
    eventually("room", || client.call(&["SET", "c", "3"]) == ok());
    eventually("the end of the problem", || !status().contains("no memory left"));
}

#[test]
fn the_default_limit_follows_the_memory_and_the_disk_needs_preloading() {
    // No disk has room for the data beside three logs of the second size.
    for (total_mib, log_max, limit_mib) in
        [(2_048, "1MiB", 1_365), (2_048, "100000GiB", 1_024), (2_040, "1MiB", 1_020)]
    {
        let directory = TempDir::new().unwrap();
        let meminfo = directory.path().join("meminfo");
        leave_available_of(&meminfo, total_mib, total_mib);
        let plan = Plan::alone(&directory.path().join("data")).with_flags(&["--log-max", log_max]);
        let server = plan.start_with(Preload::SmallMachine(&meminfo));
        server.serving_at_newest_level();
        assert_eq!(server.number("maxmemory"), limit_mib << 20, "{total_mib} MiB, --log-max {log_max}");
        let mut client = server.client();
        let setting = Frame::Array(vec![bulk("maxmemory"), bulk(&(limit_mib << 20).to_string())]);
        assert_eq!(client.call(&words("CONFIG GET maxmemory")), setting);
        client.call_all(&["CONFIG SET maxmemory-policy allkeys-lru", "SET k v"]);
        assert_eq!(server.number("maxmemory"), limit_mib << 20);
        client.call_all(&["CONFIG SET maxmemory 1gb", "SET k v"]);
        assert_eq!(server.number("maxmemory"), 1 << 30);
    }
}

#[test]
fn workers_that_never_confirm_cannot_fill_a_server_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let plan = Plan::alone(&directory.path().join("data"));
    let meminfo = directory.path().join("meminfo");
    let server = start_on_a_busy_machine(&plan, &meminfo);
    let mut client = server.client();
    let fill = "for job = 1, 10000 do redis.call('xadd', 'queue', job .. '-0', 'job', job) end";
    assert_eq!(client.call(&["EVAL", fill, "0"]), Frame::Null);
    client.call_all(&["XGROUP CREATE queue workers 0"]);
    leave_available(&meminfo, 100);
    eventually("a full memory", || text(&client.call(&["SET", "k", "v"])).starts_with("OOM "));

    let read = words("XREADGROUP GROUP workers one COUNT 10 STREAMS queue >");
    let reads = (0..1_000).take_while(|_| matches!(client.call(&read), Frame::Array(_))).count();
    assert!((1..500).contains(&reads), "{reads} reads");
    client.is_refused(&read, "OOM ");

    let proxy = Server::proxy(&server.address(), &[]);
    assert_eq!(proxy.client().call(&words("XACK queue workers 1-0 2-0")), Frame::Integer(2));
    drop(proxy);
    server.kill();
    let server = plan.start_with(Preload::SmallMachine(&meminfo));
    server.serving();
    let Frame::Array(pending) = server.client().call(&words("XPENDING queue workers")) else {
        panic!("no summary")
    };
    assert_eq!(pending[0], Frame::Integer(10 * reads as i64 - 2), "the replay refuses the same reads");
    assert_eq!(server.client().call(&["DEL", "queue"]), Frame::Integer(1));
}

/// Regression: removals copied the whole set while a snapshot kept its old version.
#[test]
fn removals_wait_for_a_snapshot_that_has_no_room_for_more_old_versions_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let [meminfo, slow] = ["meminfo", "slow"].map(|name| directory.path().join(name));
    // The server may grow by 64 MiB, and then by 20 MiB, of which a snapshot gets a part.
    leave_available_of(&meminfo, 256, 96);
    let plan = Plan::alone(&directory.path().join("data")).with_flags(&[
        "--log-max",
        "1GiB",
        "--request-timeout",
        "30s",
    ]);
    let mut command = plan.command();
    Preload::SmallMachine(&meminfo).add_to(&mut command);
    Preload::SlowDisk(&slow).add_to(&mut command);
    let server = plan.start_as(&mut command);
    server.serving();
    let mut client = server.client();
    let fill = "for n = 1, 10000 do redis.call('sadd', 'set', ARGV[1] .. '-' .. n .. ('x'):rep(92)) end";
    for part in 0..40 {
        assert_eq!(client.call(&["EVAL", fill, "0", &part.to_string()]), Frame::Null);
    }
    leave_available_of(&meminfo, 256, 52);
    std::fs::write(&slow, "").unwrap();
    assert_eq!(text(&client.call(&["BGSAVE"])), "Background saving started");
    let is_writing = || server.number("quorate_snapshots_taken") == 0;
    // Each call copies up to 5 MB.
    let remove = "return #redis.call('spop', 'set', 4000)";
    let mut left = 400_000;
    while is_writing() && left > 0 {
        assert_eq!(client.call(&["EVAL", remove, "0"]), Frame::Integer(4_000));
        left -= 4_000;
    }
    std::fs::remove_file(&slow).unwrap();
    eventually("the snapshot", || !is_writing());
    assert!(server.number("quorate_snapshot_paused_ms") > 0);
    assert_eq!(client.call(&["SCARD", "set"]), Frame::Integer(left));
}

/// The leaves of the stream move into smaller allocations, which cannot reuse their scattered pages.
#[test]
fn quick_removals_all_over_a_stream_leave_no_freed_pages_in_the_process() {
    let directory = TempDir::new().unwrap();
    let server = Plan::alone(directory.path()).start();
    server.serving();
    let mut client = server.client();
    let mut repeat = |command: &str, parts: u32| {
        let script = format!("for n = ARGV[1] * 5000, ARGV[1] * 5000 + 4999 do redis.call({command}) end");
        for part in 0..parts {
            assert_eq!(client.call(&["EVAL", &script, "0", &part.to_string()]), Frame::Null);
        }
    };
    // The stream has about 70 MB.
    repeat("'xadd', 'jobs', '1-' .. n, 'job', ('x'):rep(60)", 200);
    let filled = server.number("used_memory_rss");
    repeat("'xdel', 'jobs', '1-' .. n * 618033 % 1000000", 40);
    assert_eq!(client.call(&["XLEN", "jobs"]), Frame::Integer(800_000));
    // The peak depends on the speed of the machine. By default, jemalloc would keep the pages for 10 s.
    let shrunk = try_for(Duration::from_secs(3), || {
        let growth = server.number("used_memory_rss").saturating_sub(filled);
        if growth < 35_000_000 { Ok(()) } else { Err(growth) }
    });
    assert_eq!(shrunk, Ok(()));
}

#[test]
fn a_server_uses_no_transparent_huge_pages() {
    let directory = TempDir::new().unwrap();
    let server = Plan::alone(directory.path()).start();
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid().as_raw_nonzero())).unwrap();
    assert!(status.contains("THP_enabled:\t0\n"), "{status}");
}

/// A server that is rebuilt from an old copy of its directory restarts itself.
#[test]
fn a_server_restarts_itself_after_a_package_manager_has_replaced_its_program() {
    let mut cluster = Cluster::start(3);
    let directory = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (plan, program) = (cluster.plans[2].clone(), directory.path().join("quorate"));
    let old = plan.data.with_extension("old");
    cluster.take(2).stop();
    crate::failures::rebuilt::copy(&plan.data, &old);
    cluster.restart(2);
    assert_eq!(cluster.server(2).client().call(&["SET", "k", "v"]), ok());
    cluster.take(2).stop();
    std::fs::remove_dir_all(&plan.data).unwrap();
    std::fs::rename(old, &plan.data).unwrap();

    // A binary from `QUORATE_TEST_BINARY` may be on another file system.
    std::fs::hard_link(binary(), &program).or_else(|_| std::fs::copy(binary(), &program).map(drop)).unwrap();
    let server = plan.start_as(&mut plan.command_of(&program));
    std::fs::remove_file(&program).unwrap();
    let notice =
        wait_for("the advice", || Some(server.info("quorate_notice")).filter(|it| it.contains("rebuild")));
    run_suggested(suggested(&notice));
    server.has_logged("this server restarts");
    assert_eq!(server.client().call(&["GET", "k"]), bulk("v"));
}
