//! There is no debugger for scripts, so a server refuses `SCRIPT DEBUG YES` and the next script of that
//! connection. In a sharded cluster, that script may go to another server, so the router applies the rule
//! itself.

use bytes::Bytes;
use quorate_keyspace::Spec;
use quorate_keyspace::commands::{self, is_word};
use quorate_keyspace::scripts::{DEBUGGER_REFUSED, SCRIPT_FOR_DEBUGGER};

/// Whether a client has asked for the debugger, and has not sent a script since.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Debugger {
    is_expected: bool,
}

impl Debugger {
    /// The error that the next command of the client gets instead of being sent.
    pub(crate) fn refusal(&mut self, words: &[Bytes]) -> Option<&'static str> {
        match words {
            [script, debug, mode] if is_word(script, "script") && is_word(debug, "debug") => {
                self.is_expected = is_word(mode, "yes") || is_word(mode, "sync");
                self.is_expected.then_some(DEBUGGER_REFUSED)
            }
            _ if !self.is_expected => None,
            _ => {
                let is_script = commands::find(words).is_some_and(Spec::runs_script);
                self.is_expected = !is_script && !matches!(words, [name] if is_word(name, "reset"));
                is_script.then_some(SCRIPT_FOR_DEBUGGER)
            }
        }
    }
}
