//! All tests of the MIT course, in its order.

use crate::lab::raft::{part_2a, part_2b, part_2b_counts, part_2c, part_2c_wild, part_2d};
use crate::lab::service::{memory, part_3a, part_3b, rsm};
use crate::lab::{Scenario, Verdict};

const fn test(
    name: &'static str,
    servers: usize,
    details: &'static str,
    script: fn(u64) -> Verdict,
) -> Scenario {
    Scenario { name, servers, details, script }
}

/// The tests, with one row for each.
pub const SCENARIOS: &[Scenario] = &[
    // This test measures memory, so it runs first: after other tests, the process holds memory that it does
    // not use.
    test(
        "kvsrv-MemPutManyClients",
        1,
        "100,000 clients write once and disappear: at most 200 bytes of memory per client",
        memory::many_clients,
    ),
    // Part 2A.
    test(
        "InitialElection2A",
        3,
        "one leader is elected, and it stays while nothing happens",
        part_2a::initial_election,
    ),
    test(
        "ReElection2A",
        3,
        "the leader is disconnected and returns; without a majority there is no leader",
        part_2a::re_election,
    ),
    test(
        "ManyElections2A",
        7,
        "9 rounds with 3 random servers disconnected: there is always a leader",
        part_2a::many_elections,
    ),
    // Part 2B.
    test(
        "BasicAgree2B",
        3,
        "3 commands get the indexes 1 to 3, none before it was proposed",
        part_2b::basic_agree,
    ),
    test(
        "RPCBytes2B",
        3,
        "10 commands of 5,000 bytes are sent to each follower only once",
        part_2b_counts::rpc_bytes,
    ),
    test(
        "FollowerFailure2B",
        3,
        "followers fail one by one; without a majority nothing commits",
        part_2b::follower_failure,
    ),
    test(
        "LeaderFailure2B",
        3,
        "leaders fail one by one; without a majority nothing commits",
        part_2b::leader_failure,
    ),
    test("FailAgree2B", 3, "a follower returns, and all agree on 7 commands", part_2b::fail_agree),
    test(
        "FailNoAgree2B",
        5,
        "3 servers are disconnected: nothing commits; then they return, and all agree",
        part_2b::fail_no_agree,
    ),
    test(
        "ConcurrentStarts2B",
        3,
        "5 simultaneous commands in one term all commit",
        part_2b::concurrent_starts,
    ),
    test("Rejoin2B", 3, "an old leader with 3 uncommitted commands returns", part_2b::rejoin),
    test("Backup2B", 5, "logs that differ in 50 entries are repaired quickly", part_2b::backup),
    test(
        "Count2B",
        3,
        "the number of messages for an election, for 10 commands and for an idle second",
        part_2b_counts::count,
    ),
    // Part 2C.
    test("Persist12C", 3, "all servers restart, then leaders, then a follower", part_2c::persist_1),
    test("Persist22C", 5, "5 rounds in which different servers crash", part_2c::persist_2),
    test(
        "Persist32C",
        3,
        "a leader and a follower crash while the third server is disconnected",
        part_2c::persist_3,
    ),
    test(
        "Figure82C",
        5,
        "1,000 rounds in which the leader crashes (figure 8 of the Raft paper)",
        part_2c::figure_8,
    ),
    test("UnreliableAgree2C", 5, "49 times 5 simultaneous commands, unreliable", part_2c::unreliable_agree),
    test(
        "Figure8Unreliable2C",
        5,
        "1,000 rounds in which leaders are disconnected; later, replies are seconds late",
        part_2c_wild::figure_8_unreliable,
    ),
    test(
        "ReliableChurn2C",
        5,
        "3 clients and 20 rounds of disconnections, crashes and restarts",
        part_2c_wild::reliable_churn,
    ),
    test("UnreliableChurn2C", 5, "the same, unreliable", part_2c_wild::unreliable_churn),
    // Part 2D.
    test(
        "SnapshotBasic2D",
        3,
        "30 rounds with a snapshot every 10 entries; the log stays below 2,000 bytes",
        part_2d::basic,
    ),
    test("SnapshotInstall2D", 3, "a server that was disconnected needs a snapshot", part_2d::install),
    test("SnapshotInstallUnreliable2D", 3, "the same, unreliable", part_2d::install_unreliable),
    test("SnapshotInstallCrash2D", 3, "a server that crashed needs a snapshot", part_2d::install_crash),
    test("SnapshotInstallUnCrash2D", 3, "the same, unreliable", part_2d::install_unreliable_crash),
    test(
        "SnapshotAllCrash2D",
        3,
        "all servers crash 5 times; the commit index never goes back",
        part_2d::all_crash,
    ),
    test("SnapshotInit2D", 3, "all servers crash twice after a snapshot", part_2d::init),
    // Part 3A: 3 rounds of 5 s of load unless the description says otherwise.
    test("Basic3A", 5, "1 client", part_3a::basic),
    test("Speed3A", 3, "1 client sends 1,000 appends one after the other", part_3a::speed),
    test("Concurrent3A", 5, "5 clients", part_3a::concurrent),
    test("Unreliable3A", 5, "5 clients, unreliable", part_3a::unreliable),
    test(
        "UnreliableOneKey3A",
        3,
        "5 clients append 10 times to one key, unreliable",
        part_3a::unreliable_one_key,
    ),
    test(
        "OnePartition3A",
        5,
        "the majority continues; requests to the minority wait and complete after the repair",
        part_3a::one_partition,
    ),
    test("ManyPartitionsOneClient3A", 5, "1 client, partitions", part_3a::many_partitions_one_client),
    test("ManyPartitionsManyClients3A", 5, "5 clients, partitions", part_3a::many_partitions_many_clients),
    test("PersistOneClient3A", 5, "1 client, all servers restart", part_3a::persist_one_client),
    test("PersistConcurrent3A", 5, "5 clients, all servers restart", part_3a::persist_concurrent),
    test(
        "PersistConcurrentUnreliable3A",
        5,
        "5 clients, restarts, unreliable",
        part_3a::persist_concurrent_unreliable,
    ),
    test("PersistPartition3A", 5, "5 clients, restarts, partitions", part_3a::persist_partition),
    test(
        "PersistPartitionUnreliable3A",
        5,
        "5 clients, restarts, partitions, unreliable",
        part_3a::persist_partition_unreliable,
    ),
    test(
        "PersistPartitionUnreliableLinearizable3A",
        7,
        "15 clients, restarts, partitions, unreliable, random keys",
        part_3a::persist_partition_unreliable_linearizable,
    ),
    // Part 3B.
    test(
        "SnapshotRPC3B",
        3,
        "a server misses 50 writes, returns, and is then needed for the majority",
        part_3b::rpc,
    ),
    test(
        "SnapshotSize3B",
        3,
        "800 calls on one key: log below 8,000 bytes, snapshot below 500 bytes",
        part_3b::size,
    ),
    test("Speed3B", 3, "1,000 appends one after the other", part_3b::speed),
    test("SnapshotRecover3B", 5, "1 client, restarts", part_3b::recover),
    test("SnapshotRecoverManyClients3B", 5, "20 clients, restarts", part_3b::recover_many_clients),
    test("SnapshotUnreliable3B", 5, "5 clients, unreliable", part_3b::unreliable),
    test("SnapshotUnreliableRecover3B", 5, "5 clients, unreliable, restarts", part_3b::unreliable_recover),
    test(
        "SnapshotUnreliableRecoverConcurrentPartition3B",
        5,
        "5 clients, unreliable, restarts, partitions",
        part_3b::unreliable_recover_partition,
    ),
    test(
        "SnapshotUnreliableRecoverConcurrentPartitionLinearizable3B",
        7,
        "15 clients, unreliable, restarts, partitions, random keys",
        part_3b::unreliable_recover_partition_linearizable,
    ),
    // The additions of 2025.
    test("rsm-Basic4A", 3, "10 submits", rsm::basic),
    test("rsm-Concurrent4A", 3, "50 simultaneous submits", rsm::concurrent),
    test("rsm-LeaderFailure4A", 3, "the leader stops and returns", rsm::leader_failure),
    test(
        "rsm-LeaderPartition4A",
        3,
        "100 submits to a disconnected leader all complete after the repair",
        rsm::leader_partition,
    ),
    test("rsm-RestartReplay4A", 3, "100 submits survive a restart of all servers", rsm::restart_replay),
    test("rsm-Shutdown4A", 3, "100 pending submits end when all servers stop", rsm::shutdown),
    test(
        "rsm-RestartSubmit4A",
        3,
        "100 pending submits end when all servers stop; 100 more follow the restart",
        rsm::restart_submit,
    ),
    test("rsm-Snapshot4C", 3, "the log stays below twice its limit", rsm::snapshot),
];
