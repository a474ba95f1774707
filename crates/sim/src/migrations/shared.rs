//! Simulates two sources that migrate into one cluster and back, and compete for three databases.
//! Applications fill and empty lists, so a database is often free for the other migration. Administrators
//! change and delete users on the side that is in use. The *commands*, `quorate import` and `quorate export`,
//! crash, sleep and are started again, and their steps reach the cluster late.
//!
//! After each event, the side that is in use must have exactly the numbers and the users that were confirmed:
//! none is lost, and none comes back.

mod actor;

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_cutover::{Command, Migration, Phase, UserVersions};
use quorate_keyspace::{Command as DataCommand, Reply as Data};
use quorate_replica::command::Reply;
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::migrations::MigrationStep;
use quorate_replica::machine::users::UserChange;

use super::cluster::{BEGIN_MS, Cluster, call_in};
use super::{Summary, Violation};
use crate::world::prng::Prng;
use actor::Actor;

const EVENTS: u64 = 2_500;
const EVENT_MS: u64 = 100;
const DATABASES: u8 = 3;
/// The addresses of the sources. Each address is also the key of that source's list in every database.
const SOURCES: [&str; 2] = ["first", "second"];
const USERS_EACH: u64 = 3;
/// The most commands that are awake at the same time.
const AWAKE_MAX: usize = 4;
/// The most events for which a command sleeps or a step is delayed.
const DELAY_MAX: u64 = 900;
/// The most events that the report of a violation shows.
const TRACED: usize = 150;

/// One list for each database.
type Lists = [Vec<u64>; DATABASES as usize];

#[derive(Default)]
struct Source {
    lists: Lists,
    users: UserVersions,
    is_closed: bool,
    is_replica: bool,
    /// Connections with a lower number have ended.
    first_connection: u64,
}

/// What the applications and administrators of one source were told.
#[derive(Default)]
struct Confirmed {
    lists: Lists,
    users: UserVersions,
    /// The cutover has happened, and the data has not migrated back since.
    is_in_cluster: bool,
}

/// Everything that a command can change.
struct Sides {
    now_ms: u64,
    cluster: Cluster,
    old: [Source; 2],
}

impl Sides {
    fn move_of(&self, source: usize) -> Option<Migration> {
        self.cluster.machine().moves().filter(|it| it.is_from(SOURCES[source])).last().cloned()
    }

    fn lists_of(&self, source: usize) -> Lists {
        std::array::from_fn(|database| self.cluster.list(database as u8, SOURCES[source]))
    }

    /// The users of this source that the cluster has, with the versions that their rules show.
    fn users_of(&self, source: usize) -> UserVersions {
        let users = self.cluster.machine().users().iter();
        let own = users.filter(|(name, _)| name.starts_with(SOURCES[source].as_bytes()));
        own.map(|(name, user)| {
            let version = |rule: &Vec<u8>| std::str::from_utf8(rule.strip_prefix(b"~")?).ok()?.parse().ok();
            (String::from_utf8_lossy(name).into_owned(), user.rules().iter().find_map(version).unwrap_or(0))
        })
        .collect()
    }
}

/// ACL rules that encode `version`, so that `users_of` can read the version back.
fn rules_of(version: u32) -> Vec<Bytes> {
    vec!["reset".into(), format!("~{version}").into()]
}

pub(super) struct Scenario {
    prng: Prng,
    event: u64,
    sides: Sides,
    confirmed: [Confirmed; 2],
    /// The databases that the applications of each source use, one bit for each.
    wanted: [u64; 2],
    /// Each command, with the event at which it wakes up.
    actors: Vec<(Actor, u64)>,
    /// Steps for which no command waits any more, with the event at which they arrive.
    late: Vec<(MigrationStep, u64)>,
    /// The source whose migration had each database last, if the migration still exists.
    owners: [Option<usize>; DATABASES as usize],
    trace: VecDeque<String>,
    summary: Summary,
}

impl Scenario {
    pub(super) fn new(seed: u64) -> Self {
        let mut prng = Prng::new(seed);
        let wanted = [(); 2].map(|()| 1 + prng.below((1 << DATABASES) - 1));
        Self {
            prng,
            event: 0,
            sides: Sides { now_ms: BEGIN_MS, cluster: Cluster::new(BEGIN_MS), old: Default::default() },
            confirmed: Default::default(),
            wanted,
            actors: Vec::new(),
            late: Vec::new(),
            owners: Default::default(),
            trace: VecDeque::new(),
            summary: Summary::default(),
        }
    }

    pub(super) fn run(mut self) -> Result<Summary, Violation> {
        while self.event < EVENTS {
            self.event += 1;
            self.sides.now_ms += EVENT_MS;
            let source = self.prng.below(2) as usize;
            let due = self.late.iter().position(|(_, event)| *event <= self.event);
            match (due, self.prng.below(100)) {
                (Some(place), _) => self.arrive(place),
                (None, 0..12) => self.write(source),
                (None, 12..16) => self.change_user(source),
                (None, 16..22) => self.start(source),
                (None, _) => self.step(),
            }
            if let Err(what) = self.check(0).and_then(|()| self.check(1)) {
                return Err(Violation { what, trace: self.trace.into() });
            }
        }
        Ok(self.summary)
    }

    fn note(&mut self, text: &str) {
        if self.trace.len() == TRACED {
            self.trace.pop_front();
        }
        self.trace.push_back(format!("{:>5} {text}", self.event));
    }

    fn arrive(&mut self, place: usize) {
        let (step, _) = self.late.remove(place);
        self.note(&format!("a late step arrives: {step:?}"));
        self.sides.cluster.step(self.sides.now_ms, step);
    }

    /// An application adds a number to a list, or takes all numbers out of it.
    fn write(&mut self, source: usize) {
        let (database, empties) = (self.prng.below(DATABASES.into()) as u8, self.prng.chance(0.55));
        if self.wanted[source] >> database & 1 == 0 {
            return;
        }
        let (key, number) = (SOURCES[source], self.event);
        let change = |list: &mut Vec<u64>| if empties { list.clear() } else { list.push(number) };
        let is_owned = |it: Migration| it.phase == Phase::TakenOver && it.databases >> database & 1 == 1;
        let old = &mut self.sides.old[source];
        if !old.is_closed && !old.is_replica {
            change(&mut old.lists[usize::from(database)]);
        } else if self.sides.move_of(source).is_some_and(is_owned) {
            let text = number.to_string();
            let words: &[&str] = if empties { &["del", key] } else { &["rpush", key, &text] };
            let write = LoggedWrite::Plain(DataCommand::Single(call_in(database, words)));
            if !matches!(self.sides.cluster.write(self.sides.now_ms, &write), Reply::Data(Data::Integer(_))) {
                return;
            }
        } else {
            return;
        }
        change(&mut self.confirmed[source].lists[usize::from(database)]);
        self.summary.confirmed += usize::from(!empties);
    }

    /// An administrator gives a user new rules, or deletes the user.
    fn change_user(&mut self, source: usize) {
        let name = format!("{}{}", SOURCES[source], self.prng.below(USERS_EACH));
        let version = self.prng.chance(0.6).then_some(self.event as u32);
        let change = |users: &mut UserVersions| match version {
            Some(version) => users.insert(name.clone(), version),
            None => users.remove(&name),
        };
        if !self.confirmed[source].is_in_cluster {
            if !self.sides.old[source].is_closed {
                change(&mut self.sides.old[source].users);
            }
        } else if self.confirmed[source].users.contains_key(&name) {
            change(&mut self.confirmed[source].users);
            self.change_in_cluster(name, version);
        }
    }

    fn change_in_cluster(&mut self, name: String, version: Option<u32>) {
        let change = match version {
            Some(version) => UserChange::Set { name: name.into(), rules: rules_of(version), is_first: false },
            None => UserChange::Delete(vec![name.into()]),
        };
        self.sides.cluster.write(self.sides.now_ms, &LoggedWrite::ChangeUsers(change));
    }

    fn start(&mut self, source: usize) {
        if self.actors.iter().filter(|(_, wakes)| *wakes <= self.event).count() >= AWAKE_MAX {
            return;
        }
        let command = match self.prng.below(20) {
            0..5 => Command::Import,
            5..15 => Command::Switch { source_is_lost: false },
            15..19 => Command::Abort { source_is_lost: false, discards_writes: false },
            _ => Command::GiveBack,
        };
        let actor = Actor::new((command, source), (self.event, self.prng.chance(0.5)), &mut self.sides);
        self.actors.push((actor, 0));
    }

    /// One of the commands that are awake sends its next request, falls asleep or dies.
    fn step(&mut self) {
        let awake: Vec<usize> =
            (0..self.actors.len()).filter(|at| self.actors[*at].1 <= self.event).collect();
        let Some(&at) = self.prng.pick(&awake) else { return };
        let (choice, delay) = (self.prng.below(100), self.prng.below(DELAY_MAX));
        let (actor, wakes) = &mut self.actors[at];
        match choice {
            0..2 => drop(self.actors.remove(at)),
            2..5 => *wakes = self.event + delay,
            _ => {
                let mut late = Vec::new();
                let done = actor.step(&mut self.sides, (choice < 8).then_some(&mut late));
                self.late.extend(late.into_iter().map(|step| (step, self.event + delay)));
                let (Ok(text) | Err(text)) = &done;
                self.note(text);
                if done.is_err() {
                    self.actors.remove(at);
                }
            }
        }
    }

    fn check(&mut self, source: usize) -> Result<(), String> {
        let (now, name) = (self.sides.move_of(source), SOURCES[source]);
        self.follow(source, now.as_ref());
        let (old, confirmed) = (&self.sides.old[source], &self.confirmed[source]);
        if confirmed.is_in_cluster && !old.is_closed {
            return Err(format!("both {name} and the cluster accept writes"));
        }
        let lists = if confirmed.is_in_cluster { self.sides.lists_of(source) } else { old.lists.clone() };
        if lists != confirmed.lists {
            return Err(format!(
                "the lists of {name} are {lists:?}, and {:?} were confirmed",
                confirmed.lists
            ));
        }
        if confirmed.is_in_cluster && self.sides.users_of(source) != confirmed.users {
            let users = self.sides.users_of(source);
            return Err(format!(
                "the users of {name} are {users:?}, and {:?} were confirmed",
                confirmed.users
            ));
        }
        Ok(())
    }

    /// Notes which side is in use, and which databases have passed to the other migration.
    fn follow(&mut self, source: usize, now: Option<&Migration>) {
        let (old, confirmed) = (&self.sides.old[source], &mut self.confirmed[source]);
        match now.map(|now| now.phase) {
            Some(Phase::TakenOver) if !confirmed.is_in_cluster => {
                (confirmed.is_in_cluster, confirmed.users) = (true, old.users.clone());
                self.summary.taken_over += 1;
            }
            Some(Phase::GivenBack) if confirmed.is_in_cluster => {
                confirmed.is_in_cluster = false;
                self.summary.given_back += 1;
            }
            // An abort leaves the users in the cluster. The next import reports them, and an administrator
            // deletes them.
            None if !confirmed.is_in_cluster => {
                for name in self.sides.users_of(source).into_keys() {
                    self.change_in_cluster(name, None);
                }
            }
            Some(_) | None => {}
        }
        for (database, owner) in self.owners.iter_mut().enumerate() {
            if now.is_some_and(|now| now.databases >> database & 1 == 1) {
                self.summary.handed_over += usize::from(owner.replace(source) == Some(1 - source));
            } else if now.is_none() && *owner == Some(source) {
                *owner = None;
            }
        }
    }
}
