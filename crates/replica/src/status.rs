//! The numbers that `INFO`, `ROLE` and `quorate status` show about a replica.

use std::collections::BTreeSet;

use quorate_cutover::Migration;
use quorate_raft::{Index, NodeId, Role, Term};
use quorate_storage::{Boot, Identity, Incarnation, WritePlace};

use crate::cluster::checks::{Agreement, CheckStatus};
use crate::cluster::versions::Greeted;
use crate::database_status::DatabaseStatus;
use crate::group::Group;
use crate::machine::backup_records::BackupRecords;
use crate::machine::memory::Memory;
use crate::member::Member;
use crate::replica::Standing;
use crate::transfer::SnapshotStatus;
use crate::wire::DiskRoom;

/// The status of one server at one point in time.
#[derive(Clone, Debug)]
pub struct Status {
    /// The server.
    pub id: NodeId,
    /// The cluster id in hexadecimal, if the server belongs to a cluster.
    pub cluster: Option<String>,
    /// The data directory's incarnation.
    pub incarnation: Incarnation,
    /// The boot of the current process.
    pub boot: Boot,
    /// Whether the server is a member, or for example still waits to join.
    pub standing: Standing,
    /// The server's role in consensus.
    pub role: Role,
    /// The server's term.
    pub term: Term,
    /// The leader that the server knows.
    pub leader: Option<NodeId>,
    /// The commit index.
    pub commit: u64,
    /// The applied index.
    pub applied: u64,
    /// The index of the last entry.
    pub last: u64,
    /// The index of the latest snapshot; 0 if there is none.
    pub snapshot: u64,
    /// Statistics and progress of snapshots.
    pub snapshots: SnapshotStatus,
    /// Whether the server's state agrees with that of the other servers.
    pub agreement: Agreement,
    /// The quarantined write at which the server has stopped.
    pub held: Option<WritePlace>,
    /// The latest comparisons of digests with the other servers.
    pub checks: CheckStatus,
    /// After a start: how much of the log is applied, in percent. `None` if the server has caught up.
    pub replay_percent: Option<u64>,
    /// Why writes that add data are refused, although there is a leader.
    pub refuses_data: Option<String>,
    /// The voters.
    pub members: BTreeSet<NodeId>,
    /// The number of keys.
    pub keys: u64,
    /// The databases of this group that have keys or settings, or that were used since the server's start.
    pub databases: Vec<DatabaseStatus>,
    /// How many keys have expired, and how many were evicted, since this server has loaded its state.
    pub removed_keys: (u64, u64),
    /// The accounted memory of the state.
    pub memory: Memory,
    /// This server's limit for the accounted memory, in bytes; 0 = no limit.
    pub memory_bytes_max: u64,
    /// The server's disk, if it is a member.
    pub disk: Option<DiskRoom>,
    /// Bytes of log entries that wait for free space on the disk.
    pub disk_held_bytes: u64,
    /// Bytes of log entries in memory.
    pub log_memory_bytes: u64,
    /// Bytes of log entries on disk, including those that the snapshot covers.
    pub log_disk_bytes: u64,
    /// The index before the first entry on disk.
    pub log_start: u64,
    /// The latest damage that this process has found in its log.
    pub log_damage: Option<LogDamage>,
    /// Why this server, or one of its followers, cannot catch up.
    pub shortfall: Option<Shortfall>,
    /// Set while this leader slows down writers.
    pub pace: Option<Pace>,
    /// Backups in progress.
    pub backups: u64,
    /// How far the archive reaches; `None` if no archive is expected.
    pub archive: Option<ArchiveStatus>,
    /// The latest complete backup, and the latest verification.
    pub backup_records: BackupRecords,
    /// The databases into which an import copies data.
    pub imported: Vec<u8>,
    /// The migrations that the cluster knows.
    pub moves: Vec<Migration>,
    /// Another cluster has taken the place of this one.
    pub is_replaced: bool,
    /// Open client sessions.
    pub sessions: u64,
    /// Writes of the server's clients that are not answered yet.
    pub gateway_waiting: u64,
    /// Requests that wait for their turn.
    pub admission_waiting: u64,
    /// Replicated time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The digest of the whole state at `applied`. The order in which the keys are stored does not affect the
    /// digest.
    pub digest: u64,
    /// The digest of the keys and values alone. A restored cluster has the data digest of its backup.
    pub data_digest: u64,
    /// The greetings (handshake messages) of the other servers that have connected since the process started,
    /// in ascending order of ids.
    pub programs: Vec<Greeted>,
    /// The format level at which the cluster works ([`crate::cluster::versions`]); `None` until this server
    /// is a member.
    pub level: Option<u16>,
    /// Messages of other servers that were dropped, for example because they belong to another cluster.
    pub dropped_messages: u64,
}

/// A part of the log that the disk cannot return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDamage {
    /// The name of the file, if it is known.
    pub file: Option<String>,
    /// A description of the damage.
    pub why: String,
}

/// A limit for the speed of writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// Who must catch up.
    pub laggard: Laggard,
    /// Bytes of entries that clients may write in a second.
    pub bytes_per_second: u64,
}

/// Someone who applies the log of this group, and is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Laggard {
    /// A server of this group.
    Server(NodeId),
    /// The child of this attempt to split the group.
    Child(Index),
}

/// Why a server cannot catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// Clients write faster than the server stores or applies the log.
    Speed {
        /// The server that is behind.
        server: NodeId,
        /// Bytes of entries that the server has not stored or applied yet.
        behind_bytes: u64,
        /// Bytes of entries that the server stores or applies in a second.
        taken_per_second: u64,
        /// Bytes of entries that clients write in a second.
        written_per_second: u64,
    },
    /// The leader's disk had no room for the entries that were written while the server caught up.
    Room {
        /// The server that is behind.
        server: NodeId,
        /// The size of the leader's log when the leader had to delete entries that the server needed.
        log_bytes: u64,
        /// The room for the log at that time, beside the next snapshot and `--disk-reserve`.
        room_bytes: u64,
    },
}

impl Shortfall {
    /// `taken` and `written` are each an amount of bytes and the milliseconds that it took.
    pub(crate) fn speed(server: NodeId, behind_bytes: u64, taken: (u64, u64), written: (u64, u64)) -> Self {
        let per_second = |(bytes, ms): (u64, u64)| bytes.saturating_mul(1_000) / ms;
        Self::Speed {
            server,
            behind_bytes,
            taken_per_second: per_second(taken),
            written_per_second: per_second(written),
        }
    }
}

/// What a server knows of the archive of its cluster. All times are replicated times in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveStatus {
    /// The replicated state knows the archive.
    Remembered {
        /// The archive contains everything up to this time.
        stored_ms: u64,
    },
    /// The cluster was restored or recovered from a cluster with an archive, and has no archive of its own
    /// yet.
    Inherited,
    /// Only this process knows that an archiver has asked for the log.
    Heard {
        /// The time up to which the archive contains everything, or the time of the archiver's first request
        /// if that is later.
        stored_ms: u64,
        /// The time of the archiver's latest request.
        asked_ms: u64,
    },
}

impl Status {
    /// The age of the newest point in time in the archive, in milliseconds; 0 if there is no archive.
    pub fn archive_age_ms(&self) -> u64 {
        match self.archive {
            Some(ArchiveStatus::Remembered { stored_ms } | ArchiveStatus::Heard { stored_ms, .. }) => {
                self.time_ms.saturating_sub(stored_ms)
            }
            Some(ArchiveStatus::Inherited) | None => 0,
        }
    }

    /// The status of a server that has not read its data directory yet.
    pub fn loading(id: NodeId) -> Self {
        let identity = Identity::new(id, Incarnation(0));
        Self::new(&identity, Standing::Founding { missing: Vec::new(), conflict: None }, None, 0)
    }

    pub(crate) fn new(
        identity: &Identity,
        standing: Standing,
        member: Option<&Member>,
        dropped_messages: u64,
    ) -> Self {
        let group = member.map(|member| &member.group);
        let node = group.map(Group::node);
        let machine = group.map(|group| &group.machine);
        Self {
            id: identity.node,
            cluster: identity.cluster().map(|cluster| cluster.to_string()),
            incarnation: identity.incarnation,
            boot: identity.boot(),
            standing,
            role: node.map_or(Role::Follower, quorate_raft::Node::role),
            term: node.map_or(Term::ZERO, quorate_raft::Node::term),
            leader: node.and_then(quorate_raft::Node::leader),
            commit: node.map_or(0, |node| node.commit().0),
            applied: machine.map_or(0, |machine| machine.applied().0),
            last: node.map_or(0, |node| node.last().index.0),
            snapshot: node.map_or(0, |node| node.snapshot().index.0),
            snapshots: group.map_or_else(SnapshotStatus::default, |group| group.transfers.status()),
            agreement: group.map_or(Agreement::Sound, |group| group.checks.agreement().clone()),
            held: group.and_then(Group::held_write),
            checks: group.map_or_else(CheckStatus::default, |group| group.checks.status()),
            replay_percent: group.and_then(Group::replay_percent),
            refuses_data: member.and_then(Member::refuses_data),
            members: node.map_or_else(BTreeSet::new, |node| node.voters().clone()),
            keys: machine.map_or(0, |machine| machine.keyspace().keys_with_foreign()),
            databases: group.map_or_else(Vec::new, Group::database_statuses),
            removed_keys: machine.map_or((0, 0), |machine| machine.keyspace().removed()),
            memory: machine.map_or_else(Memory::default, crate::machine::Machine::memory),
            disk: member.map(|member| member.disks.own.clone()),
            disk_held_bytes: member.map_or(0, |member| member.disks.held_bytes),
            memory_bytes_max: group.map_or(0, Group::own_memory_limit),
            log_memory_bytes: node.map_or(0, |node| node.log_bytes() as u64),
            log_disk_bytes: group.map_or(0, Group::log_disk_bytes),
            log_start: node.map_or(0, |node| node.start().index.0),
            log_damage: group.and_then(Group::log_damage).cloned(),
            shortfall: group.and_then(Group::shortfall),
            pace: group.and_then(Group::pace),
            backups: group.map_or(0, |group| group.backups.count() as u64),
            archive: group.and_then(Group::archive_status),
            backup_records: group.map(|group| group.machine.backup_records()).unwrap_or_default(),
            imported: machine
                .map_or_else(Vec::new, |machine| machine.keyspace().imported().numbers().collect()),
            moves: machine.map_or_else(Vec::new, |machine| machine.moves().cloned().collect()),
            is_replaced: machine.is_some_and(crate::machine::Machine::is_replaced),
            sessions: machine.map_or(0, |machine| machine.sessions().clients()),
            gateway_waiting: group.map_or(0, |group| group.gateway.waiting() as u64),
            admission_waiting: group.map_or(0, |group| group.admission.waiting() as u64),
            time_ms: machine.map_or(0, crate::machine::Machine::now_ms),
            digest: machine.map_or(0, crate::machine::Machine::digest),
            data_digest: machine.map_or(0, |machine| machine.keyspace().data_digest()),
            programs: Vec::new(),
            level: None,
            dropped_messages,
        }
    }
}
