//! A write that takes longer than an election timeout causes no election. This test counts elections instead
//! of time, because other tests run on the same machine.

use std::time::{Duration, Instant};

use quorate_harness::{Client, Cluster, eventually, ok};
use quorate_resp::Frame;

/// Longer than the longest election timeout.
const LASTS: Duration = Duration::from_millis(550);
const WRITES: u64 = 6;
/// A busy machine pauses servers now and then. Without keepalives, nearly every write causes an election.
const ELECTIONS_MAX: u64 = 2;
/// The first statements of a script, and the statements that it then repeats.
type Work = [&'static str; 2];
const COUNTING: Work = ["local n = 0", "n = n + 1"];
/// In a debug build, this work takes several times as long as it is charged for. Otherwise, the script's
/// budget would end before an election timeout.
const UNPACKING: Work = ["local t = {} for i = 1, 7900 do t[i] = i end", "local n = unpack(t)"];
/// More repetitions would be refused. On a fast machine, these repetitions take less than [`LASTS`].
const UNPACKING_MAX: u128 = 4_900;

/// Runs a script, and returns how long that took.
fn run(client: &mut Client, [first, repeated]: Work, repetitions: u128) -> Duration {
    let begun = Instant::now();
    let text =
        format!("{first} for i = 1, {repetitions} do {repeated} end redis.call('incr', 'runs') return 1");
    assert_eq!(client.call(&["EVAL", &text, "0"]), Frame::Integer(1));
    begun.elapsed()
}

/// Runs a script on the leader while no server works on anything else, and returns how long that took. Each
/// server answers a read when it has applied all earlier writes.
fn run_alone(cluster: &Cluster, repetitions: u128) -> Duration {
    (0..3).for_each(|at| drop(cluster.server(at).client().call(&["GET", "runs"])));
    run(&mut cluster.server(cluster.leader()).client(), UNPACKING, repetitions)
}

#[test]
fn a_long_write_costs_no_leader_its_office() {
    let cluster = Cluster::start_with(3, &["--request-timeout", "60s", "--election-hold", "60s"]);
    // Debug builds are slower, and so is a busy machine.
    let mut repetitions = 10;
    let mut took = run_alone(&cluster, repetitions);
    while took < LASTS / 4 {
        repetitions *= 2;
        took = run_alone(&cluster, repetitions);
    }
    let repetitions = UNPACKING_MAX.min(repetitions * LASTS.as_micros() / took.as_micros());
    let before = cluster.term();
    let times: Vec<Duration> = (0..WRITES).map(|_| run_alone(&cluster, repetitions)).collect();
    let elections = cluster.term() - before;
    println!("{elections} elections during {times:?}");
    assert!(elections <= ELECTIONS_MAX, "{elections} elections during {times:?}");
}

/// Without a rest after each job, one or two writes of another client run for each.
const TURNS_MIN: usize = 4;

#[test]
fn batch_jobs_leave_others_their_turn() {
    const JOBS: usize = 6;
    /// Each job is charged for 0.4 seconds, and rests for as long, however fast the machine is.
    const REPETITIONS: u128 = 15_000_000;
    let cluster = Cluster::start_with(3, &["--request-timeout", "60s", "--election-hold", "60s"]);
    let port = cluster.plans[0].port;
    let (mut job, mut other) = (Client::connect(port), Client::connect(port));
    let written = std::thread::scope(|scope| {
        let jobs = scope.spawn(move || {
            for _ in 0..JOBS {
                run(&mut job, COUNTING, REPETITIONS);
            }
        });
        let mut written = 0;
        while !jobs.is_finished() {
            assert_eq!(other.call(&["SET", "k", "v"]), ok());
            written += 1;
        }
        jobs.join().unwrap();
        written
    });
    println!("{written} writes during {JOBS} jobs");
    assert!(written >= TURNS_MIN * JOBS, "{written} writes during {JOBS} jobs");
}

/// The connection of a job that rests has nothing left to do.
#[test]
fn a_job_that_ends_while_it_rests_leaves_no_connection_behind() {
    let cluster = Cluster::start(1);
    let server = cluster.server(0);
    let mut job = server.client();
    for _ in 0..2 {
        run(&mut job, COUNTING, 5_000_000);
        assert_eq!(server.client().call(&["SET", "k", "v"]), ok());
    }
    // Other clients have written since the first script, so the job has to rest after this script.
    run(&mut job, COUNTING, 5_000_000);
    drop(job);
    eventually("the end of its connection", || server.info("connected_clients") == "1");
}
