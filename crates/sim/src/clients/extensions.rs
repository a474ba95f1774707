//! The commands of Redis 8 in the session of a [`Regular`](super::regulars::Regular): a JSON document, a
//! Bloom filter, two counters, and a queue whose entries consumers claim from each other.
//! [`crate::checks::extensions`] checks the replies of all clients together.

use quorate_resp::Frame;

use super::regulars::words;
use super::visitors::number;
use crate::checks::extensions::{CLAIM_MS_MAX, DOCUMENT, Delivery, FILTER, GROUP, QUEUE, SUM};
use crate::invariants::{Violation, violation};
use crate::world::prng::Prng;
use crate::world::schedule::Micros;
use crate::world::{ClientIndex, World};

/// A counter that only `SET … IFDEQ` changes.
const SWAPPED: &str = "swapped";
/// A counter that only `INCREX` changes.
const TICKETS: &str = "tickets";
/// The filter has a capacity of 10, so this many items need several layers.
const ITEMS: u64 = 100;
/// The longest timeout of a blocking read, in milliseconds.
const WAIT_MS_MAX: u64 = 1_500;

/// What one client remembers between its commands.
#[derive(Debug, Default)]
pub(super) struct Extensions {
    /// The client has created all keys, or found that they exist.
    is_ready: bool,
    /// The client's own counter in the document, if the client knows it.
    counted: Option<i64>,
    /// The value of `SWAPPED` that the client has read, and its digest.
    seen: Option<(i64, String)>,
    /// The id of the entry that the client has received last.
    held: Option<String>,
    jobs: u64,
    asked_at: Micros,
}

/// The purpose of the commands in flight.
#[derive(Debug)]
pub(super) enum Step {
    Prepare,
    Increment,
    ReadDocument,
    AddItem(u64),
    FindItem(u64),
    TakeTicket,
    ReadDigest,
    /// Sets `SWAPPED` to this value.
    Swap(i64),
    Enqueue,
    /// Waits for a new entry, or for one that has been idle for this many milliseconds.
    Claim(u64),
    Release,
    Acknowledge(String),
}

fn text(frame: &Frame) -> String {
    String::from_utf8_lossy(frame.as_text().map_or(&[][..], |text| text)).into_owned()
}

fn parts(frame: &Frame) -> &[Frame] {
    if let Frame::Array(parts) = frame { parts } else { &[] }
}

/// The only entry in the reply to `XREADGROUP … CLAIM`.
fn delivery(streams: &Frame) -> Option<Delivery> {
    let entry = parts(parts(parts(streams).first()?).get(1)?).first()?;
    let [id, _fields, Frame::Integer(idle_ms), Frame::Integer(earlier)] = parts(entry) else { return None };
    Some(Delivery { id: text(id), idle_ms: *idle_ms, earlier: *earlier })
}

impl Extensions {
    pub(super) fn choose(
        &mut self,
        client: ClientIndex,
        prng: &mut Prng,
        world: &mut World,
    ) -> (Step, Vec<Vec<String>>) {
        self.asked_at = world.now();
        let own = format!("c{client}");
        let one = |step: Step, command: &[&str]| (step, vec![words(command)]);
        let all = |step: Step, commands: &[&[&str]]| {
            let commands = commands.iter().map(|command| words(command));
            (step, [words(&["multi"])].into_iter().chain(commands).chain([words(&["exec"])]).collect())
        };
        if !self.is_ready {
            return all(
                Step::Prepare,
                &[
                    &["json.set", DOCUMENT, "$", &format!(r#"{{"{SUM}":0}}"#), "nx"],
                    &["json.set", DOCUMENT, &format!("$.{own}"), "0", "nx"],
                    &["bf.reserve", FILTER, "0.01", "10"],
                    &["set", SWAPPED, "0", "nx"],
                    &["xgroup", "create", QUEUE, GROUP, "0", "mkstream"],
                ],
            );
        }
        if let Some((value, digest)) = self.seen.take() {
            return one(Step::Swap(value + 1), &["set", SWAPPED, &(value + 1).to_string(), "ifdeq", &digest]);
        }
        // In half of the cases, the client forgets its entry, so that others must wait until it is idle.
        if let Some(id) = self.held.take().filter(|_| prng.chance(0.5)) {
            if prng.chance(0.3) {
                return one(Step::Release, &["xnack", QUEUE, GROUP, "fail", "ids", "1", &id]);
            }
            world.extensions.acknowledging(&id);
            let command: &[&str] = match prng.chance(0.5) {
                true => &["xackdel", QUEUE, GROUP, "acked", "ids", "1", &id],
                false => &["xack", QUEUE, GROUP, &id],
            };
            return one(Step::Acknowledge(id.clone()), command);
        }
        let item = prng.below(ITEMS);
        match prng.below(12) {
            0 | 1 => {
                let both = format!(r#"$["{SUM}","{own}"]"#);
                one(Step::Increment, &["json.numincrby", DOCUMENT, &both, "1"])
            }
            2 => one(Step::ReadDocument, &["json.get", DOCUMENT]),
            3 => one(Step::AddItem(item), &["bf.add", FILTER, &item.to_string()]),
            4 => one(Step::FindItem(item), &["bf.exists", FILTER, &item.to_string()]),
            5 => one(Step::TakeTicket, &["increx", TICKETS]),
            6 => all(Step::ReadDigest, &[&["get", SWAPPED], &["digest", SWAPPED]]),
            7 => {
                self.jobs += 1;
                let job = format!("{client}.{}", self.jobs);
                one(Step::Enqueue, &["xadd", QUEUE, "maxlen", "0", "acked", "*", "job", &job])
            }
            _ => {
                let idle_ms = prng.between(1, CLAIM_MS_MAX);
                let (wait, idle) = (prng.between(1, WAIT_MS_MAX).to_string(), idle_ms.to_string());
                let options = ["count", "1", "block", &wait, "claim", &idle, "streams", QUEUE, ">"];
                one(Step::Claim(idle_ms), &[&["xreadgroup", "group", GROUP, &own], &options[..]].concat())
            }
        }
    }

    /// Checks the last reply of a step.
    pub(super) fn answered(&mut self, world: &mut World, step: Step, reply: &Frame) -> Result<(), Violation> {
        let (times, all) = ((self.asked_at, world.now()), &mut world.extensions);
        let unexpected = || violation("replies of Redis 8", format!("the reply is {reply:?}"));
        match (step, reply, parts(reply)) {
            (Step::Prepare, _, [_, ..]) => self.is_ready = true,
            (Step::Increment, ..) => {
                let Ok([sum, own]) = serde_json::from_str::<[i64; 2]>(&text(reply)) else {
                    return unexpected();
                };
                if let Some(before) = self.counted.replace(own).filter(|before| before + 1 != own) {
                    let details = format!("a member was {before}, and is {own} after one JSON.NUMINCRBY");
                    return violation("exactly once", details);
                }
                all.counted(DOCUMENT, sum, times)?;
            }
            (Step::ReadDocument, ..) => all.document_read(text(reply).as_bytes(), times)?,
            (Step::AddItem(item), Frame::Integer(is_new), _) => all.item_added(item, *is_new == 1, times)?,
            (Step::FindItem(item), Frame::Integer(0), _) => all.item_missing(item, times)?,
            (Step::TakeTicket, _, [Frame::Integer(ticket), _]) => all.counted(TICKETS, *ticket, times)?,
            (Step::ReadDigest, _, [value, digest]) => {
                self.seen = Some((number(text(value).as_bytes()), text(digest)));
            }
            (Step::Swap(value), Frame::Simple(_), _) => all.counted(SWAPPED, value, times)?,
            (Step::Enqueue, Frame::Bulk(_), _) => all.enqueued(text(reply)),
            (Step::Claim(idle_ms), Frame::Array(_), _) => {
                let Some(delivery) = delivery(reply) else { return unexpected() };
                self.held = Some(delivery.id.clone());
                all.delivered(&delivery, idle_ms, times)?;
            }
            (Step::Acknowledge(id), Frame::Integer(1), _)
            | (Step::Acknowledge(id), _, [Frame::Integer(1)]) => {
                all.acknowledged(&id, times)?;
            }
            // The item is in the filter, another client was faster, or the entry is given back.
            (Step::FindItem(_) | Step::Acknowledge(_) | Step::Release, Frame::Integer(_), _)
            | (Step::Acknowledge(_), _, [Frame::Integer(-1)])
            | (Step::Swap(_) | Step::Claim(_), Frame::Null, _) => {}
            _ => return unexpected(),
        }
        Ok(())
    }

    /// Call this if the client cannot know whether its last command has run.
    pub(super) fn forget_count(&mut self) {
        self.counted = None;
    }
}
