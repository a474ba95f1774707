//! The connection of an import to the cluster.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use bytes::{Bytes, BytesMut};
use quorate_keyspace::Home;
use quorate_moving::Move;
use quorate_resp::{Frame, encode_command};
use tokio::runtime::{Builder, Runtime};

use super::record::{RECORD, Record};
use super::route::{Route, group_of};
use crate::Target;
use crate::cluster::Cluster;
use crate::keys::{Name, Pieces, Scan, Words, select};

/// For how long no server of the cluster may answer while an import loads a file, or only follows.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// A connection to each group of the cluster, whose session belongs to the import. Groups are counted from 0 here.
pub(super) struct Writer {
    runtime: Runtime,
    groups: Vec<Cluster>,
    /// See [`Self::settle`].
    home: Cell<u8>,
    /// All connections have this database.
    selected: Cell<u8>,
    /// The move as the cluster had it last, and the run that writes here.
    now: RefCell<Option<(Move, u64)>>,
}

/// A search for all keys that the cluster has in a database.
pub(super) struct ClusterScan {
    /// The groups that are left. The search is in the last one.
    groups: Vec<usize>,
    scan: Scan,
}

impl Writer {
    /// `patience`: how long to try if no server answers.
    pub(super) fn open(groups: &[Target], patience: Duration) -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build().context("the runtime")?;
        let guard = runtime.enter();
        let groups =
            groups.iter().map(|group| Cluster::open(group, patience)).collect::<anyhow::Result<_>>()?;
        drop(guard);
        Ok(Self { runtime, groups, home: Cell::new(0), selected: Cell::new(0), now: RefCell::new(None) })
    }

    /// The number of groups.
    pub(super) fn count(&self) -> usize {
        self.groups.len()
    }

    pub(super) fn position(&self) -> Option<(Move, u64)> {
        self.now.borrow().clone()
    }

    pub(super) fn note(&self, now: Option<Move>, run: u64) {
        self.now.replace(now.map(|now| (now, run)));
    }

    /// The database that has the record of the import. It is selected between two requests.
    pub(super) fn home(&self) -> u8 {
        self.home.get()
    }

    /// From now on, this database has the record.
    pub(super) fn settle(&self, home: u8) -> anyhow::Result<()> {
        self.home.set(home);
        self.select(home)
    }

    pub(super) fn select(&self, database: u8) -> anyhow::Result<()> {
        self.ask(&["SELECT", &database.to_string()]).map(drop)
    }

    pub(super) fn is_record(&self, (database, name): &Name) -> bool {
        *database == self.home() && name == RECORD.as_bytes()
    }

    /// The record of all groups together. `None` if one has no record.
    pub(super) fn record(&self) -> anyhow::Result<Option<Record>> {
        let read = |group: &Cluster| {
            let text = self.runtime.block_on(group.ask(&["GET", RECORD]))?;
            Ok(text.as_text().and_then(|text| serde_json::from_slice(text).ok()))
        };
        let records = self.groups.iter().map(read).collect::<anyhow::Result<Vec<Option<Record>>>>()?;
        Ok(records.into_iter().reduce(|all, next| all?.and(&next?)).flatten())
    }

    /// Sends commands together to one group. They must leave the database as it is. Returns their answers, also errors.
    pub(super) fn send_to<A: AsRef<[u8]>>(
        &self,
        group: usize,
        commands: &[Vec<A>],
    ) -> anyhow::Result<Vec<Frame>> {
        let answers = self.runtime.block_on(self.groups[group].send(commands));
        if self.count() == 1 { answers } else { answers.with_context(|| format!("group {}", group + 1)) }
    }

    /// The same, each to the groups that it concerns. Of several answers, an error counts, or else the first.
    pub(super) fn send<A: AsRef<[u8]>>(&self, commands: &[Vec<A>]) -> anyhow::Result<Vec<Frame>> {
        if self.count() == 1 {
            return self.send_to(0, commands);
        }
        let mut parts = vec![(BytesMut::new(), Vec::new()); self.count()];
        for (place, command) in commands.iter().enumerate() {
            let words: Words = command.iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
            if words[0].eq_ignore_ascii_case(b"select") {
                self.selected.set(std::str::from_utf8(&words[1])?.parse()?);
            }
            let route = Route::of(self.selected.get(), &words, self.count());
            for (_, (request, places)) in
                parts.iter_mut().enumerate().filter(|(group, _)| route.includes(*group))
            {
                encode_command(request, &words);
                places.push(place);
            }
        }
        let send = |(group, (request, places)): (&Cluster, (BytesMut, Vec<usize>))| {
            let group = group.clone();
            (places, self.runtime.spawn(async move { group.send_encoded(request).await }))
        };
        let sent: Vec<_> = self.groups.iter().zip(parts).map(send).collect();
        let mut all: Vec<Option<Frame>> = vec![None; commands.len()];
        for (group, (places, answers)) in (1..).zip(sent) {
            let answers = self.runtime.block_on(answers)?.with_context(|| format!("group {group}"))?;
            for (place, answer) in places.into_iter().zip(answers) {
                if all[place].is_none() || matches!(answer, Frame::Error(_)) {
                    all[place] = Some(answer);
                }
            }
        }
        all.into_iter().collect::<Option<_>>().context("a command has keys of several groups")
    }

    /// The same for commands that select another database.
    pub(super) fn send_elsewhere(&self, commands: &[Words]) -> anyhow::Result<Vec<Frame>> {
        let mut answers = self.send(&[commands, &[select(self.home())]].concat())?;
        answers.truncate(commands.len());
        Ok(answers)
    }

    pub(super) fn scan(&self, database: u8) -> ClusterScan {
        let whole = usize::from(Home::Database(database).group(self.count() as u8) - 1);
        ClusterScan {
            groups: (0..self.count()).filter(|group| database == 0 || *group == whole).collect(),
            scan: Scan::new(database),
        }
    }

    /// The next names of a search. `None` at the end.
    pub(super) fn names(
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
    pub(super) fn build(&self, (database, key): &Name, pieces: Pieces) -> anyhow::Result<Result<(), String>> {
        self.select(*database)?;
        let built =
            self.runtime.block_on(self.groups[group_of(*database, key, self.count())].build(pieces))?;
        self.select(self.home())?;
        Ok(built)
    }

    /// An error of the cluster is an error here.
    pub(super) fn ask(&self, command: &[&str]) -> anyhow::Result<Frame> {
        match self.send(&[command.to_vec()])?.pop() {
            Some(Frame::Error(text)) => {
                Err(anyhow!("the cluster refuses {}: {}", command[0], String::from_utf8_lossy(&text)))
            }
            answer => answer.with_context(|| format!("the cluster has not answered {}", command[0])),
        }
    }
}
