//! Deliberate bugs of this crate. The file `sabotage.rs` of `quorate-raft` explains how they work.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_keyspace::levels::LEVEL_MIN;
use quorate_keyspace::view::WORK_MAX;
use quorate_keyspace::{Command, Context};
use quorate_raft::sabotage::{correctly, is_on};
use quorate_raft::{Entry, Index, Input, Load, Membership, Node, NodeId, Position, ReadToken};
use quorate_storage::known_boots::Verdict;
use quorate_storage::{ClusterId, DiskError, Founder, Identity, Incarnation, Wal, WriteError, WritePlace};

use crate::cluster::checks::{Checks, Report};
use crate::cluster::founding::Founding;
use crate::cluster::member_info::founding_membership;
use crate::cluster::versions::Greeted;
use crate::command::ReplyError;
use crate::disk_queue::DiskQueue;
use crate::event::{Compaction, ConnectionId, DiskWrite, Outbox};
use crate::gateway::pending::Reads;
use crate::group::proposals::Proposals;
use crate::group::{Group, disk_refusals};
use crate::machine::entry::{FoundingEntry, Item, LoggedWrite, StateLimits};
use crate::machine::users::Caller;
use crate::machine::{ClockAndSeed, Machine};
use crate::member::Member;
use crate::member::succession::Advantage;
use crate::replica::Replica;
use crate::replica::stale_peers::{PeerBoots, Screening};
use crate::transfer::backup::Backups;
use crate::transfer::snapshot_worker::{RestoreError, Worked};
use crate::wire::{HeldAnswer, PeerEnvelope, ServiceMessage};

mod admission;
mod splits;
mod state_machine;

pub(crate) use admission::*;
pub(crate) use splits::*;
pub(crate) use state_machine::*;

thread_local! {
    /// The settings of the server that applies an entry now. The correct state machine does not know them.
    static FOUNDING_LIMITS: Cell<Option<StateLimits>> = const { Cell::new(None) };
    static MEMORY_BYTES_MAX: Cell<u64> = const { Cell::new(0) };
    static SERVER: Cell<u64> = const { Cell::new(0) };
    /// The indexes of entries, by their cluster and the number of their first write command.
    static ENTRIES: RefCell<BTreeMap<(ClusterId, u64), Index>> = const { RefCell::new(BTreeMap::new()) };
    /// The work of reads since the last [`take_read_work`].
    static READ_WORK: Cell<u64> = const { Cell::new(0) };
    /// The number of scripts that have run since the last [`take_scripts`].
    static SCRIPTS: Cell<u64> = const { Cell::new(0) };
    /// The clock of the server whose step is running.
    static CLOCK_MS: Cell<u64> = const { Cell::new(0) };
}

/// A server believes its settings, whatever group its data belongs to.
pub(crate) fn check_placement() -> Option<Result<(), String>> {
    is_on("group-of-settings").then_some(Ok(()))
}

/// Changes nothing: it only notes the settings for [`apply_batch`].
pub(crate) fn note_flags(founding: &FoundingEntry, memory_bytes_max: u64) -> Option<()> {
    SERVER.set(founding.seed);
    FOUNDING_LIMITS.set(Some(founding.limits));
    MEMORY_BYTES_MAX.set(memory_bytes_max);
    None
}

// --- writes that crash servers ---

/// Promises that a quarantined write has had no effect on this server, although the promise is not on the
/// disk, or is not true.
pub(crate) fn asked_about_held(
    group: &mut Group,
    from: NodeId,
    place: WritePlace,
    out: &mut Outbox,
) -> Option<()> {
    let is_wrong = is_on("promise-not-kept")
        || is_on("verdict-kept-secret") && group.skips(place)
        || is_on("promise-after-run") && group.machine.applied() >= place.index && !group.skips(place);
    let members = group.node().membership_index();
    let answer = HeldAnswer::Promised { members };
    is_wrong.then(|| out.send(from, ServiceMessage::Held { place, answer }))
}

/// Treats a state that has stopped at a quarantined write as wrong, so no other server gets its snapshot.
pub(crate) fn may_be_wrong(group: &Group) -> Option<bool> {
    (is_on("stopped-leader-keeps-snapshot") && group.is_holding()).then_some(true)
}

/// Keeps a damaged snapshot while the state has stopped at a quarantined write.
pub(crate) fn replace_snapshot(group: &Group) -> Option<()> {
    (is_on("stopped-leader-keeps-damage") && group.is_holding()).then_some(())
}

/// Believes that a server still has the clients that it had before a quick restart.
pub(crate) fn meet_again() -> Option<()> {
    is_on("restart-unnoticed").then_some(())
}

// --- the gateway ---

/// Clients wait forever after a leader change.
pub(crate) fn leave_waiters() -> Option<()> {
    is_on("waiters-left").then_some(())
}

/// Claims that a write was not executed, although it was sent and may still run.
pub(crate) fn timeout_error(is_sent_in_this_attempt: bool) -> Option<ReplyError> {
    let is_wrong = is_on("refused-after-send") || is_on("refused-on-resend") && !is_sent_in_this_attempt;
    is_wrong.then_some(ReplyError::ClusterDown)
}

/// The bytes of a large message do not show that their sender is alive.
pub(crate) fn step_keepalive() -> Option<()> {
    is_on("arriving-bytes-ignored").then_some(())
}

pub(crate) fn excuse() -> Option<()> {
    is_on("timeout-in-transit").then_some(())
}

pub(crate) fn put_off_resend() -> Option<()> {
    is_on("resend-in-transit").then_some(())
}

pub(crate) fn first_seq() -> Option<u64> {
    is_on("gateway-floor").then_some(2)
}

/// The leader raises the format level although no operator has asked for it.
pub(crate) fn greeted(replica: &mut Replica, greeted: &Greeted) -> Option<()> {
    is_on("level-without-request").then(|| {
        correctly(|| replica.greeted(greeted.clone()));
        replica.raise_level_unasked();
    })
}

/// A leader that does not know the version of a member founds the cluster at the lowest format level.
pub(crate) fn founding_level(level: Result<u16, NodeId>) -> Option<Result<u16, NodeId>> {
    is_on("founded-at-lowest-level").then_some(level.or(Ok(LEVEL_MIN)))
}

/// A leader founds the cluster before it has applied the founding entry that its log already has.
pub(crate) fn may_found(group: &Group) -> Option<bool> {
    is_on("founded-again").then(|| group.is_leader())
}

/// An old format level is raised although the data then exceeds the memory limit.
pub(crate) fn memory_refuses_raise() -> Option<Option<String>> {
    is_on("raise-ignores-memory").then_some(None)
}

/// A leader of the previous release keeps leading, so an old format level stays.
pub(crate) fn depose() -> Option<()> {
    is_on("old-leader-stays").then_some(())
}

/// A gateway sends all writes at an old format level.
pub(crate) fn passes_old_level() -> Option<bool> {
    is_on("old-level-takes-writes").then_some(true)
}

/// Answers every read within the current step, however long the read takes.
pub(crate) fn answer_at_once(
    machine: &Machine,
    caller: &Caller,
    command: &Command,
    clock_and_seed: ClockAndSeed,
    work_max: u64,
) -> Option<Option<crate::command::Reply>> {
    (is_on("long-reads-at-once") && work_max < WORK_MAX)
        .then(|| correctly(|| machine.answer(caller, command, clock_and_seed, WORK_MAX)))
}

/// Changes nothing: it only counts the work for [`take_read_work`].
pub(crate) fn note_read(context: &Context) -> Option<Option<crate::command::Reply>> {
    if !context.is_exhausted() {
        READ_WORK.set(READ_WORK.get() + context.work());
    }
    None
}

/// The work of all reads in this thread since the last call, in the units of [`WORK_MAX`].
pub fn take_read_work() -> u64 {
    READ_WORK.take()
}

/// How many scripts have run in this thread since the last call.
pub fn take_scripts() -> u64 {
    SCRIPTS.take()
}

/// All long writes that arrive together become one entry.
pub(crate) fn stage_parts(proposals: &mut Proposals, items: &Bytes) -> Option<()> {
    is_on("long-writes-together").then(|| proposals.stage(items.clone(), 0))
}

/// All committed entries are applied at once.
pub(crate) fn note_work() -> Option<()> {
    is_on("long-writes-together").then_some(())
}

/// A leader sends heartbeats only at every fifth tick, however late its ticks are.
pub(crate) fn ticks_missed() -> Option<()> {
    is_on("heartbeat-behind-late-ticks").then_some(())
}

/// A server is ready as soon as it hears a leader.
pub(crate) fn has_caught_up(replica: &Replica) -> Option<bool> {
    is_on("ready-before-replay").then(|| replica.raft().is_some_and(|node| node.leader().is_some()))
}

/// A leader in the preferred zone hands over to another server in that zone.
pub(crate) fn is_leader_preferred() -> Option<bool> {
    is_on("handover-within-zone").then_some(false)
}

/// The leader uses its own memory limit.
pub(crate) fn limit_of_majority(own: u64) -> Option<u64> {
    is_on("memory-limit-of-leader").then_some(own)
}

/// The leader ignores that a server has no memory left.
pub(crate) fn lowest_ceiling() -> Option<Option<(NodeId, u64)>> {
    is_on("memory-left-ignored").then_some(None)
}

/// A server that had no memory left limits the others after its death.
pub(crate) fn is_recent_ceiling() -> Option<bool> {
    is_on("memory-left-of-the-dead").then_some(true)
}

/// Each report of a server without memory raises the limit to the size of the data at that time.
pub(crate) fn keeps_ceiling() -> Option<bool> {
    is_on("memory-limit-creeps").then_some(false)
}

/// A server applies entries although its memory has no room for more old versions.
pub(crate) fn pauses_applying() -> Option<bool> {
    is_on("old-versions-unbounded").then_some(false)
}

// --- snapshots, backups and the log ---

/// The server starts again before the snapshot has its final name.
pub(crate) fn restart_for_snapshot(has_room: bool) -> Option<Result<Worked, DiskError>> {
    (is_on("restart-before-snapshot") && !has_room).then_some(Ok(Worked::MustRestart))
}

/// Claims that the whole snapshot is verified, without reading it.
pub(crate) fn is_verified() -> Option<bool> {
    is_on("rotten-snapshot-served").then_some(true)
}

/// A snapshot counts as loaded although its last blocks are not.
pub(crate) fn load_rest() -> Option<Result<(), RestoreError>> {
    is_on("last-blocks-not-loaded").then_some(Ok(()))
}

/// Scrubbing finds a damaged snapshot, and leaves it on the disk.
pub(crate) fn snapshot_damaged() -> Option<()> {
    is_on("scrub-repairs-nothing").then_some(())
}

/// Scrubbing reads entries that the disk has not written yet.
pub(crate) fn last_to_scrub(node: &Node) -> Option<Index> {
    is_on("scrub-overtakes-write").then(|| node.last().index)
}

/// An archive gets everything that this server has received.
pub(crate) fn archive_end(node: &Node) -> Option<Position> {
    is_on("archive-of-received-entries").then(|| node.last())
}

/// The archive is not recorded in the replicated state, so only the server that the archiver asks knows of
/// it.
pub(crate) fn must_note_archive() -> Option<bool> {
    is_on("archive-only-in-memory").then_some(false)
}

/// A backup begins without a read index.
pub(crate) fn confirm_backup(backups: &mut Backups, to: (ConnectionId, u64)) -> Option<()> {
    is_on("backup-without-round").then(|| {
        backups.confirm(to);
    })
}

/// Entries are dropped from memory before they are durable.
pub(crate) fn committed_and_durable(commit: Index) -> Option<Index> {
    is_on("forget-before-sync").then_some(commit)
}

pub(crate) fn snapshot_after_damage() -> Option<()> {
    is_on("no-snapshot-for-laggards").then_some(())
}

/// The log keeps a damaged entry, so that it is read again and again.
pub(crate) fn give_up_log() -> Option<()> {
    is_on("damaged-log-kept").then_some(())
}

/// A stopped server deletes all applied entries, even if it only finishes an earlier snapshot.
pub(crate) fn last_compaction(applied: Position) -> Option<Compaction> {
    is_on("last-compaction-too-far").then_some(Compaction { snapshot: applied, through: applied.index })
}

/// The disk deletes everything that the snapshot covers.
pub(crate) fn deleted(compaction: Compaction) -> Option<Compaction> {
    is_on("kept-log-deleted").then_some(Compaction { through: compaction.snapshot.index, ..compaction })
}

thread_local! {
    /// The current step sends entries that were read from the disk.
    static IS_LOADED: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn step_loaded(group: &mut Group, load: Load, entries: &[Entry], out: &mut Outbox) -> Option<()> {
    is_on("skipped-write-read-back").then(|| {
        IS_LOADED.set(true);
        group.step(Input::Loaded { load, entries: entries.to_vec() }, out);
        IS_LOADED.set(false);
    })
}

/// Entries from the disk are sent with their skipped writes.
pub(crate) fn amend() -> Option<()> {
    IS_LOADED.get().then_some(())
}

// --- the disk ---

/// Claims that writes are in the log although the disk had no room for them.
pub(crate) fn append(queue: &mut DiskQueue, wal: &mut Wal) -> Option<Result<Vec<DiskWrite>, WriteError>> {
    is_on("held-write-promised").then(|| {
        let mut appended = correctly(|| queue.append(wal))?;
        appended.extend(queue.writes.drain(..));
        Ok(appended)
    })
}

pub(crate) fn last_unaffected() -> Option<Index> {
    is_on("compaction-under-held").then_some(Index(u64::MAX))
}

// --- active members ---

/// Replicated time follows wall clocks, or is assigned before this leader knows how much time has passed.
pub(crate) fn time_ms(group: &mut Group) -> Option<Option<u64>> {
    if is_on("one-clock") {
        return Some(group.is_leader().then(|| CLOCK_MS.get()));
    }
    if is_on("time-of-wall-clocks") {
        return Some(group.node().clocks().map(|clocks| clocks.reached));
    }
    is_on("old-clock").then(|| group.is_leader().then(|| group.known_or_not_ms()))
}

/// Wall clocks that are ahead speed the replicated time up.
pub(crate) fn correct_time(group: &mut Group) -> Option<()> {
    if is_on("hurried-time") {
        group.hurry_time();
    }
    None
}

/// Other servers learn what the clocks showed at the latest tick, even if this server was frozen since.
pub(crate) fn pass() -> Option<()> {
    is_on("clock-of-last-tick").then_some(())
}

/// Also expires sessions by this server's own clock.
pub(crate) fn tick(member: &mut Member, out: &mut Outbox) -> Option<()> {
    if is_on("clock-of-last-tick") {
        member.group.tell_time();
    }
    is_on("local-expiry").then(|| {
        correctly(|| member.tick(out));
        member.group.machine.expire_sessions(CLOCK_MS.get());
    })
}

/// A leader keeps leading although another server reaches a voter that the leader does not reach.
pub(crate) fn better_leader(member: &Member) -> Option<Option<(NodeId, Advantage)>> {
    let correct = || correctly(|| member.better_leader());
    is_on("lost-server-ignored").then(|| correct().filter(|(_, advantage)| *advantage != Advantage::Reach))
}

/// A leader with a full disk counts only the servers to which it is connected itself as reachable.
pub(crate) fn reaches(member: &Member, to: NodeId) -> Option<bool> {
    is_on("full-disk-leads").then(|| to == member.group.node().id() || member.is_connected(to))
}

/// Accepts a read index that an earlier process of this server has asked for.
pub(crate) fn receive_read_index(reads: &mut Reads, token: ReadToken, index: Index) -> Option<()> {
    is_on("old-process-reply").then(|| reads.confirm(token, index))
}

pub(crate) fn is_settled() -> Option<bool> {
    is_on("leave-in-flight").then_some(true)
}

/// Leaves refused writes out, so that later writes get their sequence numbers.
pub(crate) fn lay_out(item: &Item) -> Option<Bytes> {
    let Item::Bundle(bundle) = item else { return None };
    is_on("refused-left-out").then(|| {
        let mut bundle = bundle.clone();
        bundle.writes.retain(|it| !matches!(it.write, LoggedWrite::Refused { .. }));
        correctly(|| disk_refusals::lay_out(&Item::Bundle(bundle)))
    })
}

// --- state checks ---

/// Replaces the digest of the check by that of the current state, and lets the correct code report it.
pub(crate) fn compare(checks: &mut Checks, machine: &Machine) -> Option<()> {
    if is_on("report-of-later-state") && checks.is_untold {
        checks.own.back_mut()?.digest = machine.digest();
    }
    None
}

/// Takes the latest report of another server, whatever check it belongs to.
pub(crate) fn digest_of(reports: Option<&VecDeque<Report>>) -> Option<Option<u64>> {
    let latest = reports?.back()?;
    is_on("reports-of-any-check").then_some(Some(latest.digest))
}

// --- servers with a wrong data directory ---

/// Accepts messages from a server that runs on an old copy of its directory.
pub(crate) fn screen(boots: &PeerBoots, envelope: &PeerEnvelope) -> Option<Screening> {
    let verdict = boots.latest().judge(envelope.from, envelope.incarnation, envelope.boot);
    let is_accepted = is_on("older-folder-votes") && matches!(verdict, Verdict::Outdated { .. });
    is_accepted.then(|| Screening::Accept(envelope.clone()))
}

/// Joins a cluster that was founded with another directory of this server.
pub(crate) fn adopt(
    founding: &Founding,
    (own, incarnation): (NodeId, Incarnation),
    members: &[(NodeId, Incarnation)],
) -> Option<Option<Vec<Founder>>> {
    is_on("empty-folder-votes").then(|| {
        let with_own =
            |(id, other): &(NodeId, Incarnation)| (*id, if *id == own { incarnation } else { *other });
        let members: Vec<_> = members.iter().map(with_own).collect();
        correctly(|| founding.adopt(&members))
    })
}

pub(crate) fn is_founder() -> Option<bool> {
    is_on("empty-folder-votes").then_some(true)
}

pub(crate) fn first_membership(identity: &Identity) -> Option<Membership> {
    is_on("empty-folder-votes").then(|| founding_membership(&identity.founding))
}

/// Accepts messages from a server with another cluster id, which results from its new data directory.
pub(crate) fn receive_from_cluster(replica: &mut Replica, envelope: &PeerEnvelope) -> Option<()> {
    let is_same_cluster =
        replica.machine().is_some_and(|machine| envelope.cluster == Some(machine.cluster()));
    (is_on("empty-folder-votes") && !is_same_cluster).then(|| replica.take(envelope.clone()))
}

pub(crate) fn is_plausible() -> Option<bool> {
    is_on("impossible-values").then_some(true)
}

pub(crate) fn counts() -> Option<bool> {
    is_on("empty-folder-votes").then_some(true)
}

/// A command runs although the previous command of its connection was refused for the moment.
pub(crate) fn overtakes() -> Option<bool> {
    is_on("refused-command-overtaken").then_some(false)
}

/// A retried read runs on the current state, whatever its session has stored or run. With the second bug, the
/// relay also sends writes behind reads that are not stored.
pub(crate) fn answer_retry() -> Option<Option<crate::command::Reply>> {
    (is_on("retried-read-runs-again") || is_on("write-overtakes-read")).then_some(None)
}

pub(crate) fn freeze_early() -> Option<()> {
    is_on("long-read-sees-later-write").then_some(())
}
