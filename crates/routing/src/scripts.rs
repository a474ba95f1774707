//! Records which groups have which scripts. A script that a client has sent with `EVAL` must work in every
//! group, because the client then sends only the script's SHA-1. Inside a transaction, `NOSCRIPT` would come
//! too late: the other commands run anyway.
//!
//! So the router sends the text to the other groups with `SCRIPT REMEMBER`. Two lists avoid doing that for
//! each `EVAL`:
//!
//! - [`SharedScripts`] records which groups have received a script from this proxy. The list can be outdated,
//!   because a group forgets scripts.
//! - [`SentScripts`] records which groups have received a script on this client connection. Any other group
//!   gets the script before the connection may need it there.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_keyspace::commands::is_word;
use quorate_keyspace::scripts::{REMEMBERED_MAX, SCRIPT_BYTES_MAX, SCRIPTS_BYTES_MAX};

use crate::GroupSet;
use crate::target::WRAPPED_AT;

/// The most bytes of scripts that are kept for one connection. Beyond that, the oldest scripts are forgotten.
const SENT_BYTES_MAX: usize = 2 * SCRIPT_BYTES_MAX as usize;
/// The most bytes of scripts that the whole proxy remembers.
const SHARED_BYTES_MAX: usize = SCRIPTS_BYTES_MAX as usize;

/// What a command has to do with scripts.
pub(crate) enum ScriptUse<'a> {
    /// `EVAL` with this text.
    Runs(&'a Bytes),
    /// `SCRIPT LOAD` with this text.
    Loads(&'a Bytes),
    /// `EVALSHA` or `EVALSHA_RO`.
    Names,
    /// `SCRIPT FLUSH`.
    Flushes,
}

impl<'a> ScriptUse<'a> {
    pub(crate) fn of(words: &'a [Bytes]) -> Option<Self> {
        let is_wrapped = is_word(words.first()?, "once");
        match words.get(if is_wrapped { WRAPPED_AT } else { 0 }..)? {
            [name, text, _, ..] if is_word(name, "eval") => Some(Self::Runs(text)),
            [name, ..] if is_word(name, "evalsha") || is_word(name, "evalsha_ro") => Some(Self::Names),
            [name, word, text] if is_word(name, "script") && is_word(word, "load") => Some(Self::Loads(text)),
            [name, word, ..] if is_word(name, "script") && is_word(word, "flush") => Some(Self::Flushes),
            _ => None,
        }
    }
}

/// Texts of scripts, the oldest first, each with the groups that have received it.
#[derive(Debug, Default)]
struct ScriptList {
    scripts: VecDeque<(Bytes, GroupSet)>,
    bytes: usize,
}

impl ScriptList {
    fn find(&self, text: &[u8]) -> Option<&(Bytes, GroupSet)> {
        self.scripts.iter().rfind(|(known, _)| known == text)
    }

    /// Notes whether a group has this script. The list keeps `text`, so it must not be part of a larger
    /// buffer.
    fn set(&mut self, text: &Bytes, (group, has_it): (u8, bool), bytes_max: usize) {
        if let Some((_, groups)) = self.scripts.iter_mut().rfind(|(known, _)| known == text) {
            groups.set(group, has_it);
        } else if has_it {
            self.bytes += text.len();
            self.scripts.push_back((text.clone(), [group].into_iter().collect()));
        }
        while (self.scripts.len() > REMEMBERED_MAX || self.bytes > bytes_max)
            && let Some((oldest, _)) = self.scripts.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }
}

/// The scripts that the routers of one proxy have given to the groups. All clones share one list.
#[derive(Clone, Debug, Default)]
pub struct SharedScripts(Arc<Mutex<ScriptList>>);

impl SharedScripts {
    fn list(&self) -> MutexGuard<'_, ScriptList> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The scripts that one client has sent.
#[derive(Debug, Default)]
pub(crate) struct SentScripts {
    own: ScriptList,
    pub(crate) shared: SharedScripts,
    /// The script of the next command was sent to the other groups. If that failed, the command does not wait
    /// for a second attempt.
    pub(crate) is_next_spread: bool,
}

impl SentScripts {
    pub(crate) fn bytes(&self) -> usize {
        self.own.bytes + self.own.scripts.len() * size_of::<(Bytes, GroupSet)>()
    }

    /// Returns a copy of this text that can be kept, and the groups that probably have the script. `None` if
    /// the script is too long for any group.
    pub(crate) fn look_up(&self, text: &[u8]) -> Option<(Bytes, GroupSet)> {
        if text.len() as u64 > SCRIPT_BYTES_MAX {
            return None;
        }
        let shared = self.shared.list();
        let found = || [shared.find(text), self.own.find(text)].into_iter().flatten();
        let kept = found().next().map_or_else(|| Bytes::copy_from_slice(text), |(kept, _)| kept.clone());
        Some((kept, found().flat_map(|(_, groups)| groups.iter()).collect()))
    }

    /// The scripts that this group has not received on this connection.
    pub(crate) fn missing_in(&self, group: u8) -> Vec<Bytes> {
        sabotage!(missing_scripts());
        let missing = self.own.scripts.iter().filter(|(_, groups)| !groups.contains(group));
        missing.map(|(text, _)| text.clone()).collect()
    }

    /// Records that a text from [`Self::look_up`] was sent to this group. If the group refuses the script,
    /// this connection does not send it again.
    pub(crate) fn sent(&mut self, text: &Bytes, group: u8) {
        self.own.set(text, (group, true), SENT_BYTES_MAX);
    }

    /// Records that this group has accepted the script.
    pub(crate) fn confirmed(&mut self, text: &Bytes, group: u8) {
        self.shared.list().set(text, (group, true), SHARED_BYTES_MAX);
    }

    /// Records that the script may not have reached this group.
    pub(crate) fn missed(&mut self, text: &Bytes, group: u8) {
        self.own.set(text, (group, false), SENT_BYTES_MAX);
    }

    /// Records that this group was split, so that a command with a script may have gone to its child instead.
    pub(crate) fn doubt(&mut self, parent: u8) {
        self.own.scripts.iter_mut().for_each(|(_, groups)| groups.set(parent, false));
        self.is_next_spread = false;
    }

    /// Clears both lists, because groups have forgotten scripts. Each script then goes to all groups when a
    /// client sends it again.
    pub(crate) fn forget(&mut self) {
        self.own = ScriptList::default();
        *self.shared.list() = ScriptList::default();
    }
}
