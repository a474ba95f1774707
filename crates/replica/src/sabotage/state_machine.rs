//! Deliberate bugs of the state machine: sessions, entries, scripts, permissions, snapshots.

use std::sync::Arc;

use bytes::Bytes;
use quorate_cutover::{Migration, Phase};
use quorate_keyspace::view::WORK_MAX;
use quorate_keyspace::{
    Changed, Command, CommandError, Context, DatabaseLimits, DatabaseSet, ErrorText, Keyspace, Published,
    Reply, Value, WatchedKey,
};
use quorate_raft::sabotage::{correctly, is_on};

use super::{CLOCK_MS, ENTRIES, FOUNDING_LIMITS, MEMORY_BYTES_MAX, SCRIPTS, SERVER};
use crate::command::{Seq, SessionKey};
use crate::machine::entry::{Bundle, Item, LoggedWrite, StateLimits, UserWrite, Victim};
use crate::machine::import::Import;
use crate::machine::migrations::Migrations;
use crate::machine::session::{Admission, GatewayAdmission, Sessions};
use crate::machine::snapshot::MachineSnapshot;
use crate::machine::users::Caller;
use crate::machine::{ApplyObserver, Batch, Machine};

// --- sessions ---

/// A retry does not get the reply of the first attempt.
pub(crate) fn admit_client(
    sessions: &Sessions,
    key: SessionKey,
    number: (Seq, Seq, u32),
    now_ms: u64,
    limits: &StateLimits,
) -> Option<Admission> {
    if !is_on("repeat-without-reply") {
        return None;
    }
    let admission = correctly(|| sessions.admit_client(key, number, now_ms, limits));
    matches!(admission, Admission::Repeat(_)).then_some(Admission::Repeat(Reply::Nil))
}

/// Stores a reply that was made before the command ran.
pub(crate) fn record_client(
    sessions: &mut Sessions,
    key: SessionKey,
    number: (Seq, Seq, u32),
    now_ms: u64,
    limits: &StateLimits,
) -> Option<()> {
    let early = Reply::Integer(0);
    is_on("reply-before-effect")
        .then(|| correctly(|| sessions.record_client(key, number, &early, now_ms, limits)))
}

/// Keys expire although an import may still extend their TTL.
pub(crate) fn set_import(machine: &mut Machine, import: &Option<Import>) -> Option<()> {
    is_on("expiry-during-import").then(|| machine.import.clone_from(import))
}

/// Keys expire although a migration may still extend their TTL.
pub(crate) fn set_migrations(machine: &mut Machine, moves: &Migrations) -> Option<()> {
    is_on("expiry-during-import").then(|| machine.moves.clone_from(moves))
}

/// The state does not record when the archive was forgotten, so a delayed report brings the archive back.
pub(crate) fn forget_archive(machine: &mut Machine) -> Option<crate::command::Reply> {
    is_on("late-report-revives-archive")
        .then(|| crate::command::Reply::integer(std::mem::take(&mut machine.archive).is_expected().into()))
}

/// A late report about a backup replaces a report about newer data.
pub(crate) fn is_note_outdated() -> Option<bool> {
    is_on("late-note-ages-backup").then_some(false)
}

/// A step of a migration is accepted although another process has changed the migration meanwhile.
pub(crate) fn may_change(it: &Migration, from: Phase, next: Option<Phase>) -> Option<bool> {
    let is_known = it.phase == from || next != Some(from);
    (is_on("step-without-phase") && is_known).then_some(true)
}

/// An import takes databases that applications use, and deletes their keys.
pub(crate) fn check_free(databases: u16) -> Option<Result<u16, String>> {
    is_on("taken-with-keys").then_some(Ok(databases))
}

/// A migration process can write users although another process has superseded it.
pub(crate) fn may_copy_user() -> Option<bool> {
    is_on("user-of-old-run").then_some(true)
}

/// A late first step begins a second migration of the same source.
pub(crate) fn has_migration_of() -> Option<bool> {
    is_on("begun-twice").then_some(false)
}

/// A migration is forgotten when other migrations have taken its databases.
pub(crate) fn moves_without_databases_max() -> Option<usize> {
    is_on("move-forgotten").then_some(0)
}

/// A command can still run after a duplicate of it was refused.
pub(crate) fn refuse_copies() -> Option<()> {
    is_on("refusal-not-final").then_some(())
}

pub(crate) fn admit_gateway(sessions: &Sessions, key: SessionKey, seq: Seq) -> Option<GatewayAdmission> {
    let is_gap =
        is_on("gateway-gap") && correctly(|| sessions.admit_gateway(key, seq)) == GatewayAdmission::Gap;
    is_gap.then_some(GatewayAdmission::Fresh)
}

// --- the state machine ---

/// Uses this server's own settings instead of the limits in the replicated state and in the entry.
pub(crate) fn apply_batch(
    machine: &mut Machine,
    mut batch: Batch,
    stamp_ms: u64,
    items: &[Item],
    observer: &mut impl ApplyObserver,
) -> Option<()> {
    let (limits, own) = (machine.limits?, FOUNDING_LIMITS.get()?);
    if is_on("watch-by-index") {
        ENTRIES.with_borrow_mut(|entries| {
            entries.insert((machine.cluster(), machine.keyspace.version() + 1), batch.index())
        });
        return None;
    }
    if is_on("own-victims") && items.iter().any(|item| matches!(item, Item::Evict(_))) {
        let is_victim = |item: &Item| matches!(item, Item::Evict(_));
        let own = |item: &Item| if is_victim(item) { own_victim(machine) } else { Some(item.clone()) };
        let items: Vec<Item> = items.iter().filter_map(own).collect();
        correctly(|| machine.apply_batch(batch, stamp_ms, &items, observer));
        return Some(());
    }
    if is_on("memory-limit-at-apply") {
        batch.memory_bytes_max = MEMORY_BYTES_MAX.get();
    } else if is_on("local-limit") {
        machine.limits = Some(own);
    } else {
        return None;
    }
    correctly(|| machine.apply_batch(batch, stamp_ms, items, observer));
    machine.limits = Some(limits);
    Some(())
}

/// A key that this server would evict.
fn own_victim(machine: &Machine) -> Option<Item> {
    let (database, value) = machine.keyspace.random_expiring_key(DatabaseSet::ALL, SERVER.get())?;
    let (key, version) = (Bytes::copy_from_slice(value.key()), value.meta().version);
    Some(Item::Evict(Victim { database, key, version, is_by_own_policy: false }))
}

/// An eviction counts although the policy of its database has changed since it was proposed.
pub(crate) fn evict(machine: &mut Machine, victim: &Victim) -> Option<()> {
    is_on("eviction-overtakes-policy")
        .then(|| _ = machine.keyspace.evict(victim.database, &victim.key, victim.version))
}

/// A database at its limit takes the memory from any database that allows eviction.
pub(crate) fn victims_among() -> Option<DatabaseSet> {
    is_on("other-database-evicted").then_some(DatabaseSet::ALL)
}

/// Each server adds something of its own to the limit of a database.
fn run_with_own_limit(
    machine: &mut Machine,
    database: u8,
    run: impl FnOnce(&mut Machine) -> Reply,
) -> Option<Reply> {
    let limits = Some(machine.keyspace.limit_table().of(database)).filter(|it| it.bytes_max > 0)?;
    let own = DatabaseLimits { bytes_max: limits.bytes_max + SERVER.get() % 8 * 100, ..limits };
    machine.keyspace.limit_table_mut().set(database, own);
    let reply = correctly(|| run(machine));
    machine.keyspace.limit_table_mut().set(database, limits);
    Some(reply)
}

/// Each server has its own seed for the hashes of the keys.
pub(crate) fn set_seed(machine: &mut Machine) -> Option<()> {
    is_on("own-hash-seed").then(|| machine.keyspace.set_seed(SERVER.get()))
}

/// Each server makes its own random choices.
pub(crate) fn next_seed() -> Option<u64> {
    is_on("own-random-choices").then(|| SERVER.get())
}

/// A server leaves out a reply that it does not send, although a session stores it.
pub(crate) fn needs_reply(is_answered: bool) -> Option<bool> {
    is_on("stored-reply-left-out").then_some(is_answered)
}

/// An application gets a database that is in use.
pub(crate) fn use_of_database() -> Option<Option<String>> {
    is_on("database-given-twice").then_some(None)
}

/// An application is added although the users have changed since its command was sent.
pub(crate) fn has_users_version() -> Option<bool> {
    is_on("late-application-added").then_some(true)
}

/// A server that has skipped entries passes later messages on as if nothing had happened.
pub(crate) fn take_published(machine: &mut Machine) -> Option<Published> {
    is_on("messages-skipped").then(|| Published { has_gap: false, ..correctly(|| machine.take_published()) })
}

/// Clients are not told of the first key that has changed.
pub(crate) fn take_changed(machine: &mut Machine) -> Option<Option<Vec<Changed>>> {
    is_on("change-unreported").then(|| {
        let mut changed = correctly(|| machine.take_changed());
        changed.iter_mut().for_each(|changed| drop(changed.drain(..changed.len().min(1))));
        changed
    })
}

/// Returns the command with each watched key of a transaction replaced or removed by `watched`.
fn unwatched(command: &Command, watched: impl Fn(&WatchedKey) -> Option<WatchedKey>) -> Command {
    let mut command = command.clone();
    if let Command::Transaction(transaction) = &mut command {
        transaction.watched = transaction.watched.iter().filter_map(watched).collect();
    }
    command
}

/// A resent transaction ignores its `WATCH`.
pub(crate) fn apply_bundle(
    machine: &mut Machine,
    batch: &mut Batch,
    bundle: &Bundle,
    limits: &StateLimits,
    observer: &mut impl ApplyObserver,
) -> Option<()> {
    if !is_on("resent-without-watch") || bundle.attempt == 1 {
        return None;
    }
    let mut bundle = bundle.clone();
    for UserWrite { write, .. } in &mut bundle.writes {
        if let LoggedWrite::Plain(command) = write {
            *command = unwatched(command, |_| None);
        }
    }
    correctly(|| machine.apply_bundle(batch, &bundle, limits, observer));
    Some(())
}

/// Scripts and transactions that depend on more than the log, or that are not undone.
pub(crate) fn run(
    machine: &mut Machine,
    batch: &mut Batch,
    caller: &Caller,
    command: &Command,
    limits: &StateLimits,
) -> Option<Reply> {
    SCRIPTS.set(SCRIPTS.get() + u64::from(command.runs_script()));
    if is_on("script-half-done") && command.runs_script() {
        let reply = correctly(|| machine.run(batch, caller, command, limits));
        let is_undone = matches!(reply, Reply::Error(CommandError::Plain(ErrorText::ScriptBytes)));
        // The first thing that the scripts of the simulator do.
        let first =
            Command::of(&[b"incr", command.calls()[0].spec.keys_in(&command.calls()[0].arguments()).next()?]);
        if let (true, Ok(first)) = (is_undone, first) {
            correctly(|| machine.run(batch, caller, &first, limits));
        }
        return Some(reply);
    }
    if let (true, Command::Single(call)) = (is_on("own-database-limit") && command.grows(), command) {
        return run_with_own_limit(machine, call.database, |it| it.run(batch, caller, command, limits));
    }
    if is_on("producers-forgotten") {
        return forget_producers(machine, batch, caller, command, limits);
    }
    if is_on("field-deadline-of-server") && command.calls().last()?.spec.name == "hpexpire" {
        let limits = machine.read_limits();
        let clock_ms = machine.now_ms() + SERVER.get() % 2;
        return Some(machine.keyspace.write(command, &Context::new(limits, clock_ms, batch.next_seed())));
    }
    if is_on("group-position-lost") {
        return read_again(machine, batch, caller, command, limits);
    }
    if let Some(wrong) = wrong_extension(command) {
        return Some(correctly(|| machine.run(batch, caller, &wrong, limits)));
    }
    if is_on("document-half-changed") {
        return change_half(machine, batch, caller, command, limits);
    }
    if is_on("script-budget-of-server") && command.runs_script() {
        // The server's seed identifies the server.
        let work_max = if SERVER.get().is_multiple_of(2) { 10 } else { WORK_MAX };
        let limits = machine.read_limits();
        let context = Context::new(limits, machine.now_ms(), batch.next_seed()).within(work_max);
        return Some(machine.keyspace.write(command, &context));
    }
    watch_by_index(machine, batch, caller, command, limits)
}

/// Some servers count changes from another starting point, so a reader that switches servers misses changes.
pub(crate) fn begin_changes(machine: &mut Machine, index: u64) -> Option<()> {
    let is_wrong = is_on("changes-counted-locally") && SERVER.get().is_multiple_of(2);
    is_wrong.then(|| correctly(|| machine.begin_changes(index + 3)))
}

/// A stream often forgets which entries its producers have sent, so a retried `XADD` is stored twice.
fn forget_producers(
    machine: &mut Machine,
    batch: &mut Batch,
    caller: &Caller,
    command: &Command,
    limits: &StateLimits,
) -> Option<Reply> {
    let call = command.calls().first().filter(|call| call.spec.name == "xadd")?;
    let (arguments, version) = (call.arguments(), machine.keyspace.version());
    let size = (100 + version % 2).to_string();
    let words = [b"xcfgset", arguments[0], b"idmp-maxsize", size.as_bytes()];
    let forgets = Command::of(&words).expect("a valid command");
    correctly(|| machine.run(batch, caller, &forgets, limits));
    Some(correctly(|| machine.run(batch, caller, command, limits)))
}

/// About every tenth `XREADGROUP` resets the position of its consumer group.
fn read_again(
    machine: &mut Machine,
    batch: &mut Batch,
    caller: &Caller,
    command: &Command,
    limits: &StateLimits,
) -> Option<Reply> {
    let call = command.calls().first().filter(|call| call.spec.name == "xreadgroup")?;
    let (arguments, version) = (call.arguments(), machine.keyspace.version());
    let reply = correctly(|| machine.run(batch, caller, command, limits));
    if version.is_multiple_of(10) && matches!(reply, Reply::Keyed(_)) {
        let key = call.spec.keys_in(&arguments).next()?;
        let again = Command::of(&[b"xgroup", b"setid", key, arguments[1], b"0"]).expect("a valid command");
        correctly(|| machine.run(batch, caller, &again, limits));
    }
    Some(reply)
}

/// The command that runs instead of a command of Redis 8.
fn wrong_extension(command: &Command) -> Option<Command> {
    let [call] = command.calls() else { return None };
    let place = |word: &[u8]| call.arguments().iter().position(|argument| *argument == word);
    let name = call.spec.name;
    let (at, wrong) = match name {
        "xreadgroup" if is_on("claim-too-early") => (place(b"claim")? + 1, b"1".to_vec()),
        "xadd" if is_on("trim-before-ack") => (place(b"acked")?, b"keepref".to_vec()),
        "bf.add" if is_on("filter-seed-of-server") => {
            (1, [&SERVER.get().to_le_bytes(), call.arguments()[1]].concat())
        }
        _ => return None,
    };
    let mut arguments = call.arguments().to_vec();
    arguments[at] = &wrong;
    Command::of(&[&[name.as_bytes()], &arguments[..]].concat()).ok()
}

/// About every tenth `JSON.NUMINCRBY` has the right reply, but loses the change of the last member.
fn change_half(
    machine: &mut Machine,
    batch: &mut Batch,
    caller: &Caller,
    command: &Command,
    limits: &StateLimits,
) -> Option<Reply> {
    let call = command.calls().first().filter(|call| call.spec.name == "json.numincrby")?;
    let (arguments, version) = (call.arguments(), machine.keyspace.version());
    let reply = correctly(|| machine.run(batch, caller, command, limits));
    if version.is_multiple_of(10) {
        let last = [b"$[", arguments[1].rsplit(|byte| *byte == b',').next()?].concat();
        let undo = Command::of(&[b"json.numincrby", arguments[0], &last, b"-1"]).expect("a valid command");
        correctly(|| machine.run(batch, caller, &undo, limits));
    }
    Some(reply)
}

/// `WATCH` compares the indexes of the entries that changed the keys, not their versions.
fn watch_by_index(
    machine: &mut Machine,
    batch: &mut Batch,
    caller: &Caller,
    command: &Command,
    limits: &StateLimits,
) -> Option<Reply> {
    if !is_on("watch-by-index") || !matches!(command, Command::Transaction(_)) {
        return None;
    }
    let entry = |version: u64| {
        let cluster = machine.cluster();
        let upto = (cluster, 0)..=(cluster, version);
        ENTRIES.with_borrow(|entries| entries.range(upto).next_back().map(|(_, index)| *index))
    };
    let command = unwatched(command, |watched| {
        let now =
            machine.keyspace.get(watched.database, &watched.key).map_or(0, |value| value.meta().version);
        let is_same = now > 0 && entry(now) <= entry(watched.observed);
        Some(WatchedKey { version: if is_same { now } else { watched.version }, ..watched.clone() })
    });
    Some(correctly(|| machine.run(batch, caller, &command, limits)))
}

/// Writes run although the permissions have changed since they were checked.
pub(crate) fn is_allowed() -> Option<bool> {
    is_on("write-without-permission").then_some(true)
}

/// Reads run although the permissions have changed since they were checked.
pub(crate) fn may_read() -> Option<bool> {
    is_on("read-without-permission").then_some(true)
}

/// Changes nothing: it only notes this server's clock for [`answer`].
pub(crate) fn note_clock(now_ms: u64) -> Option<()> {
    CLOCK_MS.set(now_ms);
    None
}

/// Reads treat keys as expired by this server's own clock.
pub(crate) fn answer(machine: &Machine, command: &Command) -> Option<Option<crate::command::Reply>> {
    let [call] = command.calls() else { return None };
    let is_expired = |key: &&[u8]| {
        let deadline_ms = machine.keyspace.get(call.database, key)?.meta().deadline_ms;
        Some(deadline_ms > 0 && deadline_ms <= CLOCK_MS.get())
    };
    let arguments = call.arguments();
    let mut keys = call.spec.keys_in(&arguments);
    let mut has_expired = || keys.any(|key| is_expired(key).unwrap_or(false));
    (is_on("keys-by-local-clock") && call.spec.name == "get" && has_expired())
        .then_some(Some(crate::command::Reply::NIL))
}

/// Leaves a part of the state out of a snapshot.
pub(crate) fn snapshot(machine: &Machine) -> Option<MachineSnapshot> {
    if is_on("snapshot-without-members") {
        return Some(MachineSnapshot { membership: None, ..correctly(|| machine.snapshot()) });
    }
    let (has_no_data, has_no_sessions) = (is_on("snapshot-without-data"), is_on("snapshot-without-sessions"));
    if !has_no_data && !has_no_sessions {
        return None;
    }
    let keyspace = if has_no_data { Keyspace::new(0) } else { machine.keyspace().clone() };
    let sessions = if has_no_sessions { Sessions::default() } else { machine.sessions().clone() };
    let head = (machine.limits, machine.membership().cloned(), Arc::clone(machine.users()));
    let rest = Machine::of_parts((machine.cluster(), machine.applied_position()), head, sessions, keyspace);
    Some(correctly(|| rest.snapshot()))
}

/// A value that continues in the next block of a snapshot loses a byte there.
pub(crate) fn continue_value(next: &mut Option<(Value, usize)>, value: &Value, end: usize) -> Option<()> {
    (is_on("value-cut-at-block") && end < value.len()).then(|| *next = Some((value.clone(), end + 1)))
}
