//! All deliberate bugs. If a bug has occurred in another database, the description of the bug names that
//! database in brackets.

use std::sync::LazyLock;

use super::{Bug, Sabotage, conditions, costly_writes};
use crate::run::options::Options;
use crate::world::prng::Prng;

mod storage;

/// A bug in the code under test. That code asks at run time whether the bug with this name is switched on.
const fn named(name: &'static str, about: &'static str, conditions: fn(&mut Options, &mut Prng)) -> Sabotage {
    Sabotage { name, about, bug: Bug::Named, conditions }
}

/// Every deliberate bug.
pub static SABOTAGES: LazyLock<Vec<Sabotage>> = LazyLock::new(|| [PROTOCOLS, storage::BUGS].concat());

/// Bugs in consensus, the state machine, the gateway and the relays.
const PROTOCOLS: &[Sabotage] = &[
    named(
        "commit-without-majority",
        "an entry is committed without a majority of five servers (openraft#1802)",
        conditions::large,
    ),
    named(
        "promise-not-kept",
        "a server promises not to run a write that crashes servers, and runs it",
        costly_writes::poison_for_some,
    ),
    named(
        "promise-after-run",
        "a server promises not to run a write that crashes servers, although it has run it",
        costly_writes::poison_for_some,
    ),
    named(
        "promise-of-old-program",
        "a server whose version is too old to be asked counts as one that has promised",
        costly_writes::poison_and_old_program,
    ),
    named(
        "first-write-blamed",
        "a server records the first write of an entry, whichever write has crashed it",
        costly_writes::poison_for_all,
    ),
    named(
        "verdict-kept-secret",
        "the operator lets one server skip a write, and the others do not hear of it",
        costly_writes::poison_and_loss,
    ),
    named(
        "commit-old-term",
        "an entry of an old term is committed by counting copies (figure 8 of the paper)",
        conditions::figure_eight,
    ),
    named("vote-before-sync", "a vote is sent before it is durable (NodeDB#161)", conditions::light),
    named(
        "term-before-sync",
        "a server uses a term before it is durable (NodeDB#161)",
        conditions::slow_disks,
    ),
    named(
        "stale-acknowledgement",
        "an acknowledgement from an earlier term counts because its index matches (etcd raft)",
        conditions::late_acknowledgements,
    ),
    named(
        "older-write",
        "the end of an older write marks later data at the same index as durable",
        conditions::slow_disks,
    ),
    named("leader-before-sync", "the leader counts its own copy before its sync", conditions::slow_disks),
    named(
        "read-without-round",
        "a read is served without a round of heartbeats (d-engine#381)",
        conditions::reads,
    ),
    named(
        "read-before-own-commit",
        "a new leader serves reads before it has committed an entry of its term (etcd#20418)",
        conditions::reads,
    ),
    named(
        "read-joins-round",
        "a read joins a round whose messages have already been sent",
        conditions::reads,
    ),
    named("old-echo", "the reply to an earlier round counts", conditions::late_reads),
    named(
        "answer-confirms-next-round",
        "a reply also confirms the round after its own",
        conditions::late_reads,
    ),
    named(
        "request-without-majority",
        "a follower's request counts although two servers are no majority",
        conditions::reads_in_a_minority,
    ),
    named(
        "handover-within-zone",
        "a leader in the preferred zone hands over to another server there",
        conditions::leader_zone,
    ),
    named("old-process-reply", "a read reply from before a restart counts", conditions::short_lives),
    named(
        "timeout-drawn-once",
        "rivals do not give way, and the election timeout is randomized only once (openraft#1838, fluree/db#1845)",
        conditions::same_start,
    ),
    named(
        "silent-pre-vote",
        "a rejected pre-vote does not report the newer term (openraft#1796)",
        conditions::lost_servers,
    ),
    named(
        "timeout-never-longer",
        "candidates with slow disks never wait longer for votes",
        conditions::slow_votes,
    ),
    named("heartbeat-behind-sync", "heartbeats wait for the leader's disk", conditions::slow_syncs),
    named(
        "heartbeat-behind-late-ticks",
        "the heartbeats of a busy leader become as rare as its ticks",
        conditions::busy_leader,
    ),
    named("echo-behind-sync", "replies to heartbeats wait for the follower's disk", conditions::slow_syncs),
    named(
        "campaign-for-broken-way",
        "a closed connection to the leader starts an election without a pre-vote",
        conditions::broken_ways,
    ),
    named(
        "spared-for-ever",
        "a follower that the majority does not need gets nothing, even if the others stop answering",
        conditions::light,
    ),
    named(
        "next-below-match",
        "the next index of a follower falls to its match index (raft-rs#557)",
        conditions::late_messages,
    ),
    named(
        "impossible-values",
        "terms, clocks and entries of other servers are not checked",
        conditions::bad_memory,
    ),
    named(
        "level-without-request",
        "new formats are used as soon as all servers support them, so that no server can go back",
        conditions::upgrades,
    ),
    named(
        "received-is-durable",
        "entries count as stored although a follower has them only in memory",
        conditions::power_cuts,
    ),
    named("repeat-without-reply", "a resent command is skipped without a reply", conditions::resends),
    named("reply-before-effect", "a reply is recorded before the command has run", conditions::resends),
    named("waiters-left", "clients wait forever when their leader loses leadership", conditions::elections),
    named(
        "leave-in-flight",
        "a server stops while clients are still waiting for replies",
        conditions::leaving,
    ),
    named("local-expiry", "sessions expire by the local clock", conditions::wrong_clocks),
    named(
        "time-of-wall-clocks",
        "replicated time is what the wall clocks of a majority show, so it jumps and stands still with them (etcd#12291)",
        conditions::wrong_clocks,
    ),
    named("one-clock", "replicated time follows the clock of the leader alone", conditions::wrong_clocks),
    named(
        "hurried-time",
        "wall clocks that are ahead speed the replicated time up by half a millisecond per second, so keys \
         expire early",
        conditions::corrected_clocks,
    ),
    named(
        "old-clock",
        "a new leader assigns a timestamp although it does not know how much time has passed",
        conditions::idle_clients,
    ),
    named(
        "time-leaves-with-member",
        "a new leader removes a server without asking it how much time has passed, although no other server knows it",
        conditions::short_memberships,
    ),
    named(
        "time-leaves-with-leader",
        "a leader leaves although the others have restarted and do not know how much time has passed",
        conditions::leaving_leaders,
    ),
    named(
        "impatient-alone",
        "the only server of a cluster votes again at each tick, so that it never leads if its disk is slower",
        conditions::alone,
    ),
    named(
        "clock-of-last-tick",
        "a server that was frozen tells a new leader what its clocks showed before the freeze",
        conditions::frozen_servers,
    ),
    named(
        "lost-server-ignored",
        "a leader stays although another server reaches a server that the leader cannot reach",
        conditions::lost_name,
    ),
    named(
        "full-disk-leads",
        "a leader with a full disk stays if it does not hear a server that has restarted",
        conditions::full_disk_and_cut_link,
    ),
    named(
        "ready-before-replay",
        "a server says that it is ready before it has applied its log, so the next server restarts too early",
        conditions::long_replay,
    ),
    named(
        "long-reads-at-once",
        "a server is busy with a long read for so long that the others think it is dead",
        conditions::long_reads,
    ),
    named(
        "memory-limit-of-leader",
        "the memory limit of the leader counts, not that of a majority",
        conditions::little_memory,
    ),
    named(
        "memory-left-ignored",
        "the data grows although a server has no memory left",
        conditions::no_memory_left,
    ),
    named(
        "memory-left-of-the-dead",
        "a server that had no memory left stops writes after its death",
        conditions::no_memory_left,
    ),
    named(
        "memory-limit-creeps",
        "the limit follows the writes that exceed it, although a server has no memory left",
        conditions::no_memory_left,
    ),
    named(
        "restart-before-snapshot",
        "a server without room for a snapshot starts again before it has stored it",
        conditions::no_room_for_snapshots,
    ),
    named(
        "local-limit",
        "a limit is read from a local setting when a command is applied",
        conditions::different_flags,
    ),
    named(
        "memory-limit-at-apply",
        "the memory limit is checked when a command is applied",
        conditions::short_memory,
    ),
    named(
        "own-victims",
        "each server chooses the keys that it evicts (Redis replicas with `replica-ignore-maxmemory no`)",
        conditions::evictions,
    ),
    named("own-hash-seed", "each server has its own seed for the hashes of the keys", conditions::light),
    named(
        "own-random-choices",
        "each server chooses the members that SPOP removes",
        conditions::transactions,
    ),
    named("script-half-done", "a script that exceeds its budget is not undone", conditions::transactions),
    named("script-budget-of-server", "one server gives scripts a smaller budget", conditions::transactions),
    named(
        "messages-skipped",
        "a server that has skipped a part of the log keeps its subscribers",
        conditions::subscribers,
    ),
    named(
        "last-waiter-first",
        "of the clients that wait for an element, the last one gets it first",
        conditions::visitors,
    ),
    named(
        "element-dropped",
        "a client continues to wait although it was given an element",
        conditions::visitors,
    ),
    named(
        "message-dropped",
        "a subscriber misses a message if it has not read the one before",
        conditions::visitors,
    ),
    named(
        "change-unreported",
        "clients are not told of the first key that has changed",
        conditions::visitors,
    ),
    named(
        "subscription-untold",
        "the other servers are not told of some subscriptions",
        conditions::visitors,
    ),
    named(
        "restart-unnoticed",
        "a server counts the subscribers of an earlier process whose data directory is lost",
        conditions::lost_subscribers,
    ),
    named("told-too-early", "a client is told of a change before it has the old value", conditions::visitors),
    named(
        "paused-write-overtaken",
        "during CLIENT PAUSE, a client's reads do not wait for its writes",
        conditions::visitors,
    ),
    named(
        "repeats-renumbered",
        "a client that continues its session sends its commands under new numbers",
        conditions::regulars,
    ),
    named(
        "watched-keys-forgotten",
        "a client continues its transaction on another server, and does not say that it has watched keys",
        conditions::regulars,
    ),
    named("repeats-unnumbered", "a relay sends commands again without their numbers", conditions::relayed),
    named(
        "number-used-again",
        "a relay uses the number of a command that it has given up for another one",
        conditions::relayed,
    ),
    named(
        "transaction-without-beginning",
        "a relay continues a transaction on another server without its MULTI",
        conditions::relayed,
    ),
    named(
        "settings-forgotten",
        "a relay continues on another server in another database",
        conditions::relayed,
    ),
    named("settings-outlive-reset", "a relay answers RESET and keeps the settings", conditions::relayed),
    named("answers-not-withheld", "a relay ignores CLIENT REPLY", conditions::relayed),
    named(
        "temporary-errors-passed-on",
        "an application gets errors after which another server would have answered",
        conditions::relayed,
    ),
    named(
        "new-entries-from-now",
        "a relay sends XREAD with $ again, and misses what was added before",
        conditions::relayed,
    ),
    named(
        "missed-changes-forgiven",
        "a relay does not tell a client that caches keys that its connection has ended",
        conditions::relayed,
    ),
    named(
        "missed-messages-forgiven",
        "a relay subscribes again by itself, and the client does not know that it has missed messages",
        conditions::relayed,
    ),
    named(
        "stopped-commands-not-settled",
        "a relay says that a command has not run, although it has not made sure of that",
        conditions::relayed,
    ),
    named(
        "watch-stopped-alone",
        "after two crashes, a relay stops a WATCH, and retries its transaction without it",
        conditions::short_connections,
    ),
    named(
        "dead-servers-blamed",
        "a relay believes that a command has made servers close the connection, although they have died",
        conditions::relayed,
    ),
    named(
        "answers-presumed",
        "a client that has sent a command is believed to have all earlier answers",
        conditions::regulars,
    ),
    named(
        "producers-forgotten",
        "a stream forgets which entries its producers have sent",
        conditions::visitors,
    ),
    named(
        "group-position-lost",
        "a consumer group forgets which entries it has received, as after a failover of Redis",
        conditions::regulars,
    ),
    named("claim-too-early", "XREADGROUP CLAIM takes entries before they are idle", conditions::extensions),
    named(
        "claim-without-timer",
        "a consumer waits on although an entry has become idle",
        conditions::few_claimers,
    ),
    named("trim-before-ack", "XADD ACKED removes entries that are not acknowledged", conditions::extensions),
    named(
        "document-half-changed",
        "a change of two values in a JSON document sometimes keeps only one",
        conditions::extensions,
    ),
    named(
        "filter-seed-of-server",
        "each server hashes the items of a Bloom filter differently",
        conditions::extensions,
    ),
    named(
        "field-deadline-of-server",
        "fields of hashes expire by the clock of each server",
        conditions::transactions,
    ),
    named(
        "changes-counted-locally",
        "the positions of changes differ from server to server, so a reader that goes to another server \
         misses changes",
        conditions::transactions,
    ),
    named(
        "wait-not-ended",
        "a command that has waited in vain may still take an element through another server",
        conditions::slow_regulars,
    ),
    named(
        "expiry-during-import",
        "keys expire although the command that extends their TTLs is still on its way from the source",
        conditions::imports,
    ),
    named(
        "archive-of-received-entries",
        "an archive gets all entries that a server has received, committed or not",
        conditions::archives,
    ),
    named(
        "archive-only-in-memory",
        "only the server that an archiver asks knows the archive, so no one misses it after a restart",
        conditions::archives,
    ),
    named(
        "late-report-revives-archive",
        "a report of an archiver that was still on its way brings back an archive that the operator has ended",
        conditions::archives,
    ),
    named(
        "refusal-not-final",
        "a command that was refused for lack of memory or disk space may still run, because another copy of it is on its way",
        conditions::refusals,
    ),
    named(
        "last-command-first",
        "the last command of a client that had to wait runs first",
        conditions::relayed,
    ),
    named(
        "element-for-the-gone",
        "a waiting client that has gone gets an element, because its socket thread has not reported the end yet",
        conditions::socket_threads,
    ),
    named("watch-forgotten", "EXEC does not know which keys its client has watched", conditions::visitors),
    named(
        "keys-by-local-clock",
        "keys expire by the clock of the server that is asked (RedisRaft)",
        conditions::leases,
    ),
    named(
        "watch-by-index",
        "WATCH compares log indexes, although an entry holds commands of many clients",
        conditions::crowded_entries,
    ),
    named(
        "long-writes-together",
        "scripts of many clients run without a pause between them, and the leader is silent meanwhile",
        costly_writes::long_scripts,
    ),
    named(
        "silent-while-busy",
        "a server sends no keepalives during a long write, so it loses its leadership",
        costly_writes::very_long_scripts,
    ),
    named(
        "arriving-bytes-ignored",
        "the bytes of a large entry on a slow link are no keepalive, so an election begins",
        costly_writes::slow_links,
    ),
    named("timeout-in-transit", "a write times out while its bytes arrive", costly_writes::slow_links),
    named("resend-in-transit", "a write is sent again while its bytes arrive", costly_writes::slow_links),
    named("resent-without-watch", "a resent transaction ignores its WATCH", conditions::transactions),
    named(
        "write-without-permission",
        "a write runs although its user has lost the permission since it was checked",
        conditions::guests,
    ),
    named(
        "read-without-permission",
        "a read runs although its user has lost the permission since it was checked",
        conditions::guests,
    ),
    named(
        "refused-left-out",
        "a refused write leaves a gap in its server's sequence",
        conditions::short_memory,
    ),
    named("held-write-promised", "a write that waits for disk space is acknowledged", conditions::full_disks),
    named(
        "compaction-under-held",
        "the log is compacted below writes that wait for disk space",
        conditions::full_logs,
    ),
    Sabotage {
        name: "refused-after-send",
        about: "a command that was sent is reported as \"not executed\" (TiDB's blind retries)",
        bug: Bug::Named,
        conditions: conditions::long_partitions,
    },
    Sabotage {
        name: "refused-on-resend",
        about: "a command that will be resent is reported as \"not executed\" (consul#2893)",
        bug: Bug::Named,
        conditions: conditions::long_partitions,
    },
    named("gateway-gap", "the writes of a server are applied with a gap", conditions::elections),
    named("gateway-floor", "a server treats its oldest open write as finished", conditions::light),
    named("empty-folder-votes", "a server that lost its data directory votes", conditions::wiped_folders),
    named(
        "older-folder-votes",
        "a server with an old copy of its data directory votes",
        conditions::older_folders,
    ),
    named("report-of-later-state", "a server reports the digest of a later state", conditions::comparisons),
    named("reports-of-any-check", "digests of different log positions are compared", conditions::comparisons),
    named(
        "change-in-one-step",
        "voters change without a joint configuration (Raft's single-server changes, 2015)",
        conditions::members,
    ),
    named("commit-by-incoming", "only the new voters decide in a joint configuration", conditions::members),
    named("learner-counts", "a learner counts as a voter", conditions::members),
    named("change-left-to-others", "a new leader does not complete a membership change", conditions::members),
    named(
        "silent-without-vote",
        "a server that is losing its vote never becomes a candidate, even if it is needed (figure 4.6 of the thesis)",
        conditions::few_members,
    ),
    named(
        "transfer-to-laggard",
        "leadership is transferred to a server that lacks entries",
        conditions::members,
    ),
    named("snapshot-without-members", "a snapshot lacks the membership", conditions::members_in_snapshots),
];
