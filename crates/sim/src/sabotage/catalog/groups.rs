//! Deliberate bugs of sharded clusters: what each one causes, and the scenario that finds it.

use crate::groups::{PARALLEL_ROUTING, ROUTING, import, outages, packages, restores};

bugs! {
    /// SUBSCRIBE and SUNSUBSCRIBE hang the connection
    "subscription-kinds-mixed": Groups(outages::run), seed 6;
    /// a time limit never ends while servers are frozen
    "silence-is-no-failure": Groups(outages::run), seed 1;
    /// --wait never ends while servers are frozen
    "proxy-waits-for-frozen-servers": Groups(outages::run), seed 2;
    /// retry_for never ends while servers are frozen
    "package-waits-for-frozen-servers": Groups(outages::run), seed 6;
    /// behind a load balancer, a client library waits forever for a frozen server
    "balancer-hides-frozen-server": Groups(outages::run_balanced), seed 1;
    /// a write gets SESSIONEXPIRED although it was never sent
    "idle-connection-trusted": Groups(outages::run), seed 14;
    /// a retry finds that its session had expired before the first attempt
    "old-session-kept": Groups(outages::run), seed 126;
    /// a session stays until its TTL, because its relay has given up a command
    "doubtful-session-forgotten": Groups(outages::run), seed 1;
    /// one failed group makes all proxies look dead
    "health-check-names-key": Groups(outages::run), seed 36;
    /// after an outage, a write is answered with QUEUED
    "once-exec-ends-nothing": Groups(outages::run), seed 4;
    /// ONCE with a closed session is sent until the time ends
    "closed-session-resent": Groups(outages::run), seed 1;
    /// after an outage, writes land in database 0
    "given-up-setting-forgotten": Groups(outages::run), seed 3;
    /// a write for a healthy group waits behind SESSION OPEN
    "round-waits-for-failed-group": Groups(outages::run), seed 10;
    /// FLUSHALL runs in some groups, although all are healthy
    "flush-without-a-part": Groups(outages::run), seed 1;
    /// EVALSHA fails in another group than EVAL
    "script-in-one-group": Groups(outages::run), seed 1;
    /// EVALSHA fails in a group that was down during EVAL
    "script-missed-for-good": Groups(outages::run), seed 10;
    /// a retried read of a client library sees the write behind it
    "stored-not-passed-on": Groups(outages::run), seed 43;
    /// commands hang on a shared connection that a firewall has forgotten
    "stall-unnoticed": Groups(outages::run_shared), seed 3;
    /// a client is disconnected because a shared connection has broken three times
    "loss-blamed-on-command": Groups(outages::run_shared), seed 20;
    /// a worker that has left takes a job, because that news waits behind its commands
    "leaving-waits-for-credit": Groups(outages::run_shared), seed 1;
    /// with a server that shares no connections, a worker that has left takes a job
    "leaving-waits-for-room": Groups(outages::run_shared), seed 1_500_310_008;
    /// a worker that has left takes a job, because the server has not read all its commands
    "present-while-unread": Groups(outages::run_shared), seed 1;
    /// a virtual connection hangs after some time
    "credit-leaks": Groups(outages::run_shared), seed 3;
    /// a pipeline hangs, because the proxy does not read the reply that it waits for
    "held-replies-stop-all-groups": Groups(outages::run_parallel_and_shared), seed 1;
    /// a library's retry runs beside the write that it has given up
    "given-up-write-forgotten": Groups(outages::run), seed 3;
    /// a write that was never sent runs after its client has given up, and so does the retry
    "unsent-write-kept": Groups(outages::run), seed 1;
    /// a retry runs while the proxy still finds out whether the first attempt has run
    "retry-overtakes-settling": Groups(outages::run), seed 8;
    /// a write runs again because its answer came just as the library gave up
    "unread-answer-counts": Groups(outages::run), seed 3;
    /// a retried transaction runs twice
    "retried-transaction-runs": Groups(outages::run), seed 3;
    /// the first repetition of a write runs, as if it came from another caller
    "doubt-used-up": Groups(outages::run), seed 3;
    /// the proxy forgets a write while the retry still waits for its login
    "doubt-ends-during-login": Groups(outages::run), seed 5;
    /// a write that has waited in the socket of a frozen proxy runs twice
    "frozen-proxy-unnoticed": Groups(outages::run), seed 3;
    /// the write of a client that closes at once is lost, because another client has given up the same write
    "quick-leaver-refused": Groups(outages::run), seed 116;
    /// a command that a proxy gets while no group serves goes to the wrong group
    "sharding-guessed": Groups(outages::run_whole), seed 7;
    /// the failure of the group with a whole database 0 makes all proxies look dead
    "health-check-waits-for-database-0": Groups(outages::run_whole), seed 8;
    /// parent and child of a split answer for the same keys
    "child-serves-early": Groups(outages::run_splits), seed 2;
    /// a late step gives half of the keys to a child that was discarded
    "late-step-counts": Groups(outages::run_splits), seed 6;
    /// the child of a split is discarded although it owns keys
    "cancel-after-commit": Groups(outages::run_splits), seed 1;
    /// the child of a split can never take over
    "log-dropped-before-release": Groups(outages::run_splits), seed 1;
    /// a session has another key in the child than in its parent
    "followed-with-own-index": Groups(outages::run_splits), seed 1;
    /// a retried write finds no session in the child of a split
    "child-without-sessions": Groups(outages::run_splits), seed 1;
    /// a session ends in the child of a split
    "parents-session-refused": Groups(outages::run_splits), seed 10;
    /// keys and sessions expire early in the child of a split
    "child-time-from-wall-clocks": Groups(outages::run_splits), seed 6;
    /// a write runs in the parent, and again in the child
    "fence-before-stored-reply": Groups(outages::run_splits), seed 31;
    /// a proxy that has not heard of a split writes only to the parent
    "fence-only-for-moved-keys": Groups(outages::run_splits), seed 16;
    /// a new session does not exist in the child of a split
    "session-opened-behind-fence": Groups(outages::run_splits), seed 10;
    /// a proxy that has not heard of a split misses keys
    "reads-pass-the-fence": Groups(outages::run_splits), seed 6;
    /// a blocked client waits in a group that no longer has its key
    "blocked-through-split": Groups(outages::run_splits), seed 6;
    /// a blocked reader of a stream misses an entry in a split
    "stream-start-forgotten": Groups(outages::run_splits), seed 13;
    /// a client that leaves just after a split leaves its session behind
    "refused-closing-dropped": Groups(outages::run_splits), seed 119;
    /// KEYS misses the keys that have just moved
    "round-without-child": Groups(outages::run_splits), seed 16;
    /// a session with parallel groups ends in the child of a split
    "offer-taken-for-part": Groups(outages::run_splits), seed 55;
    /// a part of DEL runs twice in a split
    "all-parts-resent": Groups(outages::run_splits), seed 51;
    /// a write that is sent again runs in the next database
    "setting-overtakes-refused": Groups(outages::run_splits), seed 6;
    /// the commands of a transaction run one by one after a split
    "resent-without-multi": Groups(outages::run_splits), seed 18;
    /// a transaction runs after a split although a watched key has changed
    "watch-forgotten-in-split": Groups(outages::run_splits), seed 6;
    /// a transaction runs although its key has changed since a WATCH that was retried
    "retried-watch-counts": Groups(outages::run_splits), seed 58;
    /// a group is split by another rule than its keys were counted by
    "choice-during-split": Groups(outages::run_splits), seed 13;
    /// KEYS returns the keys that have moved twice
    "foreign-keys-visible": Groups(outages::run_splits), seed 44;
    /// after a restore, parent and child have the same keys
    "parent-restored-unsplit": Groups(outages::run_splits), seed 1;
    /// a server that is behind makes a machine delete the child of a split
    "child-discarded-by-old-report": Groups(outages::run_splits), seed 1;
    /// a machine that has missed the end of a split deletes the new group
    "ended-split-taken-for-cancelled": Groups(outages::run_splits), seed 1;
    /// the parent removes keys and entries that its child still needs
    "released-before-takeover": Groups(outages::run_splits), seed 6;
    /// a recovery of the parent removes the only copy of its child's keys
    "recovery-releases-parent": Groups(outages::run_splits), seed 1;
    /// a recovered child never serves
    "following-child-recovered": Groups(outages::run_splits), seed 1;
    /// a recovered child lacks the writes that it has followed, and claims to be its parent
    "child-recovered-as-parent": Groups(outages::run_splits), seed 1;
    /// a child never takes over, because the supervisor beside its leader hangs
    "one-machine-holds-up-takeover": Groups(outages::run_splits), seed 12;
    /// a restored group answers for the wrong keys
    "group-of-settings": Groups(restores::run), seed 2;
    /// a script writes a key in a group in which no client reads it
    "declared-keys-only": Groups(ROUTING), seed 1;
    /// a script takes the keys of its group for all keys
    "script-counts-one-group": Groups(ROUTING), seed 2;
    /// a worker finds a job without its data
    "next-group-at-once": Groups(ROUTING), seed 1;
    /// a command runs with the permissions of another user
    "login-in-one-group": Groups(ROUTING), seed 1;
    /// a command runs in another database
    "database-in-one-group": Groups(ROUTING), seed 2;
    /// the commands of a transaction run one by one
    "transaction-without-multi": Groups(ROUTING), seed 1;
    /// after an outage, commands run in another database
    "on-after-given-up-setting": Groups(ROUTING), seed 3;
    /// a retried write has another number, and runs twice
    "numbers-of-one-group": Groups(packages::run), seed 1;
    /// a later write runs, and again in the next session
    "on-after-expiry": Groups(packages::run), seed 10;
    /// a write behind a refused login runs, and again in the next session
    "on-after-refusal": Groups(packages::run), seed 10;
    /// a retry finds no session, and the application gets an error
    "used-session-extended": Groups(packages::run), seed 1;
    /// a transaction runs although no one has watched its keys
    "lost-watch-untold": Groups(packages::run), seed 3;
    /// a write runs on a connection that has missed its login
    "unsent-is-an-answer": Groups(packages::run), seed 10;
    /// a write that has run is reported as not sent
    "repeat-called-unsent": Groups(packages::run), seed 11;
    /// a write that has run gets WRONGPASS
    "retry-called-refused": Groups(packages::run), seed 10;
    /// a subscriber misses the messages of a group
    "first-subscription-counts": Groups(ROUTING), seed 4;
    /// a subscriber misses the messages of a group that was down
    "returned-group-unheard": Groups(ROUTING), seed 1;
    /// a revoked user still writes in another group
    "first-change-counts": Groups(ROUTING), seed 1;
    /// a revoked user still writes in a group that was down
    "change-without-a-group": Groups(ROUTING), seed 1;
    /// MSET works or fails depending on the number of groups
    "slots-left-to-the-group": Groups(ROUTING), seed 2;
    /// a message is published before the write that it announces
    "publish-overtakes": Groups(PARALLEL_ROUTING), seed 1;
    /// a write runs before the transaction that was sent first
    "transaction-overtaken": Groups(PARALLEL_ROUTING), seed 1;
    /// a command gets the answer of another command
    "answers-as-they-come": Groups(PARALLEL_ROUTING), seed 1;
    /// a client caches an old value for good
    "invalidation-overtakes": Groups(PARALLEL_ROUTING), seed 1;
    /// a part of MSET runs as another user
    "part-without-settings": Groups(PARALLEL_ROUTING), seed 1;
    /// an MSET that has run in one group is reported as refused
    "partial-called-refused": Groups(PARALLEL_ROUTING), seed 1;
    /// an MSET that may have run is reported as refused
    "first-error-counts": Groups(PARALLEL_ROUTING), seed 11;
    /// a write that has not run gets the next answer
    "answers-after-a-gap": Groups(packages::run_parallel), seed 307;
    /// the writes of a client that does not announce parallel groups run out of order
    "parallel-unannounced": Groups(packages::run_parallel), seed 21;
    /// a DEL that has run gets CROSSSLOT from another proxy
    "retry-not-split": Groups(packages::run_parallel), seed 5;
    /// a write runs in one group, and again in the next session
    "overtaking-untold": Groups(packages::run_parallel), seed 60;
    /// a write runs in one group, and again in the next session
    "overtaken-resent": Groups(packages::run_parallel), seed 60;
    /// a DEL gets the count of only one group
    "split-command-probed": Groups(packages::run_parallel), seed 1;
    /// writes go to a group and to its restored copy
    "any-cluster-accepted": Groups(restores::run), seed 1;
    /// two proxies write to different copies of a group
    "first-claim-counts": Groups(restores::run), seed 1;
    /// an import that is started again skips changes
    "one-position": Groups(import::run), seed 3;
    /// the source confirms a write that is not copied
    "one-server-paused": Groups(import::run), seed 1;
    /// a run that has slept opens the source again
    "old-run-connected": Groups(import::run), seed 7;
    /// a group accepts writes, and then the source does again
    "group-opens-first": Groups(import::run), seed 1;
    /// a cutover that was interrupted leaves a group closed for good
    "other-groups-left-closed": Groups(import::run), seed 66;
}
