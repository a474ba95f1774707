//! The scenario that tests routing: applications use two proxies, while groups crash and return. Chooses the
//! next event, and checks what the groups do.

use bytes::Bytes;
use quorate_keyspace::{Call, DATABASES, Sharding};
use quorate_resp::{ReplyDecoder, ReplyLimits};
use quorate_routing::{GroupSet, ToGroups};

use super::application::{Application, OF_TRANSACTIONS};
use super::group::{Group, GroupConnection};
use super::{Setup, commands_in, text};
use crate::world::prng::Prng;

const APPLICATIONS: usize = 6;
const PROXIES: usize = 2;
/// The number of events during which groups crash. `LAST_EVENTS_MAX` limits the events of the whole run.
const FAULTY_EVENTS: u64 = 6_000;
const LAST_EVENTS_MAX: u64 = 100_000;

pub(super) struct Scenario {
    prng: Prng,
    sharding: Sharding,
    groups: Vec<Group>,
    /// The available groups, as far as each proxy knows.
    serving: [GroupSet; PROXIES],
    /// The applications alternate between the proxies.
    applications: Vec<Application>,
    is_parallel: bool,
    events: u64,
    writes: u64,
}

impl Scenario {
    pub(super) fn new(seed: u64, setup: Setup) -> Self {
        let mut prng = Prng::new(seed);
        let (is_parallel, is_whole) = setup.choose(&mut prng);
        let count = prng.between(2, 4) as u8;
        let sharding = Sharding::new(count, is_whole).expect("few groups");
        let groups = sharding.placements().map(Group::new).collect();
        let serving = (1..=count).collect();
        let applications = (0..APPLICATIONS)
            .map(|at| Application::new(sharding, serving, at < PROXIES, is_parallel))
            .collect();
        Self {
            prng,
            sharding,
            groups,
            serving: [serving; PROXIES],
            applications,
            is_parallel,
            events: 0,
            writes: 0,
        }
    }

    pub(super) fn run(mut self) -> Result<u64, String> {
        while self.events < FAULTY_EVENTS {
            self.step(true)?;
        }
        self.groups.iter_mut().for_each(|group| group.is_up = true);
        (0..PROXIES).try_for_each(|proxy| self.look(proxy))?;
        while !self.applications.iter().all(|it| it.is_idle() && it.owed.is_empty()) {
            if self.events > LAST_EVENTS_MAX {
                return Err("an answer or a message never comes".to_owned());
            }
            self.step(false)?;
        }
        for Group { keyspace, .. } in &self.groups {
            let placement = keyspace.placement();
            let mut keys = (0..DATABASES as u8).flat_map(|database| {
                keyspace.iter_with_foreign(database).map(move |(key, _)| (database, key))
            });
            if let Some((_, key)) = keys.find(|(database, key)| !placement.has_key(*database, key)) {
                return Err(format!("{placement} has the key {} of another group", text(key)));
            }
        }
        Ok(self.writes)
    }

    fn step(&mut self, is_faulty: bool) -> Result<(), String> {
        self.events += 1;
        let (at, group) = (self.prng.index(APPLICATIONS), self.prng.index(self.groups.len()));
        match self.prng.below(1_000) {
            0..2 if is_faulty => self.kill(group)?,
            2..12 => self.groups[group].is_up = true,
            12..30 => self.look(at % PROXIES)?,
            30..130 if is_faulty => self.applications[at].act(&mut self.prng, self.events),
            130..560 => self.deliver_command(at, group, is_faulty)?,
            _ => {
                let Application { router, out, connections, .. } = &mut self.applications[at];
                match connections[group].replies.pop_front() {
                    Some(Some(reply)) => router.received(group as u8 + 1, reply, out),
                    Some(None) => router.lost(group as u8 + 1),
                    None => {}
                }
            }
        }
        self.follow(at)
    }

    fn kill(&mut self, group: usize) -> Result<(), String> {
        // First let all proxies see the current state. A real group that has returned serves for longer than
        // the proxies need to notice its return.
        (0..PROXIES).try_for_each(|proxy| self.look(proxy))?;
        self.groups[group].is_up = false;
        for connection in self
            .applications
            .iter_mut()
            .map(|it| &mut it.connections[group])
            .filter(|connection| connection.listens)
        {
            connection.listens = false;
            connection.replies.push_back(None);
        }
        Ok(())
    }

    /// Lets a proxy find out which groups serve.
    fn look(&mut self, proxy: usize) -> Result<(), String> {
        self.serving[proxy] =
            (1..).zip(&self.groups).filter(|(_, group)| group.is_up).map(|(number, _)| number).collect();
        (proxy..APPLICATIONS).step_by(PROXIES).try_for_each(|at| {
            let Application { router, out, .. } = &mut self.applications[at];
            router.serving(self.serving[proxy], out);
            self.follow(at)
        })
    }

    fn deliver_command(&mut self, at: usize, group: usize, is_faulty: bool) -> Result<(), String> {
        let (connection, is_up) = (&mut self.applications[at].connections[group], self.groups[group].is_up);
        if !is_up && self.prng.chance(0.9) {
            return Ok(());
        }
        let Some(words) = connection.commands.pop_front() else { return Ok(()) };
        let (reply, calls) = match connection.own_answer(&words[0]) {
            Some(answer) => (answer, Vec::new()),
            None if !is_up => (connection.give_up(&words[0]), Vec::new()),
            None => self.groups[group].run(connection, &words, is_faulty && self.prng.chance(0.05)),
        };
        // The relay gives up a command that has run, because the reply does not arrive.
        let is_in_doubt = words[0] == "mset" && is_faulty && self.prng.chance(0.05);
        connection.replies.push_back(Some(if is_in_doubt { "-INDOUBT no answer\r\n".into() } else { reply }));
        if ["set", "mset"].contains(&&*words[0]) && !calls.is_empty() && self.prng.chance(0.2) {
            let number = number_in(words[2].as_bytes());
            connection.replies.push_back(Some(format!(">2\r\n$10\r\ninvalidate\r\n:{number}\r\n").into()));
        }
        calls.iter().try_for_each(|call| self.has_run(at, group, call, words[0] == "exec"))
    }

    fn has_run(
        &mut self,
        at: usize,
        group: usize,
        call: &Call,
        is_in_transaction: bool,
    ) -> Result<(), String> {
        let (application, arguments) = (&mut self.applications[at], call.arguments());
        let connection = &application.connections[group];
        if (connection.database, &connection.user) != (application.database, &application.user) {
            return Err(format!(
                "{call:?} runs in database {} for user '{}'",
                connection.database, connection.user
            ));
        }
        if call.spec.name == "publish" {
            if !is_in_transaction {
                application.has_written((number_in(arguments[1]), 0), group, true)?;
            }
            self.publish(group, &Bytes::copy_from_slice(arguments[1]));
        } else if ["set", "mset"].contains(&call.spec.name) {
            let number = number_in(arguments[1]);
            application.has_written((number, arguments.len() / 2), group, is_in_transaction)?;
            if arguments[0].starts_with(OF_TRANSACTIONS.as_bytes()) != is_in_transaction {
                return Err(format!("write {number} runs outside of its transaction, or inside another one"));
            }
            self.writes += 1;
        }
        Ok(())
    }

    fn publish(&mut self, group: usize, message: &Bytes) {
        let encoded =
            format!("*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n${}\r\n{}\r\n", message.len(), text(message));
        for application in &mut self.applications {
            application.published(message);
            if application.connections[group].listens {
                application.connections[group].replies.push_back(Some(encoded.clone().into()));
            }
        }
    }

    /// Performs the output of an application's router. If the application is disconnected, it reconnects.
    fn follow(&mut self, at: usize) -> Result<(), String> {
        let application = &mut self.applications[at];
        for order in std::mem::take(&mut application.out.to_groups) {
            match order {
                ToGroups::Send(group, command) => application.connections[usize::from(group - 1)]
                    .commands
                    .extend(commands_in(&mut command.into())),
                ToGroups::Close(group) => {
                    application.connections[usize::from(group - 1)] = GroupConnection::default();
                }
            }
        }
        let (mut bytes, mut decoder) =
            (std::mem::take(&mut application.out.client), ReplyDecoder::new(ReplyLimits::default()));
        while let Some(frame) = decoder.decode(&mut bytes).map_err(|error| error.to_string())? {
            application.reads(&frame, &self.groups)?;
        }
        if application.router.is_over() {
            let is_subscriber = application.is_subscriber();
            if !is_subscriber && !application.has_lost_setting {
                return Err("a client without subscriptions is disconnected".to_owned());
            }
            *application =
                Application::new(self.sharding, self.serving[at % PROXIES], is_subscriber, self.is_parallel);
        } else if application.has_lost_setting {
            return Err("a client stays connected although its setting was given up".to_owned());
        }
        Ok(())
    }
}

/// The number of the write that has this value.
fn number_in(value: &[u8]) -> u64 {
    text(value).split('.').next().and_then(|number| number.parse().ok()).expect("a number")
}
