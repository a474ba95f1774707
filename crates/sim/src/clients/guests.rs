//! Simulates an administrator who grants and revokes the permissions of a user (the *guest*), and checks that
//! a revocation holds on every server.
//!
//! After the revocation is acknowledged, the guest must not read anything, and the guest's key must never
//! change again, not even by a write that was sent earlier.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_keyspace::{Command, Reply as Data};
use quorate_replica::command::{Operation, Reply};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::{Caller, Login, UserChange};

use super::PATIENCE;
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::Micros;
use crate::world::{ClientIndex, Phase, World};

/// The most requests of the guest that may wait for a reply.
const IN_FLIGHT_MAX: usize = 8;
/// How often the guest's key is read after its permissions are gone.
const READS: u32 = 4;

#[derive(Debug)]
pub struct GuestClient {
    client: ClientIndex,
    prng: Prng,
    /// Each guest is a new user with a key of its own, because a request whose outcome is unknown may still
    /// run.
    guest: u64,
    stage: Stage,
    administrator: Option<u64>,
    /// The administrator's request without a reply.
    asked: Option<(u64, Micros)>,
    connection: Option<u64>,
    /// The guest's requests without a reply, and whether each was sent after its permissions were gone.
    waiting: VecDeque<(u64, bool)>,
}

#[derive(Clone, Debug, PartialEq)]
enum Stage {
    /// The permissions are not granted yet.
    New,
    Allowed,
    /// The permissions are revoked. Holds the value that the key had at the first read, and how many reads
    /// remain.
    Gone {
        value: Option<Data>,
        reads: u32,
    },
}

impl GuestClient {
    pub fn new(client: ClientIndex, prng: Prng) -> Self {
        Self {
            client,
            prng,
            guest: 0,
            stage: Stage::New,
            administrator: None,
            asked: None,
            connection: None,
            waiting: VecDeque::new(),
        }
    }

    /// The name of the guest, and of its key.
    fn name(&self) -> String {
        format!("guest.{}.{}", self.client, self.guest)
    }

    fn next_guest(&mut self, world: &mut World) {
        self.guest += 1;
        self.stage = Stage::New;
        self.waiting.clear();
        if let Some(connection) = self.connection.take() {
            world.hang_up(connection);
        }
    }

    pub(crate) fn wake(&mut self, world: &mut World) {
        world.think(self.client);
        if world.phase == Phase::Draining {
            return;
        }
        if self.stage != Stage::New {
            self.wake_guest(world);
        }
        if self.asked.is_some_and(|(_, at)| world.now() > at + PATIENCE)
            && let Some(connection) = self.administrator
        {
            world.hang_up(connection);
            self.lost(world, connection);
        }
        if self.asked.is_none() {
            self.wake_administrator(world);
        }
    }

    fn wake_administrator(&mut self, world: &mut World) {
        if let Some(connection) = self.administrator.take_if(|_| self.prng.chance(0.3)) {
            world.hang_up(connection);
        }
        let connection = world.connect(&mut self.administrator, self.client, &mut self.prng);
        let operation = match &self.stage {
            Stage::New => self.set_user(&["on", "nopass", "~*", "+@all"]),
            Stage::Allowed if self.prng.chance(0.8) => return,
            Stage::Allowed => self.set_user(&["-@all"]),
            Stage::Gone { .. } => Operation::Read(command(&["get", &self.name()])),
        };
        let now = world.now();
        self.asked = world.ask(connection, operation).map(|tag| (tag, now));
    }

    fn set_user(&self, rules: &[&'static str]) -> Operation {
        let rules = rules.iter().map(|rule| Bytes::from_static(rule.as_bytes())).collect();
        Operation::Write(LoggedWrite::ChangeUsers(UserChange::Set {
            name: self.name().into(),
            rules,
            is_first: false,
        }))
    }

    fn wake_guest(&mut self, world: &mut World) {
        if self.waiting.len() >= IN_FLIGHT_MAX {
            return;
        }
        let connection = world.connect(&mut self.connection, self.client, &mut self.prng);
        let name = self.name();
        let operation = match self.prng.chance(0.7) {
            true => Operation::Write(LoggedWrite::Plain(command(&["append", &name, "x"]))),
            false => Operation::Read(command(&["strlen", &name])),
        };
        let login = Login { user: name.as_bytes().into(), checked: 0, password: 0 };
        if let Some(tag) = world.ask_as(connection, Caller::new(login), operation) {
            self.waiting.push_back((tag, matches!(self.stage, Stage::Gone { .. })));
        }
    }

    pub(crate) fn answered(
        &mut self,
        world: &mut World,
        connection: u64,
        tag: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        if self.connection == Some(connection) {
            let asked = self.waiting.pop_front();
            let was_gone = asked.is_some_and(|(asked, was_gone)| asked == tag && was_gone);
            if let (Reply::Data(data), true) = (reply, was_gone) {
                return violation("permissions", format!("{} got {data:?} without permission", self.name()));
            }
            return Ok(());
        }
        if self.administrator != Some(connection) || self.asked.take().is_none_or(|(asked, _)| asked != tag) {
            return Ok(());
        }
        let name = self.name();
        match (&mut self.stage, reply) {
            (Stage::New, Reply::Data(Data::Ok)) => self.stage = Stage::Allowed,
            // The outcome is unknown, so this user may still get the permissions later. Continue with a new
            // user.
            (Stage::New, _) => self.next_guest(world),
            (Stage::Allowed, Reply::Data(Data::Ok)) => self.stage = Stage::Gone { value: None, reads: 0 },
            (Stage::Gone { value: Some(first), .. }, Reply::Data(found)) if first != found => {
                let text = format!("{name} changed from {first:?} to {found:?} without permission");
                return violation("permissions", text);
            }
            (Stage::Gone { value, reads }, Reply::Data(found)) => {
                *value = Some(found.clone());
                *reads += 1;
                if *reads == READS {
                    self.next_guest(world);
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn lost(&mut self, world: &mut World, connection: u64) {
        if self.connection == Some(connection) {
            self.connection = None;
            self.waiting.clear();
        }
        if self.administrator == Some(connection) {
            self.administrator = None;
            if self.asked.take().is_some() && self.stage == Stage::New {
                self.next_guest(world);
            }
        }
    }

    pub(crate) fn forget(&mut self, world: &mut World) {
        for connection in [self.administrator, self.connection].into_iter().flatten() {
            self.lost(world, connection);
        }
    }
}

fn command(words: &[&str]) -> Command {
    Command::Single(super::transactions::call(words))
}
