//! Checks blocking reads of *jobs*, which are list elements or stream entries. Each job is either delivered
//! to exactly one client or still stored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_keyspace::{Command, Context, Keyspace, Limits, Reply};

use crate::invariants::{Violation, violation};
use crate::world::ClientIndex;

/// The keys of the lists. A waiting client always waits for all of these keys.
pub const LISTS: [&str; 2] = ["jobs.0", "jobs.1"];

/// The key of the stream. Its consumers form one consumer group.
pub const STREAM: &str = "jobs.s";
pub const GROUP: &str = "workers";

/// Runs a command that only reads.
pub(crate) fn read(keyspace: &Keyspace, words: &[&str]) -> Reply {
    let limits =
        Limits { key_bytes_max: u64::MAX, value_bytes_max: u64::MAX, memory_bytes_max: 0, other_bytes: 0 };
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    let command = Command::of(&words).expect("a valid command");
    keyspace.read(&command, &Context::new(limits, keyspace.now_ms(), 0)).expanded()
}

fn text_of(reply: &Reply) -> Bytes {
    if let Reply::Value(value) = reply { Bytes::copy_from_slice(&value.to_bytes()) } else { Bytes::new() }
}

/// The jobs that were not delivered to the consumer group.
fn undelivered(read: &dyn Fn(&[&str]) -> Reply) -> Vec<Bytes> {
    // There is no stream if no client has used it.
    let Reply::Array(groups) = read(&["xinfo", "groups", STREAM]) else { return Vec::new() };
    let Some(Reply::Pairs(facts)) = groups.first() else { return Vec::new() };
    let last = facts.iter().position(|fact| text_of(fact) == "last-delivered-id").expect("the last id");
    let last = String::from_utf8(text_of(&facts[last + 1]).to_vec()).expect("an id");
    let entries = read(&["xrange", STREAM, &format!("({last}"), "+"]);
    let Reply::Array(entries) = entries else { panic!("the entries of a stream: {entries:?}") };
    let jobs = entries.iter().map(|entry| {
        let Reply::Array(parts) = entry else { panic!("an entry: {entry:?}") };
        let Reply::Array(fields) = &parts[1] else { panic!("fields: {parts:?}") };
        text_of(&fields[1])
    });
    jobs.collect()
}

/// The lists and the stream have separate accounts, so that a doubt about one excuses no loss in the other.
#[derive(Debug, Default)]
pub struct Jobs {
    pub in_lists: Account,
    pub in_stream: Account,
}

impl Jobs {
    /// Checks at the end of a run that the jobs are accounted for.
    pub fn check(&self, keyspace: &Keyspace) -> Result<(), Violation> {
        let mut left = BTreeSet::new();
        let read = |words: &[&str]| read(keyspace, words);
        for list in LISTS {
            let reply = read(&["lrange", list, "0", "-1"]);
            let Reply::Array(jobs) = reply else { return violation("lists", format!("{list}: {reply:?}")) };
            left.extend(jobs.iter().map(text_of));
        }
        self.in_lists.check(&left)?;
        self.in_stream.check(&undelivered(&read).into_iter().collect())
    }
}

/// The jobs that clients have added and received.
#[derive(Debug, Default)]
pub struct Account {
    /// The jobs whose addition was acknowledged.
    pushed: BTreeSet<Bytes>,
    taken: BTreeMap<Bytes, ClientIndex>,
    /// The number of blocking reads without a known outcome. Each may have taken a job that no client has
    /// seen.
    open: u64,
}

impl Account {
    pub fn pushed(&mut self, job: Bytes) {
        self.pushed.insert(job);
    }

    /// Records that a client begins a blocking read.
    pub fn asked(&mut self) {
        self.open += 1;
    }

    /// Records that a blocking read has ended without a job.
    pub fn has_nothing(&mut self) {
        self.open -= 1;
    }

    /// Records that a client has received a job. Fails if the job was delivered before.
    pub fn took(&mut self, client: ClientIndex, job: &Bytes) -> Result<(), Violation> {
        self.open -= 1;
        match self.taken.insert(job.clone(), client) {
            None => Ok(()),
            Some(other) => {
                let job = job.escape_ascii();
                violation(
                    "one client for each element",
                    format!("c{other} and c{client} have both got {job}"),
                )
            }
        }
    }

    /// `left` are the jobs that are still stored.
    fn check(&self, left: &BTreeSet<Bytes>) -> Result<(), Violation> {
        if let Some(job) = self.taken.keys().find(|job| left.contains(*job)) {
            let details = format!("a client has received {}, but it is still there", job.escape_ascii());
            return violation("one client for each element", details);
        }
        let lost = self.pushed.iter().filter(|job| !left.contains(*job) && !self.taken.contains_key(*job));
        let lost: Vec<&Bytes> = lost.collect();
        if lost.len() as u64 > self.open {
            let details = format!(
                "{} elements are gone, such as {}, but only {} clients cannot know whether they got one",
                lost.len(),
                lost[0].escape_ascii(),
                self.open
            );
            return violation("one client for each element", details);
        }
        Ok(())
    }
}
