//! How the router gives the scripts of its client to all groups.

use bytes::Bytes;

use super::{Output, Router};
use crate::GroupSet;
use crate::replies::{command, is_error};
use crate::round::Round;
use crate::scripts::{ScriptUse, SharedScripts};
use crate::session::{is_sent_again, is_unsent};
use crate::target::Target;
use crate::transaction::Stage;

impl Router {
    /// Makes the router use `shared`, the list of scripts that all routers of a proxy share. Without that
    /// list, each client connection sends its scripts to all groups again.
    pub fn share_scripts(&mut self, shared: SharedScripts) {
        self.scripts.shared = shared;
    }

    /// Sends the scripts that groups need because of the next command. Returns false if that command must
    /// wait.
    pub(super) fn prepare_scripts(&mut self, target: &Target, out: &mut Output) -> bool {
        let Some(script_use) = ScriptUse::of(self.next_words()) else { return true };
        let stage = self.transaction.as_ref().map(|transaction| &transaction.stage);
        let (text, own) = match (stage, script_use) {
            // Outside of a transaction, all groups get `SCRIPT LOAD`.
            (Some(Stage::Failed(_)), _)
            | (Some(_), ScriptUse::Names | ScriptUse::Flushes)
            | (None, ScriptUse::Loads(_)) => return true,
            (None, ScriptUse::Flushes) => {
                self.scripts.forget();
                return true;
            }
            (None, ScriptUse::Names) => {
                return target.group().is_none_or(|group| self.send_missing_scripts(group, out));
            }
            (Some(Stage::Begun(group)), ScriptUse::Runs(text) | ScriptUse::Loads(text)) => {
                (text, Some(*group))
            }
            // The script has no key, so a later key of the transaction decides the group.
            (Some(Stage::Open), ScriptUse::Runs(text)) if matches!(target, Target::Script(_)) => (text, None),
            (Some(Stage::Open) | None, ScriptUse::Runs(text) | ScriptUse::Loads(text)) => {
                (text, target.group())
            }
        };
        self.scripts.look_up(text).is_none_or(|script| self.spread(script, own, out))
    }

    /// Sends a script to the available groups, except `own`, which gets the command itself. Returns whether
    /// these groups have replied. The command waits for that, so that the client can use `EVALSHA` on any
    /// connection as soon as it has its answer.
    fn spread(&mut self, (text, have_it): (Bytes, GroupSet), own: Option<u8>, out: &mut Output) -> bool {
        sabotage!(spread());
        if !self.scripts.is_next_spread {
            let mut others = self.serving.without(have_it);
            own.into_iter().for_each(|group| others.set(group, false));
            if others.iter().any(|group| self.is_busy(group)) {
                return false;
            }
            others.iter().for_each(|group| self.send_script(&text, group, out));
            own.into_iter().for_each(|group| self.scripts.sent(&text, group));
            self.scripts.is_next_spread = true;
        }
        !self
            .asides
            .iter()
            .any(|aside| aside.script.as_ref() == Some(&text) && self.serving.contains(aside.group))
    }

    /// Sends this group the scripts that it has not received on this connection. The group was down, or may
    /// have forgotten the scripts. Returns false if the scripts must wait for an answer.
    pub(super) fn send_missing_scripts(&mut self, group: u8, out: &mut Output) -> bool {
        let missing = self.scripts.missing_in(group);
        if !missing.is_empty() && !self.is_quiet() {
            return false;
        }
        missing.iter().for_each(|text| self.send_script(text, group, out));
        true
    }

    fn send_script(&mut self, text: &Bytes, group: u8, out: &mut Output) {
        self.scripts.sent(text, group);
        self.send_aside(group, command(&[&b"SCRIPT"[..], b"REMEMBER", text]), Some(text.clone()), out);
    }

    /// Handles this group's reply to `SCRIPT REMEMBER`. The client does not get a refusal, because it has
    /// not sent that command.
    pub(super) fn remembered(&mut self, text: &Bytes, group: u8, reply: &[u8]) {
        if !is_error(reply) {
            self.scripts.confirmed(text, group);
        } else if is_unsent(reply) || is_sent_again(reply) {
            self.scripts.missed(text, group);
        }
    }

    /// Called when the round of `SCRIPT LOAD` has ended. A group that missed the script gets it before this
    /// connection needs it there.
    pub(super) fn loaded(&mut self, round: &Round) {
        let [done, _] = round.outcome();
        if done.iter().count() < self.sharding.groups().into()
            && let Some((text, _)) = round.words.last().and_then(|text| self.scripts.look_up(text))
        {
            done.iter().for_each(|group| self.scripts.sent(&text, group));
        }
    }
}
