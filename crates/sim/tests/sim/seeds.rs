//! Runs numbered seeds, and seeds that once failed, with an explanation. (A change of the options that a seed
//! draws changes all its runs. So a regression test should set its own options.)

use std::collections::BTreeMap;

use quorate_sim::checks::degraded_servers::Degradation;
use quorate_sim::report::trace::Trace;
use quorate_sim::run::options::{FaultOptions, NO_SNAPSHOTS, Options};
use quorate_sim::run::{Report, SERVED_QUICKLY_MIN, run};
use quorate_sim::world::prng::Prng;
use quorate_sim::world::schedule::{MS, SECOND};

use crate::support::{first_of, numbered, passed};

fn passed_as_drawn(seed: u64) -> Report {
    let report = run(seed, Trace::default());
    if let Some(violation) = &report.violation {
        panic!("seed {seed}: {violation}\n  replay: quorate-sim run --seed {seed} --trace");
    }
    assert!(report.simulated >= 30 * SECOND, "seed {seed} was too short");
    report
}

fn passes(seeds: impl IntoIterator<Item = u64>) {
    for seed in seeds {
        passed_as_drawn(seed);
    }
}

/// Runs seeds with changed options.
fn passes_with(seeds: impl IntoIterator<Item = u64>, change: impl Fn(&mut Options)) {
    for seed in seeds {
        passed(seed, &change);
    }
}

#[test]
fn numbered_seeds_pass_and_most_serve_again_quickly() {
    let seeds = first_of(10, 1..=100);
    let quick = seeds.iter().filter(|seed| passed_as_drawn(**seed).has_served_quickly()).count();
    let quick_min = (SERVED_QUICKLY_MIN * seeds.len() as f64) as usize;
    assert!(quick >= quick_min, "{quick} of {} seeds", seeds.len());
}

/// No election begins, and each large write succeeds and crosses each link once.
#[test]
fn large_writes_on_slow_links_cause_no_election() {
    passes_with(1..=4, |options| {
        *options = options.without_faults();
        options.slow_down_links(&mut Prng::new(options.faults_last));
    });
}

#[test]
fn large_writes_on_slow_links_are_safe_during_faults() {
    passes_with(numbered(1..=3), |options| options.slow_down_links(&mut Prng::new(options.faults_last)));
}

/// A Clerk has two deletions of one key in progress when its session expires, and sends both again in a new
/// session. The history once gave both new names to the first deletion, so the second one seemed never to
/// have run. (Seed 20188; here with a single key and clocks that jump by hours.)
#[test]
fn two_deletions_of_one_key_change_their_session_together() {
    passes_with(8..=11, |options| {
        options.nodes = 3;
        options.faults_last = 8 * SECOND;
        options.faults = FaultOptions {
            clock_jump: Some(300 * MS),
            clock_jump_ms: 7_200_000,
            partition: Some(500 * MS),
            lasts_min: 100 * MS,
            lasts_max: 300 * MS,
            ..FaultOptions::default()
        };
        options.workload.clerks = 20;
        options.workload.pipelined_clients = 0;
        options.workload.append_keys = 0;
        options.workload.mixed_keys = 1;
        options.workload.reads = 0.0;
        options.workload.think_max = 2 * MS;
        options.workload.padding_max = 0;
    });
}

/// The logs never reach their limit, but would take long to apply again.
#[test]
fn servers_also_take_snapshots_so_that_they_start_quickly() {
    for seed in numbered(1..=4) {
        let report = passed(seed, |options| {
            options.host.log_bytes_max = NO_SNAPSHOTS;
            options.faults.flags.replay_work_max = Some(2_000);
        });
        assert!(report.counts.snapshots >= 10, "seed {seed}: {} snapshots", report.counts.snapshots);
    }
}

/// A forwarded write arrives twice, and both copies get into one entry. The leader accepts the first, which
/// fills its memory, and refuses the second. The simulator once confused the write with its refused
/// duplicate. (Seed 70019.)
#[test]
fn a_refused_copy_of_a_write_is_not_the_write_itself() {
    passes_with(1..=4, |options| {
        options.nodes = 3;
        options.faults_last = 8 * SECOND;
        options.faults = FaultOptions::default();
        options.faults.flags.memory_bytes_max = Some(4_000);
        options.network.duplication = 0.5;
        options.network.delay_min = 50;
        options.network.delay_max = 60;
        options.host.wake_max = 5 * MS;
    });
}

/// A follower acknowledges an entry and loses its data directory before the acknowledgement arrives. The
/// leader is right to commit the entry, but the durability check once counted only the remaining disks. (Seed
/// 20.)
#[test]
fn a_directory_lost_after_its_acknowledgement_is_no_violation() {
    passes_with(1..=12, |options| {
        options.nodes = 3;
        options.faults_last = 4 * SECOND;
        options.faults =
            FaultOptions { wipe: Some(2 * SECOND), lasts_max: 100 * MS, ..FaultOptions::default() };
        options.network = options.network.without_faults();
        options.host.slow_sync = 0.3;
        options.host.sync_slow = 300 * MS;
        options.workload.think_max = 5 * MS;
    });
}

/// A value is set and deleted again, with unknown outcomes. The order of the log leads the search through a
/// state that it has seen. The search must still follow that order, or it gives up.
#[test]
fn the_search_follows_the_log_through_known_states() {
    passes_with(20..=22, |options| {
        options.nodes = 3;
        options.faults_last = 4 * SECOND;
        options.faults =
            FaultOptions { wipe: Some(2 * SECOND), lasts_max: 100 * MS, ..FaultOptions::default() };
        options.network = options.network.without_faults();
        options.network.delay_min = 5 * MS;
        options.network.delay_max = 60 * MS;
        options.workload.think_max = 5 * MS;
    });
}

/// Each kind of fault occurs in some of the seeds, and none in all of them.
#[test]
fn the_swarm_draws_every_fault() {
    let mut drawn: BTreeMap<String, u32> = BTreeMap::new();
    let seeds = 400;
    for seed in 1..=seeds {
        let options =
            serde_json::to_value(Options::swarm(&mut Prng::new(seed))).expect("options are plain data");
        for part in ["network", "host", "faults", "workload"] {
            let fields = options[part].as_object().expect("a part is an object");
            for (name, value) in fields {
                let is_off =
                    matches!(value.as_str(), Some("off")) || value.as_f64() == Some(0.0) || value.is_null();
                *drawn.entry(format!("{part}.{name}")).or_default() += u32::from(!is_off);
            }
        }
    }
    let faults = [
        "network.tail",
        "network.loss",
        "network.duplication",
        "network.reorder",
        "network.corruption",
        "host.slow_sync",
        "host.crash_at_effect",
        "faults.process_crash",
        "faults.power_crash",
        "faults.all_crash",
        "faults.leader_crash",
        "faults.pause",
        "faults.partition",
        "faults.odd_cuts",
        "faults.link_reset",
        "faults.clock_jump",
        "faults.slow_disk",
        "faults.slow_node",
        "faults.full_disk",
        "faults.rot",
        "faults.crash_again",
        "faults.sync_failure",
        "faults.wipe",
        "faults.lost",
        "faults.clients_first",
        "workload.impatient",
        "workload.readers",
        "workload.connection_cut",
        "workload.death",
        "workload.request_loss",
        "workload.answer_loss",
    ];
    for fault in faults {
        let count = *drawn.get(fault).unwrap_or_else(|| panic!("{fault} is no option"));
        assert!((20..=300).contains(&count), "{fault} is drawn in {count} of {seeds} seeds");
    }
}

/// Bits really flip, and the servers that find the damage do not start, while the others continue.
#[test]
fn servers_find_flipped_bits() {
    let mut refused = 0;
    for seed in 1..=10 {
        let report = passed(seed, |options| {
            options.nodes = 5;
            options.faults_last = 10 * SECOND;
            options.faults = FaultOptions {
                rot: Some(500 * MS),
                process_crash: Some(500 * MS),
                lasts_max: 100 * MS,
                ..FaultOptions::default()
            };
        });
        refused += report.counts.refusals;
    }
    assert!(refused > 5, "{refused} servers refused to start on damage");
}

/// Most of the log is kept only for other servers. A server that starts without it must not forget a promise.
#[test]
fn servers_start_without_a_damaged_segment_that_their_snapshot_covers() {
    let mut dropped = 0;
    for seed in 1..=4 {
        let report = passed(seed, |options| {
            (options.nodes, options.faults_last) = (5, 6 * SECOND);
            options.host.segment_bytes = 1 << 10;
            (options.host.log_bytes_max, options.host.log_tail_bytes) = (3_000, 1 << 20);
            options.faults = FaultOptions {
                rot: Some(SECOND),
                process_crash: Some(300 * MS),
                lasts_max: 100 * MS,
                ..FaultOptions::default()
            };
            options.faults.flags.rot_hits_log = true;
        });
        dropped += report.counts.dropped_segments;
    }
    assert!(dropped > 0, "no server has started without a damaged segment");
}

/// All servers restart in turn, and some find damage on their disks. Those servers must not start, so the
/// remaining servers must not be restarted.
#[test]
fn a_server_with_a_damaged_disk_ends_a_rolling_restart() {
    passes_with(1..=8, |options| {
        options.nodes = 3;
        options.spares = 0;
        options.faults_last = 4 * SECOND;
        options.faults = FaultOptions {
            rot: Some(500 * MS),
            ailment: Some(Degradation::LongReplay),
            ..FaultOptions::default()
        };
    });
}

/// Two of five servers have lost their data directories, and two others shut down just before the faults end.
/// They finished after it and returned only seconds later, which the simulator wrongly reported as a failure
/// of the cluster. (Seed 501552.)
#[test]
fn a_server_that_shuts_down_after_the_faults_returns_at_once() {
    passes([501_552]);
}

/// A client retried its numbered `BLPOP` on another server, which had discarded the sequence number in the
/// meantime. The key then got an element, and the client got an error about the number.
#[test]
fn a_client_that_waits_gets_no_error_about_a_discarded_number() {
    passes([2_000_002_177]);
}

/// The leader restarted so quickly that it won the election, and accepted no write while it applied its log.
#[test]
fn a_leader_that_replays_its_log_hands_over() {
    passes([1_311_000_679]);
}

/// While memory was full, clients sent commands again through another server. One copy was refused, and the
/// other one ran later: after the client had its answer, or after the next command of the pipeline.
#[test]
fn a_refused_command_does_not_run_later() {
    passes([2_000_020_469, 2_000_022_365]);
}

/// A client imports from a running source again and again, while servers fail.
#[test]
fn nothing_expires_during_an_import() {
    passes_with(numbered(501..=504), |options| options.workload.moves = true);
}

/// A leader that had just started, and had just begun to remove the other voter, took the time from its own
/// clock, which was hours ahead.
#[test]
fn a_change_that_may_be_undone_does_not_decide_what_time_it_is() {
    passes([2_000_000_797]);
}

/// A server lost power for good, and no other server had anything to send to it. In the simulator, its
/// connections never ended, and its subscribers were counted until the end.
#[test]
fn a_server_that_has_gone_has_no_subscribers() {
    passes([2_000_002_256]);
}

/// A client gave up before the cluster had agreed to report changes to it, and the simulator expected the
/// reports.
#[test]
fn a_client_expects_only_the_news_it_was_promised() {
    passes([2_000_001_614]);
}

/// A follower without the latest entries told the new leader a time that the previous leader had set back. So
/// deadlines came 12 ms early.
#[test]
fn a_new_leader_learns_the_time_from_those_with_its_whole_log() {
    passes([2_000_044_339]);
}

/// While a server received a snapshot, the clients wrote more than the simulated logs could hold for it. So
/// it needed another one, again and again.
#[test]
fn a_server_that_needs_snapshots_catches_up_when_clients_write_less() {
    passes([2_000_054_506]);
}

/// The leader had just started, and the server that knew how much time had passed was about to leave. That
/// server left before the leader asked it.
#[test]
fn a_server_tells_the_time_before_it_leaves() {
    passes([2_000_071_687]);
}

/// All voters had restarted, so a leader took the time from the wall clocks. It wrote nothing, and the next
/// leader continued from this time, which the simulator mistook for a second jump.
#[test]
fn a_leader_continues_the_time_of_one_that_wrote_nothing() {
    passes([2_000_064_114]);
}

/// A server became the only member and restarted before that was committed. No other server could tell it the
/// time any more.
#[test]
fn the_only_member_restarts_and_takes_the_time_from_its_clock() {
    passes([2_000_080_233]);
}

/// The only voter restarted and was elected in term 39. The simulator had forgotten when the first of these
/// terms began.
#[test]
fn the_time_may_jump_after_many_terms() {
    passes([2_000_081_288]);
}

/// A session had expired, so a command got an error instead of the entry that it waited for. The next command
/// got that entry.
#[test]
fn an_entry_is_late_for_the_command_that_waited_for_it() {
    passes([2_000_090_175]);
}

/// A server started with an older copy of its data directory. It got answers to what the previous process had
/// asked, and ignored them.
#[test]
fn late_answers_do_not_count_for_an_older_copy() {
    passes([2_000_093_694, 2_000_094_033]);
}

/// A server had been frozen for 3 s, and told the new leader what its clocks had shown before. So deadlines
/// came 3 s late.
#[test]
fn a_server_that_was_frozen_tells_the_time_of_now() {
    passes([2_000_093_967]);
}

/// Entries of term 7 were lost. The simulator mistook them for the latest entries, and so it skipped most
/// timestamps after them.
#[test]
fn lost_entries_do_not_hide_later_timestamps() {
    passes([2_000_101_566]);
}

/// The clock of a leader jumped by an hour before it knew how much time had passed. It had compared the
/// others' clocks with its own, so they all seemed to have jumped.
#[test]
fn a_leader_whose_clock_jumps_takes_the_time_of_the_others() {
    passes([2_000_111_068]);
}

/// The leader left the cluster, and the only other server had just restarted. So the time was taken from a
/// wrong clock.
#[test]
fn the_time_does_not_leave_with_the_leader() {
    passes([2_000_111_653]);
}

/// A cluster of one server voted again at each tick, so it had no leader if a sync of its disk took longer.
#[test]
fn a_single_server_with_a_slow_disk_leads() {
    passes_with(1..=4, |options| {
        options.nodes = 1;
        options.faults_last = 5 * SECOND;
        options.faults = FaultOptions::default();
        options.host.sync_min = 25 * MS;
        options.host.sync_max = 40 * MS;
        options.workload.think_max = 50 * MS;
    });
}

/// `MULTI`, `SELECT`, `INCR`, `EXEC` had run, and the relay learned that from `ONCE … DISCARD` after two
/// crashes. It forgot the `SELECT`.
#[test]
fn a_transaction_that_was_settled_keeps_its_database() {
    passes([61_226_094]);
}

/// A server restarted to load each snapshot that it had downloaded. The leader never heard of that, and
/// offered its next snapshot instead of the entries that it had kept.
#[test]
fn a_server_that_restarts_for_a_snapshot_catches_up() {
    passes([1_226_100_015]);
}

/// The check of the order of waiting clients counted a client that the frontend had found disconnected.
#[test]
fn a_disconnected_client_loses_its_place_among_those_that_wait() {
    passes([1_226_201_214]);
}

/// A read from the disk was once as large as an append. With appends of one entry, a restarted server then
/// never caught up with the clients.
#[test]
fn a_restarted_server_catches_up_although_appends_are_tiny() {
    passes_with([1_226_800_781], |options| {
        (options.faults.flags.append_bytes_max, options.host.log_memory_bytes) = (Some(1), 0);
    });
}

/// A leader that had just started took the time from a report that had waited for two seconds behind a large
/// message. No server can know the age of a report, so the check allows for the time that the leader waited.
#[test]
fn a_report_of_the_time_may_wait_on_a_slow_link() {
    passes([1_227_003_380]);
}

/// The reader of the change feed compared the dump of a document with the text that a change had brought.
#[test]
fn the_reader_of_changes_tells_the_dump_of_a_document_from_its_text() {
    passes([1_232_000_283, 1_232_000_921]);
}

/// Two servers crashed during a `WATCH`, and one during the transaction behind it. The relay stopped only the
/// `WATCH`, and retried the transaction without its watched keys.
#[test]
fn a_transaction_is_stopped_together_with_its_watch() {
    passes([1_233_000_925]);
}

/// Two of three servers were removed and kept running. The simulated proxy chose a server at random for each
/// attempt, and never the only member. The real proxy finds that member with its health checks.
#[test]
fn a_relay_finds_the_only_member_among_removed_servers() {
    passes([1_237_000_303]);
}

#[test]
fn databases_keep_their_own_limits_and_policies() {
    for seed in numbered(1..=20) {
        passed(seed, |options| {
            (options.workload.tenants, options.faults_last) = (true, 8 * SECOND);
        });
    }
}

#[test]
fn two_applications_never_get_the_same_database() {
    for seed in numbered(1..=20) {
        passed(seed, |options| {
            (options.workload.applications, options.faults_last) = (true, 8 * SECOND);
        });
    }
}

#[test]
fn short_connections_share_sessions_and_lose_no_write() {
    for seed in numbered(1..=20) {
        passed(seed, |options| {
            (options.workload.passers_by, options.faults_last) = (4, 8 * SECOND);
        });
    }
}

#[test]
fn servers_scrub_their_files_while_tools_report_backups() {
    for seed in numbered(1..=20) {
        passed(seed, |options| {
            options.faults_last = 8 * SECOND;
            options.faults.rot = Some(2 * SECOND);
            options.faults.flags.scrub_interval_ms = 20;
            options.workload.archives = true;
            options.workload.backup_notes = true;
        });
    }
}

fn with_neighbours(options: &mut Options) {
    options.workload.neighbours = true;
    options.faults_last = 8 * SECOND;
}

#[test]
fn quiet_clients_wait_for_a_bounded_amount_of_work() {
    passes_with(numbered(1..=20), with_neighbours);
}

/// The simulated operator asks a slow leader for a change of the members between two of its steps. The leader
/// then also proposed waiting writes, with the time of its last step.
#[test]
fn writes_that_are_proposed_with_a_change_of_members_have_the_current_time() {
    passes_with([1_500_060_006, 1_500_060_154], with_neighbours);
}

/// A restarted server applied small entries exactly as fast as clients wrote them, and so never got ready.
#[test]
fn writers_are_slowed_down_for_a_backlog_of_few_bytes() {
    passes_with([1_500_344_019], |options| {
        with_neighbours(options);
        options.workload.transactions = 6;
        options.host.script_lasts = MS;
    });
}

/// A disk has space again, and its server hears of that before it has retried the waiting write.
#[test]
fn a_server_learns_that_its_waiting_write_has_found_space() {
    passes_with([1_500_090_436], with_neighbours);
}

#[test]
fn searches_are_complete_and_linearizable() {
    for seed in numbered(1..=20) {
        passed(seed, |options| {
            (options.workload.searches, options.faults_last) = (true, 8 * SECOND);
        });
    }
}
