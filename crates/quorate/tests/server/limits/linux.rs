//! What a server needs from Linux: the memory that is really available, no huge pages, and its own binary.

use quorate_harness::{
    Cluster, Plan, Preload, binary, bulk, eventually, ok, run, run_suggested, suggested, text, wait_for,
};
use quorate_resp::Frame;
use tempfile::TempDir;

#[test]
fn the_data_stops_growing_while_other_programs_have_filled_the_machine_needs_preloading() {
    let directory = TempDir::new().unwrap();
    let meminfo = directory.path().join("meminfo");
    let leave_available = |mib: u64| {
        let next = meminfo.with_extension("next");
        std::fs::write(&next, format!("MemTotal: {} kB\nMemAvailable: {} kB\n", 16 << 20, mib << 10))
            .unwrap();
        std::fs::rename(next, &meminfo).unwrap();
    };
    leave_available(1_024);
    let plan = Plan::alone(&directory.path().join("data"));
    let server = plan.start_with(Preload::SmallMachine(&meminfo));
    server.serving();
    let mut client = server.client();
    let status = || run(&["status", "--servers", &server.address()], b"").1;
    assert_eq!(client.call(&["MSET", "a", "1", "b", "2"]), ok(), "a busy machine is no shortage");

    leave_available(100);
    let refusal = wait_for("a refusal", || {
        Some(client.call(&["APPEND", "a", "1"])).filter(|it| matches!(it, Frame::Error(_)))
    });
    assert!(text(&refusal).starts_with("OOM "), "{refusal:?}");
    let said = wait_for("the cause", || {
        Some(status()).filter(|said| said.contains("the machine has nearly no memory left"))
    });
    assert!(said.contains("Stop other programs"), "{said}");
    assert_eq!(client.call(&["GET", "b"]), bulk("2"));

    leave_available(1_024);
    eventually("room", || client.call(&["SET", "c", "3"]) == ok());
    eventually("the end of the problem", || !status().contains("no memory left"));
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
