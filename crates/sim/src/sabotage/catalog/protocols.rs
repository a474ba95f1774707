//! Deliberate bugs in consensus, the state machine, the gateway and the relays.

use crate::sabotage::{conditions, costly_writes};

bugs! {
    /// an entry is committed without a majority of five servers (openraft#1802)
    "commit-without-majority": Clusters(conditions::large), seed 1;
    /// a server promises not to run a write that crashes servers, and runs it
    "promise-not-kept": Clusters(costly_writes::poison_for_some);
    /// a server promises not to run a write that crashes servers, although it has run it
    "promise-after-run": Clusters(costly_writes::poison_for_some);
    /// a server records the first write of an entry, whichever write has crashed it
    "first-write-blamed": Clusters(costly_writes::poison_for_all), seed 2;
    /// the operator lets one server skip a write, and the others do not hear of it
    "verdict-kept-secret": Clusters(costly_writes::poison_and_loss), seed 1;
    /// a leader that has stopped at a write which crashes servers does not send its snapshot
    "stopped-leader-keeps-snapshot": Clusters(costly_writes::poison_and_short_logs), seed 5;
    /// a leader that has stopped at a write which crashes servers does not replace its damaged snapshot
    "stopped-leader-keeps-damage": Clusters(costly_writes::poison_and_damage), seed 11;
    /// an entry of an old term is committed by counting copies (figure 8 of the paper)
    "commit-old-term": Clusters(conditions::figure_eight);
    /// a vote is sent before it is durable (NodeDB#161)
    "vote-before-sync": Clusters(conditions::light), seed 1;
    /// a server uses a term before it is durable (NodeDB#161)
    "term-before-sync": Clusters(conditions::slow_disks);
    /// an acknowledgement from an earlier term counts because its index matches (etcd raft)
    "stale-acknowledgement": Clusters(conditions::late_acknowledgements);
    /// the end of an older write marks later data at the same index as durable
    "older-write": Clusters(conditions::slow_disks);
    /// the leader counts its own copy before its sync
    "leader-before-sync": Clusters(conditions::slow_disks), seed 1;
    /// a read is served without a round of heartbeats (d-engine#381)
    "read-without-round": Clusters(conditions::reads);
    /// a new leader serves reads before it has committed an entry of its term (etcd#20418)
    "read-before-own-commit": Clusters(conditions::reads);
    /// a read joins a round whose messages have already been sent
    "read-joins-round": Clusters(conditions::reads);
    /// the reply to an earlier round counts
    "old-echo": Clusters(conditions::late_reads);
    /// a follower's request counts although two servers are no majority
    "request-without-majority": Clusters(conditions::reads_in_a_minority), seed 32;
    /// a leader in the preferred zone hands over to another server there
    "handover-within-zone": Clusters(conditions::leader_zone), seed 1;
    /// a read reply from before a restart counts
    "old-process-reply": Clusters(conditions::short_lives);
    /// rivals do not give way, and the election timeout is randomized only once (openraft#1838,
    /// fluree/db#1845)
    "timeout-drawn-once": Clusters(conditions::same_start), seed 2;
    /// a rejected pre-vote does not report the newer term (openraft#1796)
    "silent-pre-vote": Clusters(conditions::lost_servers);
    /// candidates with slow disks never wait longer for votes
    "timeout-never-longer": Clusters(conditions::slow_votes), seed 1;
    /// heartbeats wait for the leader's disk
    "heartbeat-behind-sync": Clusters(conditions::slow_syncs), seed 1;
    /// the heartbeats of a busy leader become as rare as its ticks
    "heartbeat-behind-late-ticks": Clusters(conditions::busy_leader), seed 2;
    /// replies to heartbeats wait for the follower's disk
    "echo-behind-sync": Clusters(conditions::slow_syncs), seed 1;
    /// a closed connection to the leader starts an election without a pre-vote
    "campaign-for-broken-way": Clusters(conditions::broken_ways), seed 1;
    /// a follower that the majority does not need gets nothing, even if the others stop answering
    "spared-for-ever": Clusters(conditions::light);
    /// the next index of a follower falls to its match index (raft-rs#557)
    "next-below-match": Clusters(conditions::late_messages);
    /// terms, clocks and entries of other servers are not checked
    "impossible-values": Clusters(conditions::bad_memory);
    /// new formats are used as soon as all servers support them, so that no server can go back
    "level-without-request": Clusters(conditions::upgrades);
    /// a cluster that is stopped during its founding begins at the lowest format level
    "founded-at-lowest-level": Clusters(conditions::interrupted_founding), seed 3;
    /// a restarted leader repeats the founding with its newer format level, so that no server can go back
    "founded-again": Clusters(conditions::upgrade_after_founding), seed 4;
    /// an old format level stays for as long as a server of the previous release leads
    "old-leader-stays": Clusters(conditions::old_level), seed 1;
    /// writes that were checked for a newer format level run at an old one
    "old-level-takes-writes": Clusters(conditions::old_level), seed 6;
    /// an old format level is raised although the data then exceeds the memory limit
    "raise-ignores-memory": Clusters(conditions::old_level_with_full_memory), seed 35;
    /// entries count as stored although a follower has them only in memory
    "received-is-durable": Clusters(conditions::power_cuts);
    /// a resent command is skipped without a reply
    "repeat-without-reply": Clusters(conditions::resends);
    /// a reply is recorded before the command has run
    "reply-before-effect": Clusters(conditions::resends);
    /// clients wait forever when their leader loses leadership
    "waiters-left": Clusters(conditions::elections);
    /// a server stops while clients are still waiting for replies
    "leave-in-flight": Clusters(conditions::leaving), seed 1;
    /// sessions expire by the local clock
    "local-expiry": Clusters(conditions::wrong_clocks), seed 1;
    /// replicated time is what the wall clocks of a majority show, so it jumps and stands still with them
    /// (etcd#12291)
    "time-of-wall-clocks": Clusters(conditions::wrong_clocks), seed 1;
    /// replicated time follows the clock of the leader alone
    "one-clock": Clusters(conditions::wrong_clocks), seed 1;
    /// wall clocks that are ahead speed the replicated time up by half a millisecond per second, so keys
    /// expire early
    "hurried-time": Clusters(conditions::corrected_clocks), seed 1;
    /// a new leader assigns a timestamp although it does not know how much time has passed
    "old-clock": Clusters(conditions::idle_clients), seed 1;
    /// a new leader removes a server without asking it how much time has passed, although no other server
    /// knows it
    "time-leaves-with-member": Clusters(conditions::short_memberships);
    /// a leader leaves although the others have restarted and do not know how much time has passed
    "time-leaves-with-leader": Clusters(conditions::leaving_leaders), seed 1;
    /// the only server of a cluster votes again at each tick, so that it never leads if its disk is slower
    "impatient-alone": Clusters(conditions::alone);
    /// a server that was frozen tells a new leader what its clocks showed before the freeze
    "clock-of-last-tick": Clusters(conditions::frozen_servers);
    /// a leader stays although another server reaches a server that the leader cannot reach
    "lost-server-ignored": Clusters(conditions::lost_name);
    /// a leader with a full disk stays if it does not hear a server that has restarted
    "full-disk-leads": Clusters(conditions::full_disk_and_cut_link), seed 1;
    /// a server says that it is ready before it has applied its log, so the next server restarts too early
    "ready-before-replay": Clusters(conditions::long_replay);
    /// a server is busy with a long read for so long that the others think it is dead
    "long-reads-at-once": Clusters(conditions::long_reads);
    /// the memory limit of the leader counts, not that of a majority
    "memory-limit-of-leader": Clusters(conditions::little_memory);
    /// the data grows although a server has no memory left
    "memory-left-ignored": Clusters(conditions::no_memory_left), seed 1;
    /// a server that had no memory left stops writes after its death
    "memory-left-of-the-dead": Clusters(conditions::no_memory_left), seed 5;
    /// the limit follows the writes that exceed it, although a server has no memory left
    "memory-limit-creeps": Clusters(conditions::no_memory_left), seed 1;
    /// a write that a full memory does not refuse at its start adds data without end
    "hard-limit-ignored": Clusters(conditions::no_memory_left), seed 1;
    /// a server without memory goes on applying while it writes a snapshot
    "old-versions-unbounded": Clusters(conditions::no_memory_left), seed 1;
    /// a server without room for a snapshot starts again before it has stored it
    "restart-before-snapshot": Clusters(conditions::no_room_for_snapshots), seed 1;
    /// a limit is read from a local setting when a command is applied
    "local-limit": Clusters(conditions::different_flags), seed 1;
    /// the memory limit is checked when a command is applied
    "memory-limit-at-apply": Clusters(conditions::short_memory);
    /// each server chooses the keys that it evicts (Redis replicas with `replica-ignore-maxmemory no`)
    "own-victims": Clusters(conditions::evictions);
    /// a database at its limit evicts the keys of other databases
    "other-database-evicted": Clusters(conditions::tenants), seed 1;
    /// an eviction is applied although the policy of its database has changed since it was proposed
    "eviction-overtakes-policy": Clusters(conditions::tenants), seed 1;
    /// the servers have different limits for a database, so they disagree about OOM
    "own-database-limit": Clusters(conditions::tenants), seed 1;
    /// a change of a database's settings runs although it names an older version
    "late-settings-apply": Clusters(conditions::tenants), seed 1;
    /// an application gets the database of another application
    "database-given-twice": Clusters(conditions::applications), seed 1;
    /// a late command adds an application whose user was deleted
    "late-application-added": Clusters(conditions::applications), seed 1;
    /// a changed document keeps its old entry in a search index
    "stale-index-entry": Clusters(conditions::searches), seed 1;
    /// a search returns a key that has expired, but is not removed yet
    "search-finds-expired-key": Clusters(conditions::searches), seed 2;
    /// the build of a search index skips the key between two slices
    "index-build-skips-key": Clusters(conditions::searches), seed 1;
    /// a new TTL moves a document to the end of the hits
    "ttl-reorders-hits": Clusters(conditions::searches), seed 1;
    /// a starting server computes the entries of search indexes from the keys alone
    "start-ignores-index-marks": Clusters(conditions::searches), seed 1;
    /// a long read that waits for its thread sees a later write of its own connection
    "long-read-sees-later-write": Clusters(conditions::searches), seed 1;
    /// each server has its own seed for the hashes of the keys
    "own-hash-seed": Clusters(conditions::light);
    /// each server chooses the members that SPOP removes
    "own-random-choices": Clusters(conditions::transactions);
    /// a script that exceeds its budget is not undone
    "script-half-done": Clusters(conditions::transactions);
    /// one server gives scripts a smaller budget
    "script-budget-of-server": Clusters(conditions::transactions);
    /// a server that has skipped a part of the log keeps its subscribers
    "messages-skipped": Clusters(conditions::subscribers);
    /// of the clients that wait for an element, the last one gets it first
    "last-waiter-first": Clusters(conditions::visitors), seed 1;
    /// a client continues to wait although it was given an element
    "element-dropped": Clusters(conditions::visitors);
    /// a subscriber misses a message if it has not read the one before
    "message-dropped": Clusters(conditions::visitors);
    /// clients are not told of the first key that has changed
    "change-unreported": Clusters(conditions::visitors);
    /// the other servers are not told of some subscriptions
    "subscription-untold": Clusters(conditions::visitors);
    /// a server counts the subscribers of an earlier process whose data directory is lost
    "restart-unnoticed": Clusters(conditions::lost_subscribers), seed 19;
    /// a client is told of a change before it has the old value
    "told-too-early": Clusters(conditions::visitors);
    /// during CLIENT PAUSE, a client's reads do not wait for its writes
    "paused-write-overtaken": Clusters(conditions::visitors);
    /// a client that continues its session sends its commands under new numbers
    "repeats-renumbered": Clusters(conditions::regulars), seed 1;
    /// a client continues its transaction on another server, and does not say that it has watched keys
    "watched-keys-forgotten": Clusters(conditions::regulars), seed 2;
    /// a relay sends commands again without their numbers
    "repeats-unnumbered": Clusters(conditions::relayed), seed 1;
    /// a relay uses the number of a command that it has given up for another one
    "number-used-again": Clusters(conditions::relayed), seed 2;
    /// a relay sends the writes of a subscriber without sequence numbers
    "subscriber-writes-unnumbered": Clusters(conditions::passers_by), seed 1;
    /// a relay loses the element that a blocking command has taken before its timeout was shortened
    "earlier-timeouts-forgotten": Clusters(conditions::passers_by), seed 4;
    /// a relay passes on the refusal of a retry, although the first attempt has run
    "refused-retry-is-final": Clusters(conditions::passers_by), seed 2;
    /// a relay sends ONCE behind a write that must be retried
    "once-overtakes-retry": Clusters(conditions::passers_by), seed 50;
    /// the next client of a spare session begins with the last number of the previous client
    "spare-session-repeats-number": Clusters(conditions::passers_by), seed 1;
    /// a relay sends a write behind a read whose reply is not stored, and a retry of the read sees the write
    "write-overtakes-read": Clusters(conditions::relayed), seed 1;
    /// a server runs the retried read of a client without stored reads although a later write has run
    "retried-read-runs-again": Clusters(conditions::known_replies), seed 2;
    /// a write runs before an earlier write that a server has refused for the moment
    "refused-command-overtaken": Clusters(conditions::relayed_without_leader), seed 1;
    /// a relay continues a transaction on another server without its MULTI
    "transaction-without-beginning": Clusters(conditions::relayed), seed 1;
    /// a relay continues on another server in another database
    "settings-forgotten": Clusters(conditions::relayed), seed 1;
    /// a relay answers RESET and keeps the settings
    "settings-outlive-reset": Clusters(conditions::relayed), seed 1;
    /// a relay ignores CLIENT REPLY
    "answers-not-withheld": Clusters(conditions::relayed), seed 1;
    /// an application gets errors after which another server would have answered
    "temporary-errors-passed-on": Clusters(conditions::relayed), seed 1;
    /// a relay sends XREAD with $ again, and misses what was added before
    "new-entries-from-now": Clusters(conditions::relayed), seed 2;
    /// a relay does not tell a client that caches keys that its connection has ended
    "missed-changes-forgiven": Clusters(conditions::relayed), seed 13;
    /// a relay subscribes again by itself, and the client does not know that it has missed messages
    "missed-messages-forgiven": Clusters(conditions::relayed), seed 2;
    /// a relay says that a command has not run, although it has not made sure of that
    "stopped-commands-not-settled": Clusters(conditions::relayed), seed 3;
    /// after two crashes, a relay stops a WATCH, and retries its transaction without it
    "watch-stopped-alone": Clusters(conditions::short_connections), seed 31;
    /// a relay believes that a command has made servers close the connection, although they have died
    "dead-servers-blamed": Clusters(conditions::relayed), seed 11;
    /// a client that has sent a command is believed to have all earlier answers
    "answers-presumed": Clusters(conditions::regulars);
    /// a server leaves out the items of a reply that it does not send, although a session stores the reply
    "stored-reply-left-out": Clusters(conditions::known_replies), seed 1;
    /// a stream forgets which entries its producers have sent
    "producers-forgotten": Clusters(conditions::visitors);
    /// a consumer group forgets which entries it has received, as after a failover of Redis
    "group-position-lost": Clusters(conditions::regulars);
    /// XREADGROUP CLAIM takes entries before they are idle
    "claim-too-early": Clusters(conditions::extensions), seed 1;
    /// a deleted entry counts as delivered when its consumer reads its pending entries
    "deleted-entry-delivered": Clusters(conditions::known_replies), seed 1;
    /// a consumer waits on although an entry has become idle
    "claim-without-timer": Clusters(conditions::few_claimers), seed 14;
    /// XADD ACKED removes entries that are not acknowledged
    "trim-before-ack": Clusters(conditions::extensions), seed 1;
    /// a change of two values in a JSON document sometimes keeps only one
    "document-half-changed": Clusters(conditions::extensions), seed 1;
    /// each server hashes the items of a Bloom filter differently
    "filter-seed-of-server": Clusters(conditions::extensions), seed 1;
    /// fields of hashes expire by the clock of each server
    "field-deadline-of-server": Clusters(conditions::transactions);
    /// the positions of changes differ from server to server, so a reader that goes to another server misses
    /// changes
    "changes-counted-locally": Clusters(conditions::transactions);
    /// a command that has waited in vain may still take an element through another server
    "wait-not-ended": Clusters(conditions::slow_regulars);
    /// keys expire although the command that extends their TTLs is still on its way from the source
    "expiry-during-import": Clusters(conditions::imports);
    /// an archive gets all entries that a server has received, committed or not
    "archive-of-received-entries": Clusters(conditions::archives);
    /// only the server that an archiver asks knows the archive, so no one misses it after a restart
    "archive-only-in-memory": Clusters(conditions::archives), seed 4;
    /// a report of an archiver that was still on its way brings back an archive that the operator has ended
    "late-report-revives-archive": Clusters(conditions::archives), seed 5;
    /// a command that was refused for lack of memory or disk space may still run, because another copy of it
    /// is on its way
    "refusal-not-final": Clusters(conditions::refusals);
    /// the last command of a client that had to wait runs first
    "last-command-first": Clusters(conditions::relayed);
    /// a waiting client that has gone gets an element, because its socket thread has not reported the end yet
    "element-for-the-gone": Clusters(conditions::socket_threads), seed 6;
    /// EXEC does not know which keys its client has watched
    "watch-forgotten": Clusters(conditions::visitors);
    /// keys expire by the clock of the server that is asked (RedisRaft)
    "keys-by-local-clock": Clusters(conditions::leases);
    /// WATCH compares log indexes, although an entry holds commands of many clients
    "watch-by-index": Clusters(conditions::crowded_entries);
    /// scripts of many clients run without a pause between them, and the leader is silent meanwhile
    "long-writes-together": Clusters(costly_writes::longer_scripts), seed 6;
    /// a server sends no keepalives during a long write, so it loses its leadership
    "silent-while-busy": Clusters(costly_writes::very_long_scripts), seed 2;
    /// the bytes of a large entry on a slow link are no keepalive, so an election begins
    "arriving-bytes-ignored": Clusters(costly_writes::slow_links), seed 1;
    /// a write times out while its bytes arrive
    "timeout-in-transit": Clusters(costly_writes::slow_links), seed 1;
    /// a write is sent again while its bytes arrive
    "resend-in-transit": Clusters(costly_writes::slow_links), seed 1;
    /// all writes go into the log at once, so a quiet client waits for a whole burst
    "work-unbounded": Clusters(costly_writes::neighbours), seed 1;
    /// a read overtakes a write of its connection that waits for its turn
    "waiting-write-overtaken": Clusters(costly_writes::neighbours), seed 1;
    /// a write with more work than the bound never gets its turn
    "large-write-starves": Clusters(costly_writes::neighbours), seed 1;
    /// a write that has timed out counts as in flight for good
    "timed-out-work-leaks": Clusters(costly_writes::neighbours), seed 1;
    /// the leader announces the commit of a slow write before a majority has it
    "commit-announced-early": Clusters(costly_writes::slow_scripts), seed 1;
    /// the leader slows down writers for a server that has gone silent
    "paced-for-the-silent": Clusters(costly_writes::slow_starters), seed 5;
    /// writers are not slowed down for a restarted server whose backlog is small, but slow to apply
    "slow-backlog-not-paced": Clusters(costly_writes::restarts_at_full_load), seed 1;
    /// pacing delays writers for only 100 ms after an entry that takes longer than that
    "slow-entry-outruns-pace": Clusters(costly_writes::restarts_with_large_batches), seed 25;
    /// the leader gives up on a restarted server before it has tried the lowest speed for writers
    "stalled-pace-not-lowered": Clusters(costly_writes::restarts_with_large_batches), seed 14;
    /// writers are not slowed down for the child of a split
    "child-not-paced": Clusters(costly_writes::slow_child), seed 3;
    /// pacing also holds back the leader's own entries
    "checks-paced": Clusters(costly_writes::slow_starters), seed 3;
    /// a resent transaction ignores its WATCH
    "resent-without-watch": Clusters(conditions::transactions);
    /// a write runs although its user has lost the permission since it was checked
    "write-without-permission": Clusters(conditions::guests);
    /// a read runs although its user has lost the permission since it was checked
    "read-without-permission": Clusters(conditions::guests);
    /// a refused write leaves a gap in its server's sequence
    "refused-left-out": Clusters(conditions::short_memory);
    /// a write that waits for disk space is acknowledged
    "held-write-promised": Clusters(conditions::full_disks);
    /// the log is compacted below writes that wait for disk space
    "compaction-under-held": Clusters(conditions::full_logs);
    /// a command that was sent is reported as "not executed" (TiDB's blind retries)
    "refused-after-send": Clusters(conditions::long_partitions);
    /// a command that will be resent is reported as "not executed" (consul#2893)
    "refused-on-resend": Clusters(conditions::long_partitions);
    /// the writes of a server are applied with a gap
    "gateway-gap": Clusters(conditions::elections), seed 5;
    /// a server treats its oldest open write as finished
    "gateway-floor": Clusters(conditions::light);
    /// a server that lost its data directory votes
    "empty-folder-votes": Clusters(conditions::wiped_directories), seed 1;
    /// a server with an old copy of its data directory votes
    "older-folder-votes": Clusters(conditions::older_directories);
    /// a server reports the digest of a later state
    "report-of-later-state": Clusters(conditions::comparisons), seed 2;
    /// digests of different log positions are compared
    "reports-of-any-check": Clusters(conditions::comparisons);
    /// voters change without a joint configuration (Raft's single-server changes, 2015)
    "change-in-one-step": Clusters(conditions::members), seed 1;
    /// only the new voters decide in a joint configuration
    "commit-by-incoming": Clusters(conditions::members), seed 1;
    /// a learner counts as a voter
    "learner-counts": Clusters(conditions::members), seed 1;
    /// a new leader does not complete a membership change
    "change-left-to-others": Clusters(conditions::members), seed 3;
    /// a server that is losing its vote never becomes a candidate, even if it is needed (figure 4.6 of the
    /// thesis)
    "silent-without-vote": Clusters(conditions::few_members);
    /// leadership is transferred to a server that lacks entries
    "transfer-to-laggard": Clusters(conditions::members), seed 2;
    /// a snapshot lacks the membership
    "snapshot-without-members": Clusters(conditions::members_in_snapshots);
}
