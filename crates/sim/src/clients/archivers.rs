//! Simulates an archiver, which fetches the log piece by piece from changing servers, and checks that the
//! pieces together are the committed log. A reply that reaches the end of the log must include everything
//! that was committed before the request.
//!
//! The archiver also tells the server with each request how much it has stored (a *report*). Now and then it
//! stops, and the operator tells the cluster to forget the archive.
//!
//! A *round* is an ordinary write that follows a report on the same connection. Once that write is
//! acknowledged, the report must be in the log.

mod reports;

use quorate_keyspace::Reply as Data;
use quorate_raft::{Index, Position};
use quorate_replica::Machine;
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::backup_records::{BackupEvent, BackupNote};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::transfer::backup::BackupCall;
use quorate_storage::entry_bytes;

use super::PATIENCE;
use super::backups::{parse, position};
use crate::checks::ledger::Chain;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros, SECOND};
use crate::world::{ClientIndex, Phase, SimEvent, World};
use reports::{Reports, check_forgotten};

/// The longest pause between two requests.
const PAUSE_MAX: Micros = 100 * MS;
/// The most bytes to ask for.
const PIECE_BYTES_MAX: u64 = 8 << 10;
/// The probability that the archiver switches to another server.
const MOVES_ON: f64 = 0.1;
/// Each run chooses one of these values as the longest time until the operator ends the archive.
const DURATIONS_MAX: [Micros; 2] = [SECOND, 30 * SECOND];
/// The longest time from the end of the archive until the archiver resumes.
const ENDED_MAX: Micros = SECOND;

#[derive(Debug)]
pub struct Archiver {
    client: ClientIndex,
    prng: Prng,
    /// The last entry that the archiver has.
    last: Position,
    chain: Chain,
    connection: Option<u64>,
    asked: Option<Asked>,
    reports: Reports,
    duration_max: Micros,
    /// When the operator ends the archive next.
    ends_at: Micros,
    /// The cluster has forgotten the archive, and the archiver sends nothing until this time.
    silent_until: Option<Micros>,
    /// For each event, the latest time in an acknowledged report about a backup.
    noted_ms: [u64; 2],
}

#[derive(Clone, Copy, Debug)]
enum Question {
    Log,
    /// A write whose acknowledgement shows that the server has forwarded the preceding report.
    Round,
    Forget,
    /// A report about a backup or a verification.
    Note(BackupNote),
    /// The first request after the silence. It reports nothing, like an archiver that has just started.
    LogAfterSilence,
}

#[derive(Clone, Copy, Debug)]
struct Asked {
    question: Question,
    tag: u64,
    at: Micros,
    /// The commit index when the request was sent.
    committed: Index,
}

impl Archiver {
    pub fn new(client: ClientIndex, mut prng: Prng) -> Self {
        let (last, chain) = (Position::ZERO, Chain::EMPTY);
        let duration_max = DURATIONS_MAX[prng.below(2) as usize];
        let (ends_at, reports) = (prng.between(MS, duration_max), Reports::default());
        Self {
            client,
            prng,
            last,
            chain,
            connection: None,
            asked: None,
            reports,
            duration_max,
            ends_at,
            silent_until: None,
            noted_ms: [0; 2],
        }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        let pause = self.prng.between(MS, PAUSE_MAX);
        world.schedule.after(pause, SimEvent::ClientWakes { client: self.client });
        let is_late = self.asked.is_some_and(|asked| world.now() > asked.at + PATIENCE);
        let is_silent = self.silent_until.is_some_and(|until| world.now() < until);
        if self.asked.is_some() && !is_late || is_silent || world.phase == Phase::Draining {
            return;
        }
        if let Some(connection) = self.connection.take_if(|_| is_late || self.prng.chance(MOVES_ON)) {
            world.hang_up(connection);
            self.asked = None;
        }
        let (question, stored_ms) = match self.silent_until {
            Some(_) => (Question::LogAfterSilence, 0),
            None => (Question::Log, self.reports.stored_ms),
        };
        let count = self.prng.between(1, PIECE_BYTES_MAX) as usize;
        self.ask(
            world,
            question,
            Operation::Backup(BackupCall::Log { after: self.last, count, stored_ms: Some(stored_ms) }),
        );
    }

    fn ask(&mut self, world: &mut World, question: Question, operation: Operation) {
        let connection = world.connect(&mut self.connection, self.client, &mut self.prng);
        let (at, committed) = (world.now(), world.invariants.committed.index());
        self.asked = world.ask(connection, operation).map(|tag| Asked { question, tag, at, committed });
    }

    pub(crate) fn answered(
        &mut self,
        world: &mut World,
        connection: u64,
        tag: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let is_ours = self.connection == Some(connection);
        let Some(asked) = self.asked.take_if(|asked| is_ours && asked.tag == tag) else { return Ok(()) };
        let (Reply::Data(data), Some(effects)) = (reply, &world.effects) else { return Ok(()) };
        let committed = effects.machine();
        match asked.question {
            Question::Log => {}
            Question::Round => return self.reports.round_ended(committed),
            Question::Note(note) => return self.check_noted(note, committed),
            Question::Forget => {
                self.silent_until = Some(world.now() + self.prng.between(MS, ENDED_MAX));
                return check_forgotten(committed);
            }
            Question::LogAfterSilence => {
                check_forgotten(committed)?;
                self.silent_until = None;
            }
        }
        let Data::Array(values) = data else { return Ok(()) };
        self.reports.stored_ms = committed.now_ms();
        self.take_piece(world, asked, values)?;
        if world.phase != Phase::Draining && matches!(asked.question, Question::Log) {
            self.follow_report(world, connection);
        }
        Ok(())
    }

    /// Called after a request whose report may still be on its way into the log. Either sends
    /// `BACKUP FORGET`, or begins a round, which checks that the report arrives (see `reports.rs`).
    fn follow_report(&mut self, world: &mut World, connection: u64) {
        if world.now() >= self.ends_at {
            self.ends_at = world.now() + self.prng.between(MS, self.duration_max);
            // If the command goes through another server, it can overtake the report.
            world.hang_up(connection);
            self.connection = None;
            self.ask(world, Question::Forget, Operation::Write(LoggedWrite::ForgetArchive));
        } else if self.reports.begins_round(world.now()) {
            self.ask(world, Question::Round, Operation::Write(LoggedWrite::KeepAlive));
        } else if world.options.workload.backup_notes {
            // Runs overlap, so the report of a slow run comes after a report about newer data.
            let time_ms = self.reports.stored_ms.saturating_sub(self.prng.below(1_000));
            let age_ms_max = self.prng.chance(0.5).then(|| self.prng.below(3));
            let note = BackupNote { event: BackupEvent::ALL[self.prng.index(2)], time_ms, age_ms_max };
            self.ask(world, Question::Note(note), Operation::Write(LoggedWrite::NoteBackup(note)));
        }
    }

    fn check_noted(&mut self, note: BackupNote, committed: &Machine) -> Result<(), Violation> {
        let noted_ms = &mut self.noted_ms[note.event as usize];
        *noted_ms = note.time_ms.max(*noted_ms);
        let record = committed.backup_records()[note.event as usize];
        if record.time_ms < *noted_ms {
            return violation("archive", format!("the state has {record:?} after a report about {noted_ms}"));
        }
        Ok(())
    }

    fn take_piece(&mut self, world: &mut World, asked: Asked, values: &[Data]) -> Result<(), Violation> {
        let Some((word, last)) = parse::<String>(values, 0).zip(position(values)) else {
            return violation("archive", format!("a piece of the log is {values:?}"));
        };
        if word == "gone" {
            // The servers may have deleted the next entries. A real archive needs a snapshot
            // then.
            if last.index > self.last.index {
                let Some(chain) = world.invariants.committed.chain_at(last.index) else {
                    return violation(
                        "archive",
                        format!("it should go on at {last}, which is not committed"),
                    );
                };
                (self.last, self.chain) = (last, chain);
            }
            return Ok(());
        }
        let entries = match values.last() {
            Some(Data::Value(bytes)) => entry_bytes::parse(&bytes.to_bytes()),
            _ => Err("no entries"),
        };
        let entries = match entries {
            Ok(entries) => entries,
            Err(why) => return violation("archive", format!("a piece up to {last} cannot be read: {why}")),
        };
        let chain = entries.iter().fold(self.chain, Chain::then);
        if world.invariants.committed.chain_at(last.index) != Some(chain) {
            let details = format!("the entries after {} up to {last} are not the committed ones", self.last);
            return violation("archive", details);
        }
        let digest = parse::<String>(values, 5).filter(|digest| !digest.is_empty());
        if let Some(digest) = digest {
            if last.index < asked.committed {
                let details = format!(
                    "a complete answer ends at {last}, although {} was committed before the request",
                    asked.committed
                );
                return violation("archive", details);
            }
            let state = world.invariants.state_machine.digest_at(last.index);
            if last.index.0 > 0 && state.map(|state| format!("{state:016x}")) != Some(digest) {
                return violation("archive", format!("the state at {last} has another digest"));
            }
        }
        world.counts.archived += entries.len() as u64;
        (self.last, self.chain) = (last, chain);
        Ok(())
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        if self.connection == Some(connection) {
            (self.connection, self.asked) = (None, None);
        }
    }
}
