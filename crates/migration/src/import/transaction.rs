//! Applies changes of the source to the cluster. The same transaction updates the *record*: the key that
//! holds the import's position in the replication stream.

use std::time::Instant;

use anyhow::bail;
use bytes::Bytes;
use quorate_resp::Frame;

use super::follow::Follower;
use super::record::{RECORD, Record};
use super::route::Route;

/// A script that runs a command in another database.
const IN_DATABASE: &str = "redis.call('select', ARGV[1]) return redis.pcall(unpack(ARGV, 2))";

/// The error when another import has superseded this import, or has ended it.
pub(super) const OVERTAKEN: &str = "another import has taken over";

/// A database number and a command.
type Step = (u8, Vec<Bytes>);

/// What a transaction has done.
pub(super) enum Done {
    Ran(Vec<Frame>),
    /// The transaction was refused as a whole.
    Refused(String),
}

/// The record that one group has stored.
#[derive(Clone)]
pub(super) struct Stored {
    text: String,
    /// The record is under `WATCH`, so the next transaction fails if the record changes.
    is_watched: bool,
}

impl Stored {
    pub(super) fn new(record: &Record) -> Self {
        Self { text: record.to_text(), is_watched: false }
    }

    fn check(&self, found: Option<&Frame>) -> anyhow::Result<()> {
        let is_ours = found.and_then(Frame::as_text).is_some_and(|text| **text == *self.text.as_bytes());
        if is_ours { Ok(()) } else { bail!("{OVERTAKEN}") }
    }
}

impl Follower<'_> {
    /// Runs commands and stores the next record, unless another import has changed the record. Returns a
    /// reply for each command.
    ///
    /// In a sharded cluster, the groups run their parts one after another. The result is then never
    /// `Refused`: a command that cannot run gets an error reply.
    pub(super) fn transaction(&mut self, commands: &[Step], next: Record) -> anyhow::Result<Done> {
        let groups = self.writer.count();
        self.written = Instant::now();
        let done = match groups {
            1 => self.in_group(0, &Vec::from_iter(commands), &next)?,
            _ => {
                let routes: Vec<Route> =
                    commands.iter().map(|(database, words)| Route::of(*database, words, groups)).collect();
                let mut all = vec![None; commands.len()];
                for group in 0..groups {
                    let (places, own): (Vec<usize>, Vec<&Step>) = commands
                        .iter()
                        .enumerate()
                        .filter(|(place, _)| routes[*place].includes(group))
                        .unzip();
                    for (place, answer) in places.into_iter().zip(self.in_parts(group, &own, &next)?) {
                        all[place] = all[place]
                            .take()
                            .filter(|first| matches!(first, Frame::Error(_)))
                            .or(Some(answer));
                    }
                }
                let spread = || Frame::Error("ERR its keys are in several groups".into());
                Done::Ran(all.into_iter().map(|answer| answer.unwrap_or_else(spread)).collect())
            }
        };
        if let Done::Ran(_) = done {
            self.record = next;
        }
        Ok(done)
    }

    /// Runs these commands in one group, and splits them if they exceed the budget of one transaction.
    fn in_parts(&mut self, group: usize, commands: &[&Step], next: &Record) -> anyhow::Result<Vec<Frame>> {
        let why = match self.in_group(group, commands, next)? {
            Done::Ran(answers) => return Ok(answers),
            Done::Refused(why) => why,
        };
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
        let word = |text: &'static str| Bytes::from_static(text.as_bytes());
        let watch = || [vec![word("WATCH"), word(RECORD)], vec![word("GET"), word(RECORD)]];
        loop {
            if !self.stored[group].is_watched {
                let answers = self.writer.send_to(group, &watch())?;
                self.stored[group].check(answers.last())?;
            }
            let mut batch = vec![vec![word("MULTI")]];
            batch.extend(commands.iter().map(|(database, command)| {
                if *database == self.writer.home() {
                    return command.clone();
                }
                // The transaction cannot change its database, but a script inside it can select another
                // database.
                [&[word("EVAL"), word(IN_DATABASE), word("0"), database.to_string().into()], &command[..]]
                    .concat()
            }));
            batch.push(vec![word("SET"), word(RECORD), Bytes::from(next.to_text())]);
            batch.push(vec![word("EXEC")]);
            let end = batch.len() - 1;
            batch.extend(watch());
            let answers = self.writer.send_to(group, &batch)?;
            self.stored[group].is_watched = false;
            if let Frame::Array(done) = &answers[end] {
                let is_refused =
                    |answer: &Frame| matches!(answer, Frame::Error(text) if text.starts_with(b"READONLY"));
                if done.iter().any(is_refused) {
                    bail!("{OVERTAKEN}");
                }
                self.stored[group] = Stored::new(next);
                self.stored[group].check(answers.last())?;
                self.stored[group].is_watched = true;
                return Ok(Done::Ran(done[..commands.len()].to_vec()));
            }
            if let Frame::Error(text) = &answers[end] {
                let refused = answers[..end].iter().find(|answer| matches!(answer, Frame::Error(_)));
                let text = if let Some(Frame::Error(text)) = refused { text } else { text };
                let text = String::from_utf8_lossy(text).into_owned();
                if text.starts_with("OOM") || text.starts_with("NOPERM") {
                    bail!("{text}");
                }
                return Ok(Done::Refused(text));
            }
            // `EXEC` was aborted, because the connection has moved to another server or the record has
            // changed.
            self.stored[group].check(answers.last())?;
        }
    }
}
