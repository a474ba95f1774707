//! Runs scripts as `EVAL` does, with a few commands.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_lua::{Budget, Edition, Host, Left, Machine, Outcome, Reply, Stopped, compile};
use sha1::{Digest, Sha1};

/// Commands on strings.
#[derive(Default)]
pub(crate) struct Commands(BTreeMap<Vec<u8>, Vec<u8>>);

impl Host for Commands {
    fn call(&mut self, words: &[&[u8]], _: u8, _: &mut Left) -> Result<Reply, Stopped> {
        let wrong_type = b"WRONGTYPE Operation against a key holding the wrong kind of value";
        Ok(match *words {
            [b"ping"] => Reply::Status(b"PONG".to_vec()),
            [b"set", key, value] => {
                self.0.insert(key.to_vec(), value.to_vec());
                Reply::Status(b"OK".to_vec())
            }
            [b"get", key] => self.0.get(key).map_or(Reply::Nil, |value| Reply::Text(value.clone())),
            [b"incr", b"list"] => Reply::Error(wrong_type.to_vec()),
            _ => Reply::Error(b"ERR Unknown Redis command called from script".to_vec()),
        })
    }

    fn is_allowed(&mut self, _: &[&[u8]]) -> Option<bool> {
        Some(true)
    }
}

/// The reply of `EVAL`; `None` if the script has exceeded its budget.
pub(crate) fn evaluate(
    edition: Edition,
    machine: &mut Machine,
    script: &str,
    seed: u64,
    budget: Budget,
) -> Option<Reply> {
    let program = match compile(script.as_bytes(), "user_script", edition) {
        Ok(program) => Arc::new(program),
        Err(text) => {
            let text = format!("ERR Error compiling script (new function): {text}");
            return Some(Reply::Error(text.into_bytes()));
        }
    };
    match machine.run(&program, &mut Commands::default(), (&[], &[]), seed, budget) {
        Outcome::Reply(reply) => Some(reply),
        Outcome::Error { text, line } => {
            let hash: String = Sha1::digest(script).iter().map(|byte| format!("{byte:02x}")).collect();
            let place = format!(" script: {hash}, on @user_script:{line}.");
            Some(Reply::Error([&*text, place.as_bytes()].concat()))
        }
        Outcome::Stopped(_) => None,
    }
}
