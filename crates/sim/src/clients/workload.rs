//! Draws the operations of Clerks and pipelining clients, for the history checks. The operations use few
//! keys, and some keys are only for appends. Every write carries a unique token, so that a lost, duplicated
//! or misplaced effect is visible.

use crate::checks::history::Condition;
use bytes::Bytes;

use crate::checks::history::Action;
use crate::run::options::WorkloadOptions;
use crate::world::prng::Prng;

/// After this number of appends, a new key replaces the previous key, so that values stay short.
const APPENDS_A_KEY: u64 = 120;

const APPEND_PADDING_MAX: u64 = 24;

#[derive(Debug)]
pub struct Workload {
    options: WorkloadOptions,
    prng: Prng,
    appends: Vec<u64>,
    tokens: u64,
}

/// The operations that a client supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vocabulary {
    /// The operations of a Clerk.
    Clerk,
    /// The operations of the Redis protocol.
    Plain,
}

impl Workload {
    pub fn new(options: WorkloadOptions, prng: Prng) -> Self {
        let appends = vec![0; options.append_keys as usize];
        Self { options, prng, appends, tokens: 0 }
    }

    /// Raises the longest pause between operations to `think_max`, unless it is longer already.
    pub(crate) fn calm_down(&mut self, think_max: u64) {
        self.options.think_max = self.options.think_max.max(think_max);
    }

    /// How long a client waits before its next operation.
    pub fn think(&mut self) -> u64 {
        self.prng.between(0, self.options.think_max)
    }

    pub fn next(&mut self, client: u32, vocabulary: Vocabulary) -> (Bytes, Action) {
        let keys = u64::from(self.options.append_keys + self.options.mixed_keys);
        let key = self.prng.below(keys);
        let is_read = client < self.options.readers || self.prng.chance(self.options.reads);
        let read = if vocabulary == Vocabulary::Plain && self.prng.chance(0.2) {
            Action::Length
        } else {
            Action::Get
        };
        match self.appends.get_mut(key as usize) {
            Some(appends) => {
                let generation = *appends / APPENDS_A_KEY;
                let name = Bytes::from(format!("a{key}.{generation}"));
                if is_read {
                    return (name, read);
                }
                *appends += 1;
                (name, Action::Append { value: self.token(client, APPEND_PADDING_MAX) })
            }
            None => {
                let name = Bytes::from(format!("m{key}"));
                (name, if is_read { read } else { self.change(client, vocabulary) })
            }
        }
    }

    fn change(&mut self, client: u32, vocabulary: Vocabulary) -> Action {
        let token = self.token(client, u64::MAX);
        match self.prng.below(10) {
            0..=4 => Action::Append { value: token },
            5 | 6 => Action::Put { value: token, condition: Condition::Always, get: false },
            7 => match vocabulary {
                Vocabulary::Clerk => Action::Delete { token: None },
                Vocabulary::Plain => Action::Delete { token: Some(token) },
            },
            choice => {
                let condition = match vocabulary {
                    Vocabulary::Clerk => Condition::Always,
                    Vocabulary::Plain if choice == 8 => Condition::IfAbsent,
                    Vocabulary::Plain => Condition::IfPresent,
                };
                let get = vocabulary == Vocabulary::Plain && self.prng.chance(0.3);
                Action::Put { value: token, condition, get }
            }
        }
    }

    fn token(&mut self, client: u32, padding_max: u64) -> Bytes {
        self.tokens += 1;
        let padding = self.prng.between(0, self.options.padding_max.min(padding_max)) as usize;
        Bytes::from(format!("{client}.{}{};", self.tokens, "-".repeat(padding)))
    }
}
