//! Applies changes of the source to the cluster. The same transaction updates the *record*: the key that
//! holds the import's position in the replication stream.

use std::time::Instant;

use anyhow::bail;
use bytes::Bytes;
use quorate_resp::Frame;

use super::follower::{Follower, Stored};
use crate::cluster::record::{RECORD, Record};
use crate::cluster::route::Route;
use crate::error_reply::Overtaken;
use crate::keys::{Words, encoded};

/// A script that runs a command in another database.
const IN_DATABASE: &str = "redis.call('select', ARGV[1]) return redis.pcall(unpack(ARGV, 2))";

/// A database number and a command.
type Step = (u8, Vec<Bytes>);

/// What a transaction has done.
pub(super) enum Done {
    Ran(Vec<Frame>),
    /// The transaction was refused as a whole.
    Refused(String),
}

impl Follower<'_> {
    /// Runs commands and stores the next record, unless another import has changed the record. Returns a
    /// reply for each command.
    ///
    /// In a sharded cluster, each group runs its part by itself. The result is then never
    /// `Refused`: a command that cannot run gets an error reply.
    pub(super) fn transaction(&mut self, commands: &[Step], next: Record) -> anyhow::Result<Done> {
        self.written = Instant::now();
        let done = match self.writer.count() {
            1 => self.in_group(0, &Vec::from_iter(commands), &next)?,
            groups => Done::Ran(self.in_groups(groups, commands, &next)?),
        };
        if let Done::Ran(_) = done {
            self.record = next;
        }
        Ok(done)
    }

    /// Like [`Self::transaction`], for a record that differs only in its positions. The next import cannot
    /// continue at a position of a stream of notifications, so such a position alone is not worth a
    /// transaction in every group.
    pub(super) fn advance(&mut self, commands: &[Step], next: Record) -> anyhow::Result<Done> {
        if self.events.is_none() || !commands.is_empty() {
            return self.transaction(commands, next);
        }
        self.record = next;
        Ok(Done::Ran(Vec::new()))
    }

    /// Sends all groups their parts at the same time.
    fn in_groups(&mut self, groups: usize, commands: &[Step], next: &Record) -> anyhow::Result<Vec<Frame>> {
        let sharding = self.writer.sharding()?;
        let routes: Vec<Route> =
            commands.iter().map(|(database, words)| Route::of(*database, words, sharding)).collect();
        let (mut parts, mut requests) = (Vec::new(), Vec::new());
        for group in 0..groups {
            let own = commands.iter().enumerate().filter(|(place, _)| routes[*place].includes(group));
            let (places, own): (Vec<usize>, Vec<&Step>) = own.unzip();
            self.watch(group)?;
            requests.push((group, encoded(&self.batch(&own, next))));
            parts.push((places, own));
        }
        let mut all = vec![None; commands.len()];
        for (group, ((places, own), answers)) in
            parts.into_iter().zip(self.writer.send_each(requests)).enumerate()
        {
            let answers = match self.outcome(group, &answers?, next)? {
                Some(Done::Ran(answers)) => answers,
                Some(Done::Refused(why)) => self.in_halves(group, &own, next, &why)?,
                None => self.in_parts(group, &own, next)?,
            };
            for (place, answer) in places.into_iter().zip(answers) {
                all[place] =
                    all[place].take().filter(|first| matches!(first, Frame::Error(_))).or(Some(answer));
            }
        }
        let spread = || Frame::Error("ERR its keys are in several groups".into());
        Ok(all.into_iter().map(|answer| answer.unwrap_or_else(spread)).collect())
    }

    /// Runs these commands in one group, and splits them if they exceed the budget of one transaction.
    fn in_parts(&mut self, group: usize, commands: &[&Step], next: &Record) -> anyhow::Result<Vec<Frame>> {
        match self.in_group(group, commands, next)? {
            Done::Ran(answers) => Ok(answers),
            Done::Refused(why) => self.in_halves(group, commands, next, &why),
        }
    }

    /// Runs commands that a group has refused as one transaction, for the reason `why`.
    fn in_halves(
        &mut self,
        group: usize,
        commands: &[&Step],
        next: &Record,
        why: &str,
    ) -> anyhow::Result<Vec<Frame>> {
        match commands {
            [] => bail!("{why}"),
            [_] => self
                .in_parts(group, &[], next)
                .map(|_| vec![Frame::Error(format!("ERR {}", why.trim_start_matches("ERR ")).into())]),
            _ => {
                // If this process ends between the halves, the next import copies the keys of both halves
                // again.
                let between = Record { ahead: next.ahead.max(next.to), ..self.record.clone() };
                let (first, second) = commands.split_at(commands.len() / 2);
                Ok([self.in_parts(group, first, &between)?, self.in_parts(group, second, next)?].concat())
            }
        }
    }

    /// Runs `commands` and stores the record `next`, as one transaction in one group.
    fn in_group(&mut self, group: usize, commands: &[&Step], next: &Record) -> anyhow::Result<Done> {
        loop {
            self.watch(group)?;
            let answers = self.writer.send_to(group, &self.batch(commands, next))?;
            if let Some(done) = self.outcome(group, &answers, next)? {
                return Ok(done);
            }
        }
    }

    /// The commands that put the record under `WATCH`, and read it.
    fn watching(&self) -> [Words; 2] {
        [vec![word("WATCH"), word(RECORD)], self.place.get()]
    }

    fn watch(&self, group: usize) -> anyhow::Result<()> {
        if self.stored[group].is_watched {
            return Ok(());
        }
        self.stored[group].check(self.writer.send_to(group, &self.watching())?.last())
    }

    /// A transaction that runs `commands` and stores the record `next`, followed by [`Self::watching`].
    fn batch(&self, commands: &[&Step], next: &Record) -> Vec<Words> {
        let mut batch = vec![vec![word("MULTI")]];
        batch.extend(commands.iter().map(|(database, command)| {
            if *database == self.writer.home() {
                return command.clone();
            }
            // The transaction cannot change its database, but a script inside it can select another database.
            [&[word("EVAL"), word(IN_DATABASE), word("0"), database.to_string().into()], &command[..]]
                .concat()
        }));
        batch.extend([self.place.set(next), vec![word("EXEC")]]);
        batch.extend(self.watching());
        batch
    }

    /// Reads the replies to [`Self::batch`]. `None` if the transaction must be sent again.
    fn outcome(&mut self, group: usize, answers: &[Frame], next: &Record) -> anyhow::Result<Option<Done>> {
        let [queued @ .., executed, _, record] = answers else { bail!("the cluster has not answered EXEC") };
        self.stored[group].is_watched = false;
        if let Frame::Array(done) = executed {
            let is_refused =
                |answer: &Frame| matches!(answer, Frame::Error(text) if text.starts_with(b"READONLY"));
            if done.iter().any(is_refused) {
                bail!(Overtaken);
            }
            self.stored[group] = Stored::new(next);
            self.stored[group].check(Some(record))?;
            self.stored[group].is_watched = true;
            // The last reply belongs to the record.
            return Ok(Some(Done::Ran(done[..done.len().saturating_sub(1)].to_vec())));
        }
        if let Frame::Error(text) = executed {
            let refused = queued.iter().find(|answer| matches!(answer, Frame::Error(_)));
            let text = if let Some(Frame::Error(text)) = refused { text } else { text };
            let text = String::from_utf8_lossy(text).into_owned();
            if text.starts_with("OOM") || text.starts_with("NOPERM") {
                bail!("{text}");
            }
            return Ok(Some(Done::Refused(text)));
        }
        // `EXEC` was aborted, because the connection has moved to another server or the record has changed.
        self.stored[group].check(Some(record)).map(|()| None)
    }
}

fn word(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}
