//! The connection of an import to the cluster.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::{Bytes, BytesMut};
use quorate_cutover::{Migration, outdated_positions};
use quorate_keyspace::{Home, Sharding};
use quorate_resp::{Frame, encode_command};
use tokio::runtime::{Builder, Runtime};

use super::connection::Cluster;
use super::migrations::{Membership, join_run};
use super::record::{RECORD, Record, RecordPlace};
use super::route::{Route, group_of};
use crate::Target;
use crate::error_reply::{ErrorClass, ErrorReply, Overtaken, followed_by};
use crate::keys::{Name, Pieces, Scan, Words, encoded, error_in, select};
use crate::source::server::text;
use crate::source::share::Share;

/// The connections to each group of the cluster. Groups are counted from 0 here.
pub(crate) struct Writer {
    runtime: Runtime,
    targets: Vec<Target>,
    patience: Duration,
    /// The connections for the steps of a migration. They may open a new session when theirs has ended,
    /// because each step names its run.
    groups: Vec<Cluster>,
    /// `None` until [`Self::sharding`] has asked the cluster.
    sharding: Cell<Option<Sharding>>,
    /// The connections for data, after [`Self::enrol`]. They never open a second session.
    enrolled: RefCell<Vec<Cluster>>,
    /// The home database. It holds the *record*: the key with the import's position in the replication
    /// stream.
    home: Cell<u8>,
    /// The database that is selected on all connections.
    selected: Cell<u8>,
    /// The migration as the cluster last reported it, and the number of this run.
    now: RefCell<Option<(Migration, u64)>>,
}

/// A scan of one database across all groups.
pub(crate) struct ClusterScan {
    /// The groups that are left. The last of them is being scanned.
    groups: Vec<usize>,
    scan: Scan,
}

impl Writer {
    /// Connects to all groups. `patience` is how long a command is retried if no server answers.
    pub(crate) fn open(groups: &[Target], patience: Duration) -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build().context("the runtime")?;
        let (guard, targets) = (runtime.enter(), groups.to_vec());
        let groups =
            groups.iter().map(|group| Cluster::open(group, patience)).collect::<anyhow::Result<_>>()?;
        drop(guard);
        let (sharding, enrolled, home, selected, now) = Default::default();
        Ok(Self { runtime, targets, patience, groups, sharding, enrolled, home, selected, now })
    }

    /// Opens a session for this run in each group. All later data is sent in these sessions. The cutover, an
    /// abort and the next run close the sessions. After that, this run is fenced: it cannot change keys,
    /// functions or scripts, not even in a database that accepts writes again.
    pub(crate) fn enrol(&self, membership: &Membership) -> anyhow::Result<()> {
        let join = |target| join_run(target, self.patience, Some(membership), self.home().into());
        let groups = self.targets.iter().map(|target| self.runtime.block_on(join(target)));
        self.enrolled.replace(groups.collect::<anyhow::Result<_>>()?);
        self.selected.set(self.home());
        Ok(())
    }

    /// Closes the sessions, which would otherwise stay until their TTL ends.
    pub(crate) fn close(&mut self) {
        self.groups.drain(..).for_each(|group| self.runtime.block_on(group.close()));
    }

    pub(crate) fn is_enrolled(&self) -> bool {
        !self.enrolled.borrow().is_empty()
    }

    /// The connection for the data of this group.
    fn data(&self, group: usize) -> Cluster {
        self.enrolled.borrow().get(group).unwrap_or(&self.groups[group]).clone()
    }

    /// Sends a step of a migration to one group. Returns the reply, even an error reply.
    pub(crate) fn send_step(&self, group: usize, words: &[&str]) -> anyhow::Result<Frame> {
        let command = [[&["IMPORT", "MOVE"], words].concat()];
        let mut answers = self.in_group(group, self.runtime.block_on(self.groups[group].send(&command)))?;
        answers.pop().context("the cluster has not answered IMPORT")
    }

    /// Like [`Self::send_step`], for several groups at the same time.
    pub(super) fn send_steps(&self, steps: &[(usize, Vec<String>)]) -> Vec<anyhow::Result<Frame>> {
        let request = |(group, words): &(usize, Vec<String>)| {
            (*group, encoded(&[[&["IMPORT", "MOVE"].map(str::to_owned), &words[..]].concat()]))
        };
        let answers = self.at_once(steps.iter().map(request).collect(), |group| self.groups[group].clone());
        answers
            .into_iter()
            .map(|answers| answers?.pop().context("the cluster has not answered IMPORT"))
            .collect()
    }

    /// Adds the number of the group to an error. If the session for this run's data has ended, the error
    /// explains the possible causes.
    fn in_group<T>(&self, group: usize, result: anyhow::Result<T>) -> anyhow::Result<T> {
        let result = result.map_err(|error| {
            let has_ended = self.is_enrolled() && ErrorClass::of(&error) == Some(ErrorClass::SessionExpired);
            if has_ended {
                followed_by(
                    &Overtaken.into(),
                    ", or this import was idle for longer than the TTL of its session",
                )
            } else {
                error
            }
        });
        if self.count() == 1 { result } else { result.with_context(|| format!("group {}", group + 1)) }
    }

    /// The number of groups.
    pub(crate) fn count(&self) -> usize {
        self.groups.len()
    }

    pub(crate) fn sharding(&self) -> anyhow::Result<Sharding> {
        let ask = || self.in_group(0, self.runtime.block_on(self.groups[0].sharding(self.count())));
        let sharding = self.sharding.get().map_or_else(ask, Ok)?;
        self.sharding.set(Some(sharding));
        Ok(sharding)
    }

    pub(crate) fn position(&self) -> Option<(Migration, u64)> {
        self.now.borrow().clone()
    }

    pub(crate) fn note(&self, now: Option<Migration>, run: u64) {
        self.now.replace(now.map(|now| (now, run)));
    }

    /// The database that has the record of the import. It is selected again after each use of another
    /// database.
    pub(crate) fn home(&self) -> u8 {
        self.home.get()
    }

    /// Sets the database that holds the record, and selects it.
    pub(crate) fn settle(&self, home: u8) -> anyhow::Result<()> {
        if self.home.replace(home) == home { Ok(()) } else { self.select(home) }
    }

    pub(crate) fn select(&self, database: u8) -> anyhow::Result<()> {
        self.ask(&["SELECT", &database.to_string()]).map(drop)
    }

    pub(crate) fn is_record(&self, (database, name): &Name) -> bool {
        *database == self.home() && name == RECORD.as_bytes()
    }

    /// The combined record of all groups for this shard. `None` if a group has no such record.
    pub(crate) fn record(&self, share: &Share) -> anyhow::Result<Option<Record>> {
        let read = |group| match self.send_to(group, &[RecordPlace::of(share).get()])?.pop() {
            // The number of shards has changed.
            Some(Frame::Error(why)) if why.starts_with(b"WRONGTYPE") => Ok(None),
            Some(Frame::Error(why)) => {
                Err(anyhow!("the cluster refuses GET: {}", String::from_utf8_lossy(&why)))
            }
            answer => Ok(answer.and_then(|text| serde_json::from_slice(text.as_text()?).ok())),
        };
        let records = (0..self.count()).map(read).collect::<anyhow::Result<Vec<Option<Record>>>>()?;
        Ok(records.into_iter().reduce(|all, next| all?.and(&next?)).flatten())
    }

    /// Stores the first record of this run for a shard. Each later write checks that the record is still
    /// there.
    pub(crate) fn begin_record(&self, share: &Share, record: &Record) -> anyhow::Result<()> {
        self.ask(&RecordPlace::of(share).set(record)).map(drop)
    }

    /// Deletes the records that belong to none of these shares.
    pub(crate) fn delete_outdated_records(&self, shares: &[Share]) -> anyhow::Result<()> {
        let current: Vec<String> = shares.iter().filter_map(Share::position_name).collect();
        for group in 0..self.count() {
            let (is_hash, stored) = match self.send_to(group, &[vec!["HKEYS", RECORD]])?.pop() {
                Some(Frame::Array(fields)) => (!fields.is_empty(), fields.iter().map(text).collect()),
                _ => (false, Vec::new()),
            };
            let outdated = outdated_positions(stored, &current);
            let command: Vec<&str> = match () {
                () if !outdated.is_empty() => {
                    ["HDEL", RECORD].into_iter().chain(outdated.iter().map(String::as_str)).collect()
                }
                () if !is_hash && !current.is_empty() => vec!["DEL", RECORD],
                () => continue,
            };
            if let Some(why) = error_in(&self.send_to(group, &[command])?) {
                bail!("the cluster refuses to delete an outdated position: {why}");
            }
        }
        Ok(())
    }

    /// Sends each of these groups its commands, all at the same time. Returns the replies of each group.
    pub(crate) fn send_each(&self, parts: Vec<(usize, BytesMut)>) -> Vec<anyhow::Result<Vec<Frame>>> {
        self.at_once(parts, |group| self.data(group))
    }

    fn at_once(
        &self,
        parts: Vec<(usize, BytesMut)>,
        connection: impl Fn(usize) -> Cluster,
    ) -> Vec<anyhow::Result<Vec<Frame>>> {
        let send = |(group, request)| {
            let connection = connection(group);
            (group, self.runtime.spawn(async move { connection.send_encoded(request).await }))
        };
        let sent: Vec<_> = parts.into_iter().map(send).collect();
        sent.into_iter()
            .map(|(group, answers)| self.in_group(group, self.runtime.block_on(answers)?))
            .collect()
    }

    /// Sends commands in one pipeline to one group. The commands must leave the selected database as it was.
    /// Returns their replies, including error replies.
    pub(crate) fn send_to<A: AsRef<[u8]>>(
        &self,
        group: usize,
        commands: &[Vec<A>],
    ) -> anyhow::Result<Vec<Frame>> {
        self.in_group(group, self.runtime.block_on(self.data(group).send(commands)))
    }

    /// Sends each command to the groups that it concerns. If several groups reply to a command, returns an
    /// error reply if there is one, and otherwise the first reply.
    pub(crate) fn send<A: AsRef<[u8]>>(&self, commands: &[Vec<A>]) -> anyhow::Result<Vec<Frame>> {
        if self.count() == 1 {
            return self.send_to(0, commands);
        }
        let mut parts = vec![(BytesMut::new(), Vec::new()); self.count()];
        for (place, command) in commands.iter().enumerate() {
            let words: Words = command.iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
            if words[0].eq_ignore_ascii_case(b"select") {
                self.selected.set(std::str::from_utf8(&words[1])?.parse()?);
            }
            let route = Route::of(self.selected.get(), &words, self.sharding()?);
            for (_, (request, places)) in
                parts.iter_mut().enumerate().filter(|(group, _)| route.includes(*group))
            {
                encode_command(request, &words);
                places.push(place);
            }
        }
        let (requests, places): (Vec<BytesMut>, Vec<Vec<usize>>) = parts.into_iter().unzip();
        let mut all: Vec<Option<Frame>> = vec![None; commands.len()];
        for (places, answers) in
            places.into_iter().zip(self.send_each(requests.into_iter().enumerate().collect()))
        {
            for (place, answer) in places.into_iter().zip(answers?) {
                if all[place].is_none() || matches!(answer, Frame::Error(_)) {
                    all[place] = Some(answer);
                }
            }
        }
        all.into_iter().collect::<Option<_>>().context("a command has keys of several groups")
    }

    /// Sends commands that select another database, and then selects the home database again.
    pub(crate) fn send_elsewhere(&self, commands: &[Words]) -> anyhow::Result<Vec<Frame>> {
        let mut answers = self.send(&[commands, &[select(self.home())]].concat())?;
        answers.truncate(commands.len());
        Ok(answers)
    }

    pub(crate) fn scan(&self, database: u8) -> anyhow::Result<ClusterScan> {
        let whole = usize::from(Home::Database(database).group(self.sharding()?) - 1);
        Ok(ClusterScan {
            groups: (0..self.count()).filter(|group| database == 0 || *group == whole).collect(),
            scan: Scan::new(database),
        })
    }

    /// The next key names of a scan, or `None` at its end.
    pub(crate) fn names(
        &self,
        ClusterScan { groups, scan }: &mut ClusterScan,
    ) -> anyhow::Result<Option<Vec<Name>>> {
        while let Some(group) = groups.last() {
            if let Some(question) = scan.question() {
                return scan
                    .names(self.send_to(*group, &[&question[..], &[select(self.home())]].concat())?)
                    .map(Some);
            }
            groups.pop();
            *scan = Scan::new(scan.database());
        }
        Ok(None)
    }

    /// Builds a large value for this key, or says why that is not possible.
    pub(crate) fn build(&self, (database, key): &Name, pieces: Pieces) -> anyhow::Result<Result<(), String>> {
        self.select(*database)?;
        let group = group_of(*database, key, self.sharding()?);
        let built = self.in_group(group, self.runtime.block_on(self.data(group).build(pieces)))?;
        self.select(self.home())?;
        Ok(built)
    }

    /// Sends one command, and turns an error reply into an error.
    pub(crate) fn ask<A: AsRef<[u8]> + Clone>(&self, command: &[A]) -> anyhow::Result<Frame> {
        let name = String::from_utf8_lossy(command[0].as_ref());
        match self.send(&[command.to_vec()])?.pop() {
            Some(Frame::Error(text)) => Err(ErrorReply::new("the cluster", &name, &text).into()),
            answer => answer.with_context(|| format!("the cluster has not answered {name}")),
        }
    }
}
