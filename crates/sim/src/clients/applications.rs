//! Simulates two administrators who add applications to the same database at once, and delete them again.
//!
//! The database must never have two users, or a user without its settings. A user whose deletion was
//! acknowledged must never come back, not even if the command that has added it arrives once more.

use quorate_keyspace::{DatabaseLimits, EvictionPolicy, Reply as Data};
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::applications::Application;
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::UserChange;

use super::PATIENCE;
use crate::checks::effects::Effects;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::Micros;
use crate::world::{ClientIndex, Phase, World};

const DATABASE: u8 = 14;
const LIMITS: DatabaseLimits = DatabaseLimits { bytes_max: 0, policy: Some(EvictionPolicy::NoEviction) };

#[derive(Debug)]
pub struct Administrators {
    client: ClientIndex,
    prng: Prng,
    both: [Administrator; 2],
    /// The number of applications so far, which makes their names unique.
    count: u64,
    /// The commands that have added the users who were deleted since.
    deleted: Vec<Application>,
}

#[derive(Debug, Default)]
struct Administrator {
    connection: Option<u64>,
    /// The request without a reply.
    asked: Option<(u64, Micros, Step)>,
    /// What to send next, until it succeeds. `None` begins with another application.
    next: Option<Step>,
}

#[derive(Clone, Debug)]
enum Step {
    Add(Application),
    Delete(Application),
    /// The command for a deleted user, as if it had waited in a stalled server.
    AddLate(Application),
}

impl Step {
    fn operation(&self) -> Operation {
        Operation::Write(match self {
            Self::Add(it) | Self::AddLate(it) => LoggedWrite::AddApplication(Box::new(it.clone())),
            Self::Delete(it) => LoggedWrite::ChangeUsers(UserChange::Delete(vec![it.name.clone()])),
        })
    }
}

impl Administrators {
    pub fn new(client: ClientIndex, prng: Prng) -> Self {
        Self { client, prng, both: Default::default(), count: 0, deleted: Vec::new() }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        if world.phase == Phase::Draining {
            return;
        }
        let at = self.prng.index(self.both.len());
        let is_overdue =
            self.both[at].asked.as_ref().is_some_and(|(_, sent, _)| world.now() > sent + PATIENCE);
        if let Some(connection) = self.both[at].connection.filter(|_| is_overdue) {
            world.hang_up(connection);
            self.lost(connection);
        }
        if self.both[at].asked.is_some() {
            return;
        }
        let step = match self.deleted.last().filter(|_| self.prng.chance(0.2)) {
            Some(application) => Step::AddLate(application.clone()),
            None => self.both[at].next.clone().unwrap_or_else(|| Step::Add(self.new_application())),
        };
        let administrator = &mut self.both[at];
        if !matches!(step, Step::AddLate(_)) {
            administrator.next = Some(step.clone());
        }
        let connection = world.connect(&mut administrator.connection, self.client, &mut self.prng);
        let now = world.now();
        administrator.asked = world.ask(connection, step.operation()).map(|tag| (tag, now, step));
    }

    fn new_application(&mut self) -> Application {
        self.count += 1;
        Application {
            name: format!("application.{}", self.count).into(),
            rules: vec!["on".into(), format!("db={DATABASE}").into()],
            database: DATABASE,
            limits: LIMITS,
            users_version: 0,
        }
    }

    pub(crate) fn answered(
        &mut self,
        world: &World,
        connection: u64,
        tag: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let Some(administrator) = self.both.iter_mut().find(|it| it.connection == Some(connection)) else {
            return Ok(());
        };
        match (administrator.asked.take_if(|(asked, ..)| *asked == tag), reply) {
            (Some((.., Step::Add(it))), Reply::Data(Data::Ok)) => administrator.next = Some(Step::Delete(it)),
            (Some((.., Step::Add(it))), Reply::Data(Data::Integer(version))) => {
                let users_version = version.cast_unsigned();
                administrator.next = Some(Step::Add(Application { users_version, ..it }));
            }
            (Some((.., Step::Delete(it))), Reply::Data(_)) => {
                administrator.next = None;
                self.deleted.push(it);
            }
            _ => {}
        }
        self.check(world)
    }

    fn check(&self, world: &World) -> Result<(), Violation> {
        let Some(machine) = world.effects().map(Effects::machine) else { return Ok(()) };
        let users = machine.users();
        let owners = users.iter().filter(|(_, user)| user.named_databases().contains(DATABASE)).count();
        if owners > 1 {
            return violation("databases", format!("{owners} applications have the same database"));
        }
        if owners == 1 && machine.keyspace().limit_table().of(DATABASE) != LIMITS {
            return violation("databases", "the database of an application lacks its settings".to_owned());
        }
        match self.deleted.iter().find(|it| users.get(&it.name).is_some()) {
            Some(it) => violation("databases", format!("the deleted user {:?} is back", it.name)),
            None => Ok(()),
        }
    }

    pub(crate) fn lost(&mut self, connection: u64) {
        for administrator in self.both.iter_mut().filter(|it| it.connection == Some(connection)) {
            (administrator.connection, administrator.asked) = (None, None);
        }
    }
}
