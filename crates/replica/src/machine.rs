//! The state machine. [`Machine::apply`] depends only on the state and the entry, so all servers that apply
//! the same entries have the same state. It does not know which clients wait: it reports each reply to an
//! [`ApplyObserver`].

pub mod applications;
pub mod archive;
pub mod backup_records;
pub(crate) mod batch;
pub(crate) mod clients;
mod clock_and_seed;
pub mod disk_shortage;
pub mod entry;
mod execution;
pub(crate) mod import;
pub mod memory;
pub mod migrations;
mod news;
mod once;
mod order;
pub(crate) mod past_work;
mod permissions;
mod places;
pub(crate) mod replies;
pub mod session;
pub mod snapshot;
pub mod splits;
mod user_shares;
pub mod users;

use std::sync::Arc;

use quorate_keyspace::history::{Chunk, History};
use quorate_keyspace::levels::{LEVEL_FIRST, LEVEL_OF_DATA_BUDGETS, LEVEL_OF_MIGRATIONS};
use quorate_keyspace::{Command, Keyspace, Limits, mix};
use quorate_raft::{Entry, Index, Membership, NodeId, Payload, Position};
use quorate_storage::{ClusterId, WritePlace};

use crate::command::{Reply, ReplyError, Seq, SessionKey};
use crate::machine::archive::ArchiveMark;
use crate::machine::backup_records::BackupRecords;
pub(crate) use crate::machine::batch::Batch;
use crate::machine::entry::{Bundle, EntryPayload, FoundingEntry, Item, LoggedWrite, StateLimits, UserWrite};
use crate::machine::import::Import;
use crate::machine::migrations::Migrations;
use crate::machine::past_work::PastWork;
use crate::machine::session::{GatewayAdmission, Sessions};
use crate::machine::snapshot::MachineSnapshot;
use crate::machine::splits::SplitHistory;
use crate::machine::users::{Caller, Users};
pub use clock_and_seed::ClockAndSeed;

/// The maximum number of expired sessions that one entry removes, so that no entry takes long.
const EXPIRED_SESSIONS_PER_ENTRY_MAX: usize = 64;
/// The maximum number of expired keys that are removed per millisecond by which an entry advances the time.
/// So a mass expiry takes a small part of each server's time. Expired keys that remain count as missing.
const EXPIRED_KEYS_PER_MS: u64 = 100;
/// The longest pause between entries that counts for `EXPIRED_KEYS_PER_MS`, so that no entry takes long.
const EXPIRY_PAUSE_MS_MAX: u64 = 50;
/// Expired keys that are removed for each command, because a command gives at most one key a TTL.
const EXPIRED_KEYS_PER_COMMAND: u64 = 2;

/// An observer of each command while an entry is applied. The gateway is the observer that answers clients.
pub trait ApplyObserver {
    /// A gateway's session was opened. The boot nonce and the opening identify the request.
    fn opened(&mut self, _node: NodeId, _boot_nonce: u64, _opening: u64, _session: SessionKey) {}
    /// Whether [`Self::after`] reads the replies to the writes of this gateway's session. If not, they may be
    /// incomplete.
    fn answers(&self, _session: SessionKey) -> bool {
        true
    }
    /// This write runs next: if the process crashes before [`Self::has_run`], the write may be the reason.
    fn runs(&mut self, _: WritePlace) {}
    /// The write has run.
    fn has_run(&mut self) {}
    /// This command runs next, on this state.
    fn before(&mut self, _session: SessionKey, _seq: Seq, _state: &Machine) {}
    /// This command has run, and has left this state.
    fn after(&mut self, _session: SessionKey, _seq: Seq, _reply: &Reply, _state: &Machine) {}
    /// This command and the rest of its bundle were skipped, because an earlier sequence number has not run.
    fn gap(&mut self, _session: SessionKey, _attempt: u64) {}
}

/// Ignores everything: used when no clients are waiting.
pub struct NoObserver;

impl ApplyObserver for NoObserver {}

/// This version does not understand an entry. The server must stop, or its state would differ from the states
/// of the other servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CannotApply {
    /// The position of the entry.
    pub position: Position,
    /// The problem.
    pub why: &'static str,
}

/// The replicated state: keys and values, sessions, users, limits, time.
#[derive(Clone)]
pub struct Machine {
    cluster: ClusterId,
    /// The keyspace also holds the replicated time.
    pub(crate) keyspace: Keyspace,
    sessions: Sessions,
    /// The limits of the founding entry; `None` until that entry is applied.
    pub(crate) limits: Option<StateLimits>,
    /// `None` while the members are the founding ones.
    membership: Option<Arc<Membership>>,
    users: Arc<Users>,
    /// The format level at which entries are applied.
    pub(crate) level: u16,
    applied: Position,
    /// The work of all writes since the last call of [`Machine::take_work`].
    work: u64,
    pub(crate) past_work: PastWork,
    pub(crate) import: Option<Import>,
    pub(crate) moves: Migrations,
    pub(crate) archive: ArchiveMark,
    pub(crate) backup_records: BackupRecords,
    split_history: SplitHistory,
}

impl std::fmt::Debug for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Machine").field("applied", &self.applied).finish_non_exhaustive()
    }
}

impl Machine {
    /// The state before the first entry.
    pub fn new(cluster: ClusterId) -> Self {
        let parts = (None, None, Arc::default());
        let mut new = Self::of_parts((cluster, Position::ZERO), parts, Sessions::default(), Keyspace::new(0));
        new.remember(Vec::new());
        new
    }

    /// The cluster to which this state belongs.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The first state of a new cluster that is restored from this state. Keys, values, users and limits
    /// stay. Sessions do not: a command that a client sends again under an old session must be refused as
    /// expired, not run as new. The time begins again with the clocks of the new servers, because a wrong
    /// time must not survive.
    #[must_use]
    pub(crate) fn into_new_cluster(mut self, cluster: ClusterId) -> Self {
        self.keyspace.forget_time();
        self.set_import(None);
        self.forget_migrations();
        self.end_split();
        self.archive = self.archive.inherited();
        self.backup_records = BackupRecords::default();
        let mut new = Self { cluster, sessions: Sessions::default(), membership: None, ..self };
        new.remember(Vec::new());
        new
    }

    /// The index of the last entry applied.
    pub fn applied(&self) -> Index {
        self.applied.index
    }

    /// The position of the last entry applied.
    pub fn applied_position(&self) -> Position {
        self.applied
    }

    /// Keys and values.
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Sessions.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Users and their permissions.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// The format level at which the cluster works ([`crate::cluster::versions`]).
    pub fn level(&self) -> u16 {
        self.level
    }

    /// Whether a budget stops each command that takes too long.
    pub(crate) fn has_budgets(&self) -> bool {
        self.level >= LEVEL_OF_DATA_BUDGETS
    }

    pub(crate) fn knows_migrations(&self) -> bool {
        self.level >= LEVEL_OF_MIGRATIONS
    }

    /// Whether the founding entry is applied. Before that, the format level is not known either.
    pub fn is_founded(&self) -> bool {
        self.limits.is_some()
    }

    /// The limits that apply at the current format level. `None` before the founding entry.
    pub fn limits(&self) -> Option<StateLimits> {
        self.limits.map(|limits| limits.at_level(self.level))
    }

    /// The members at the last applied entry; `None` while they are the founding ones.
    pub fn membership(&self) -> Option<&Arc<Membership>> {
        self.membership.as_ref()
    }

    /// Replicated time in milliseconds since 1970: the highest timestamp that was applied.
    pub fn now_ms(&self) -> u64 {
        match self.keyspace.now_ms() {
            0 => 0,
            past_ms => past_ms + self.current_ms(),
        }
    }

    /// By how many ms the keyspace's time lags the replicated time: 1, or 0 at old format levels. With this
    /// lag, a key still exists during the millisecond of its deadline, as in Redis. Otherwise a TTL that
    /// began late in a millisecond would end up to 1 ms early.
    fn current_ms(&self) -> u64 {
        u64::from(self.level >= LEVEL_OF_DATA_BUDGETS)
    }

    /// The digest of the whole state: equal on all servers that have applied the same entries.
    pub fn digest(&self) -> u64 {
        let limits =
            self.limits.map_or(0, |limits| limits.fields().iter().fold(1, |sum, limit| mix(sum ^ limit)));
        let data = self.keyspace.digest().wrapping_add(mix(self.sessions.digest()));
        let level = u64::from(self.level - LEVEL_FIRST);
        let import = self.import.as_ref().map_or(0, Import::digest);
        let placement = self.keyspace.placement();
        let moves = import
            ^ self.moves.digest()
            ^ self.archive.digest()
            ^ backup_records::digest(self.backup_records)
            ^ self.split_record().map_or(0, |record| record.digest())
            ^ u64::from(placement.group() - 1) << 8
            ^ u64::from(placement.sharding().code() - 1);
        let state = data.wrapping_add(mix(limits ^ level << 48)).wrapping_add(self.users.digest() ^ moves);
        match &self.membership {
            None => state,
            Some(membership) => {
                membership.to_bytes().iter().fold(state, |sum, byte| mix(sum ^ u64::from(*byte)))
            }
        }
    }

    /// The current state for a snapshot. Copies only pointers to the key tables; a key table is copied
    /// when it changes.
    pub fn snapshot(&self) -> MachineSnapshot {
        sabotage!(snapshot(self));
        let (clients, gateways) = self.sessions.parts();
        MachineSnapshot {
            cluster: self.cluster,
            position: self.applied,
            digest: self.digest(),
            now_ms: self.keyspace.now_ms(),
            limits: self.limits,
            membership: self.membership.clone(),
            users: Arc::clone(&self.users),
            level: self.level,
            placement: self.keyspace.placement(),
            import: self.import.clone(),
            moves: self.moves.clone(),
            archive: self.archive,
            backup_records: self.backup_records,
            split_record: self.split_record(),
            gateways,
            clients,
            keyspace: self.keyspace.snapshot(),
        }
    }

    /// Loads the change feed from a snapshot, without the changes that belong to another cluster.
    pub(crate) fn remember(&mut self, changes: Vec<Chunk>) {
        let cluster = mix(self.cluster.get() as u64 ^ (self.cluster.get() >> 64) as u64) as u32;
        *self.keyspace.history_mut() = History::loaded(cluster, self.applied.index.0, changes);
    }

    /// Assembles the state that a snapshot contains.
    pub(crate) fn of_parts(
        (cluster, applied): (ClusterId, Position),
        (limits, membership, users): (Option<StateLimits>, Option<Arc<Membership>>, Arc<Users>),
        sessions: Sessions,
        keyspace: Keyspace,
    ) -> Self {
        let (level, past_work) = (LEVEL_FIRST, PastWork::default());
        let (work, import, moves) = (0, None, Migrations::default());
        Self {
            cluster,
            keyspace,
            sessions,
            limits,
            membership,
            users,
            level,
            applied,
            work,
            past_work,
            import,
            moves,
            archive: ArchiveMark::default(),
            backup_records: BackupRecords::default(),
            split_history: SplitHistory::default(),
        }
    }

    /// Answers a command that changes nothing. `None` if that needs more work than `work_max`.
    pub fn answer(
        &self,
        caller: &Caller,
        command: &Command,
        clock_and_seed: ClockAndSeed,
        work_max: u64,
    ) -> Option<Reply> {
        self.answer_counting(caller, command, clock_and_seed, work_max, None, &mut 0)
    }

    /// Like [`Self::answer`], and stores the work of the command in `work`. Also `None` if `may_go_on` stops
    /// the command.
    pub(crate) fn answer_counting(
        &self,
        caller: &Caller,
        command: &Command,
        clock_and_seed: ClockAndSeed,
        work_max: u64,
        may_go_on: Option<Box<dyn Fn() -> bool>>,
        work: &mut u64,
    ) -> Option<Reply> {
        sabotage!(answer(self, command));
        sabotage!(answer_at_once(self, caller, command, clock_and_seed, work_max));
        if let Some(denial) = self.denial(caller, command) {
            return Some(denial);
        }
        let context = clock_and_seed
            .not_before(self.now_ms())
            .context(self.read_limits())
            .within(work_max)
            .in_group_at(self.level)
            .permitted(self.script_permissions(caller, command));
        let reply = match may_go_on {
            Some(may_go_on) => self.keyspace.read_while(command, &context, may_go_on),
            None => self.keyspace.read(command, &context),
        };
        *work = context.done();
        sabotage!(note_read(&context));
        (!context.is_exhausted()).then(|| reply.into())
    }

    /// The reply to a read that its user may no longer run.
    #[inline]
    pub(crate) fn denial(&self, caller: &Caller, command: &Command) -> Option<Reply> {
        (!self.may_read(caller, command)).then(|| denied(caller))
    }

    /// The limits for commands that change nothing.
    pub(crate) fn read_limits(&self) -> Limits {
        self.limits().unwrap_or_default().of_commands()
    }

    /// Applies the next entry. Returns the digest of the new state if the entry asks the servers to compare
    /// their digests.
    ///
    /// # Errors
    /// If this version does not understand the entry. The state has not changed then.
    ///
    /// # Panics
    /// If `entry` is not the next entry.
    pub fn apply(
        &mut self,
        entry: &Entry,
        observer: &mut impl ApplyObserver,
    ) -> Result<Option<u64>, CannotApply> {
        assert_eq!(entry.position.index, self.applied.index.next(), "an entry was applied out of order");
        let mut asks_for_digest = false;
        match &entry.payload {
            Payload::Noop => {}
            Payload::Membership(membership) => self.membership = Some(Arc::clone(membership)),
            Payload::Data(payload) => {
                let payload = entry::parse(payload)
                    .map_err(|malformed| CannotApply { position: entry.position, why: malformed.0 })?;
                // A child that follows must have exactly the state of its parent.
                if self.following().is_none() || matches!(payload, EntryPayload::Follow(_)) {
                    asks_for_digest = self.apply_payload(entry.position.index, payload, observer);
                }
            }
        }
        self.applied = entry.position;
        Ok(asks_for_digest.then(|| self.digest()))
    }

    /// Applies the content of the entry at `index`. Returns whether the entry asks for the digest.
    fn apply_payload(
        &mut self,
        index: Index,
        payload: EntryPayload,
        observer: &mut impl ApplyObserver,
    ) -> bool {
        match payload {
            // Two leaders may both have proposed a founding entry. The first one counts.
            EntryPayload::Founding(_) if self.limits.is_some() => {}
            EntryPayload::Founding(FoundingEntry { seed, limits, placement }) => {
                self.keyspace.set_placement(placement);
                self.limits = Some(limits);
                self.set_seed(seed);
            }
            EntryPayload::Level(level) => {
                let knew_migrations = self.knows_migrations();
                self.level = self.level.max(level);
                self.keyspace.set_level(self.level);
                if self.knows_migrations() && !knew_migrations {
                    self.begin_migrations();
                }
            }
            EntryPayload::Batch { stamp_ms, memory_bytes_max, hard_bytes_max, items } => {
                let mut batch = Batch::new(index, memory_bytes_max);
                batch.hard_bytes_max = hard_bytes_max;
                self.apply_batch(batch, stamp_ms, &items, observer);
                return items.contains(&Item::Check);
            }
            EntryPayload::Follow(followed) => self.follow(index, *followed),
        }
        false
    }

    pub(crate) fn apply_batch(
        &mut self,
        mut batch: Batch,
        stamp_ms: u64,
        items: &[Item],
        observer: &mut impl ApplyObserver,
    ) {
        sabotage!(apply_batch(self, batch, stamp_ms, items, observer));
        self.begin_changes(batch.next_key.index);
        let before_ms = self.keyspace.now_ms();
        self.advance(stamp_ms, items);
        // The founding entry, which sets the limits, always comes before the first batch.
        let Some(mut limits) = self.limits() else { return };
        if self.continues_sessions() {
            limits.session_window = u64::MAX;
        }
        for item in items {
            match item {
                Item::OpenGateway { node, boot_nonce, opening }
                    if self.sessions.is_opened(*node, *boot_nonce, *opening) => {}
                Item::OpenGateway { node, boot_nonce, opening } => {
                    let key = batch.take_session_key();
                    self.sessions.open_gateway(key, (*node, *boot_nonce, *opening), self.now_ms(), &limits);
                    observer.opened(*node, *boot_nonce, *opening, key);
                }
                Item::Bundle(bundle) => self.apply_bundle(&mut batch, bundle, &limits, observer),
                Item::Evict(victim) => self.evict(victim),
                Item::Check => {}
            }
        }
        if self.keyspace.has_indexes() {
            self.work += self.keyspace.continue_build(before_ms, &self.limits_at(batch.memory_bytes_max));
        }
    }

    /// The limits for the build of an index, in an entry with this memory limit.
    pub(crate) fn limits_at(&self, memory_bytes_max: u64) -> Limits {
        Limits { memory_bytes_max, other_bytes: self.session_bytes(), ..self.read_limits() }
    }

    /// Whether a write can take much longer than other writes of its size.
    #[inline]
    pub(crate) fn can_be_long(&self, command: &Command) -> bool {
        command.calls().iter().any(|call| call.spec.can_be_long() || self.keyspace.changes_index(call))
    }

    /// Tells the change feed that the next changes come from the log entry at `index`.
    pub(crate) fn begin_changes(&mut self, index: u64) {
        sabotage!(begin_changes(self, index));
        self.keyspace.history_mut().begin(index);
    }

    fn set_seed(&mut self, seed: u64) {
        sabotage!(set_seed(self));
        self.keyspace.set_seed(seed);
    }

    /// Advances the replicated time, and removes some of what has expired.
    fn advance(&mut self, stamp_ms: u64, items: &[Item]) {
        let pause_ms = stamp_ms.saturating_sub(self.now_ms()).min(EXPIRY_PAUSE_MS_MAX);
        let commands = items.iter().map(|item| match item {
            Item::Bundle(bundle) => bundle.writes.iter().flat_map(UserWrite::calls).count() as u64,
            Item::OpenGateway { .. } | Item::Evict(_) | Item::Check => 0,
        });
        let count_max = pause_ms * EXPIRED_KEYS_PER_MS + commands.sum::<u64>() * EXPIRED_KEYS_PER_COMMAND;
        self.keyspace.advance(stamp_ms.saturating_sub(self.current_ms()), count_max);
        self.expire_sessions(self.now_ms());
        self.resume_after_return();
    }

    pub(crate) fn expire_sessions(&mut self, now_ms: u64) {
        self.sessions.expire(now_ms, EXPIRED_SESSIONS_PER_ENTRY_MAX);
    }

    /// Runs the writes of a gateway that have not run yet.
    pub(crate) fn apply_bundle(
        &mut self,
        batch: &mut Batch,
        bundle: &Bundle,
        limits: &StateLimits,
        observer: &mut impl ApplyObserver,
    ) {
        sabotage!(apply_bundle(self, batch, bundle, limits, observer));
        let mut place = batch.next_places(bundle);
        if !self.sessions.is_gateway_alive(bundle.session, self.now_ms()) {
            return;
        }
        self.sessions.begin_bundle(bundle.session, self.now_ms(), limits);
        batch.is_answered = observer.answers(bundle.session);
        let mut ran = 0;
        let mut fetched = 0;
        // A write is fresh if it has not run yet. All writes after a fresh write are fresh too.
        let mut first_fresh = None;
        for (offset, write) in bundle.writes.iter().enumerate() {
            place.ordinal += 1;
            if offset == fetched {
                fetched += self.keyspace.prefetch(bundle.writes[offset..].iter().map(UserWrite::calls));
            }
            let seq = Seq(bundle.first.0 + offset as u64);
            if first_fresh.is_none() {
                match self.sessions.admit_gateway(bundle.session, seq) {
                    GatewayAdmission::Fresh => first_fresh = Some(seq),
                    GatewayAdmission::Repeat => continue,
                    GatewayAdmission::Gap => {
                        observer.gap(bundle.session, bundle.attempt);
                        return;
                    }
                }
            }
            observer.before(bundle.session, seq, self);
            if !matches!(write.write, LoggedWrite::Skipped { .. }) {
                observer.runs(place);
            }
            let reply = self.execute(batch, write, limits);
            observer.has_run();
            observer.after(bundle.session, seq, &reply, self);
            ran += 1;
        }
        if let Some(first) = first_fresh {
            self.sessions.record_gateway(bundle.session, first, ran);
        }
    }

    /// The work of all writes since the last call of [`Self::take_work`], in the units of [`WORK_MAX`].
    pub(crate) fn work(&self) -> u64 {
        self.work
    }

    /// Returns [`Self::work`], and resets it to 0.
    pub(crate) fn take_work(&mut self) -> u64 {
        std::mem::take(&mut self.work)
    }
}

/// The answer to a user without permission.
pub(crate) fn denied(caller: &Caller) -> Reply {
    Reply::Error(ReplyError::Denied { user: Arc::clone(&caller.login().user) })
}

#[cfg(feature = "sabotage")]
impl Machine {
    /// Changes a value without a log entry, as a faulty server would. For the simulator.
    pub fn alter(&mut self, key: &[u8], value: &[u8]) {
        let set = Command::of(&[b"set", key, value]).expect("a valid command");
        let mut batch = Batch::new(self.applied(), 0);
        self.run(&mut batch, &Caller::default(), &set, &StateLimits::default());
    }
}
