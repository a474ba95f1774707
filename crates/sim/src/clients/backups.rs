//! Simulates a client that takes backups, and checks each backup against the log. The client downloads a
//! backup in pieces, from any server and over connections that break, and sometimes dies in the middle. Each
//! complete backup must equal the state that the log produces at its index, and include everything that was
//! committed before the request.

use quorate_keyspace::Reply as Data;
use quorate_raft::{Index, Position, Term};
use quorate_replica::command::{Operation, Reply};
use quorate_replica::transfer::backup::{BackupCall, BackupId};
use quorate_replica::transfer::snapshot_worker::{self, RestoreError};
use quorate_storage::{ClusterId, SimDisk, SnapshotError, SnapshotFile};

use super::PATIENCE;
use crate::invariants::{Violation, violation};
use crate::world::network::HostIndex;
use crate::world::prng::Prng;
use crate::world::schedule::{MS, Micros};
use crate::world::{ClientIndex, Phase, SimEvent, World};

/// The longest pause between two requests. The pause between two backups can be [`PAUSES_BETWEEN_MAX`] times
/// longer.
const PAUSE_MAX: Micros = 100 * MS;
const PAUSES_BETWEEN_MAX: u64 = 40;
/// The most bytes in one piece.
const PIECE_BYTES_MAX: u64 = 8 << 10;
/// The probability that the client dies before a request.
const DEATH: f64 = 0.01;

#[derive(Debug)]
pub struct BackupTaker {
    client: ClientIndex,
    prng: Prng,
    host: HostIndex,
    connection: Option<u64>,
    asked: Option<(u64, Micros)>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The client has not asked for a backup.
    Resting,
    /// The client has asked for a backup. At that time, everything up to this index was committed.
    Begun {
        committed: Index,
    },
    /// The server has accepted the backup and prepares it.
    Waiting {
        id: BackupId,
        committed: Index,
    },
    Reading(Reading),
}

#[derive(Debug)]
struct Reading {
    id: BackupId,
    committed: Index,
    position: Position,
    cluster: ClusterId,
    total: u64,
    bytes: Vec<u8>,
}

impl BackupTaker {
    pub fn new(client: ClientIndex, prng: Prng) -> Self {
        Self { client, prng, host: 0, connection: None, asked: None, stage: Stage::Resting }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        let rests = matches!(self.stage, Stage::Resting);
        let pause = PAUSE_MAX * if rests { PAUSES_BETWEEN_MAX } else { 1 };
        let pause = self.prng.between(MS, pause);
        world.schedule.after(pause, SimEvent::ClientWakes { client: self.client });
        if let (Some(connection), Some((_, at))) = (self.connection, self.asked) {
            if world.now() <= at + PATIENCE {
                return;
            }
            world.hang_up(connection);
            self.lost(connection);
        }
        if world.phase == Phase::Draining {
            return;
        }
        if self.prng.chance(DEATH) {
            self.forget();
        }
        if matches!(self.stage, Stage::Resting) {
            if let Some(connection) = self.connection.take() {
                world.hang_up(connection);
            }
            self.host = self.prng.index(world.hosts.len());
        }
        let connection = *self.connection.get_or_insert_with(|| world.dial(self.client, self.host));
        let call = match &self.stage {
            Stage::Resting => {
                // Everything that any client has seen until now is committed, so the backup must include it.
                self.stage = Stage::Begun { committed: world.invariants.committed.index() };
                BackupCall::Begin
            }
            // The reply was lost, so no one can use that backup.
            Stage::Begun { .. } => return self.forget(),
            Stage::Waiting { id, .. } => BackupCall::State(*id),
            Stage::Reading(reading) if reading.bytes.len() as u64 >= reading.total => {
                BackupCall::End(reading.id)
            }
            Stage::Reading(reading) => {
                let count = self.prng.between(1, PIECE_BYTES_MAX) as usize;
                BackupCall::Read { id: reading.id, offset: reading.bytes.len() as u64, count }
            }
        };
        self.asked = world.ask(connection, Operation::Backup(call)).map(|tag| (tag, world.now()));
    }

    pub(crate) fn answered(
        &mut self,
        world: &mut World,
        connection: u64,
        tag: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let is_ours =
            self.connection == Some(connection) && self.asked.take_if(|(asked, _)| *asked == tag).is_some();
        if !is_ours {
            return Ok(());
        }
        match (std::mem::replace(&mut self.stage, Stage::Resting), reply) {
            (Stage::Begun { committed }, Reply::Data(Data::Array(values))) => match parse(values, 0) {
                Some(id) => self.stage = Stage::Waiting { id, committed },
                None => return violation("backup", format!("accepted with {values:?}")),
            },
            (Stage::Waiting { id, committed }, Reply::Data(Data::Array(values))) => {
                self.stage = match ready(values) {
                    None => Stage::Waiting { id, committed },
                    Some((position, total, cluster)) => {
                        let bytes = Vec::new();
                        Stage::Reading(Reading { id, committed, position, cluster, total, bytes })
                    }
                };
            }
            (Stage::Reading(mut reading), Reply::Data(Data::Value(piece))) => {
                if piece.is_empty() {
                    return violation("backup", format!("{:?} ends before its end", reading.id));
                }
                reading.bytes.extend_from_slice(&piece.to_bytes());
                self.stage = Stage::Reading(reading);
            }
            (Stage::Reading(reading), Reply::Data(Data::Ok)) => {
                return reading.check(world, self.client, self.host);
            }
            // The backup is not available, or no longer. The client starts another backup later.
            (_, Reply::Error(_)) => {}
            (stage, reply) => return violation("backup", format!("{stage:?} was answered {reply:?}")),
        }
        Ok(())
    }

    /// Handles a lost connection. The backup continues on another connection.
    pub(crate) fn lost(&mut self, connection: u64) {
        if self.connection == Some(connection) {
            self.connection = None;
            self.asked = None;
        }
    }

    /// Resets the client, as if it had died and a new client had taken its place.
    pub(crate) fn forget(&mut self) {
        self.connection = None;
        self.asked = None;
        self.stage = Stage::Resting;
    }
}

impl Reading {
    /// The backup must equal the state of the simulator's own state machine at this index. If the disk of its
    /// server has had a bit flip meanwhile, the damage must be detectable.
    fn check(self, world: &mut World, client: ClientIndex, host: HostIndex) -> Result<(), Violation> {
        let Self { committed, position, cluster, bytes, .. } = self;
        let wrong =
            |what: String| violation("backup", format!("c{client} got one at {position} that {what}"));
        if position.index < committed {
            return wrong(format!(
                "lacks entries up to {committed}, which were committed before the request"
            ));
        }
        let disk = SimDisk::new();
        disk.plant("backup", Some(bytes));
        let loaded = SnapshotFile::open_named(&disk, "backup")
            .map_err(|error| RestoreError::File(error.into()))
            .and_then(|file| Ok((file.cluster(), snapshot_worker::load(&file)?)));
        let machine = match loaded {
            Ok((of, machine)) if of == cluster => machine,
            Ok((of, _)) => return wrong(format!("is of cluster {of}")),
            Err(RestoreError::File(SnapshotError::Damaged { .. })) if world.hosts[host].is_rotten => {
                world.line(format_args!(
                    "c{client} has a backup at {position} and detects that it is damaged"
                ));
                return Ok(());
            }
            Err(error) => return wrong(error.to_string()),
        };
        if world.invariants.state_machine.digest_at(position.index) != Some(machine.digest()) {
            return wrong("differs from the state that the log produces".to_owned());
        }
        world.counts.backups += 1;
        world.line(format_args!("c{client} has a backup at {position}"));
        Ok(())
    }
}

pub(super) fn parse<T: std::str::FromStr>(values: &[Data], at: usize) -> Option<T> {
    let Data::Value(value) = values.get(at)? else { return None };
    let bytes = value.to_bytes().into_owned();
    String::from_utf8(bytes).ok()?.parse().ok()
}

/// The position in a reply about a backup or a piece of the log.
pub(super) fn position(values: &[Data]) -> Option<Position> {
    Some(Position::new(Term(parse(values, 2)?), Index(parse(values, 1)?)))
}

/// The details of a backup, once it is ready.
fn ready(values: &[Data]) -> Option<(Position, u64, ClusterId)> {
    let cluster: String = parse(values, 4)?;
    let cluster = ClusterId::new(u128::from_str_radix(&cluster, 16).ok()?)?;
    Some((position(values)?, parse(values, 3)?, cluster))
}
