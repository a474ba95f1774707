//! Deliberate bugs of this crate. The file `sabotage.rs` of `quorate-raft` explains how they work.

use bytes::Bytes;
use quorate_raft::sabotage::is_on;

use crate::GroupSet;
use crate::round::Merge;
use crate::session::is_unsent;
use crate::settings::Setting;
use crate::target::Target;

/// A command goes to another group before the previous group has answered.
pub(crate) fn must_wait() -> Option<bool> {
    is_on("next-group-at-once").then_some(false)
}

/// Only one group gets the client's login or `SELECT`.
pub(crate) fn has(setting: Setting) -> Option<bool> {
    let is_left_out = is_on("login-in-one-group") && setting == Setting::Login
        || is_on("database-in-one-group") && setting == Setting::Database;
    is_left_out.then_some(true)
}

/// The answer of the first group counts for all.
pub(crate) fn next_group(merge: Merge, answers: usize) -> Option<Option<u8>> {
    let is_enough = is_on("first-subscription-counts") && matches!(merge, Merge::Confirmed(_))
        || is_on("first-change-counts") && merge == Merge::Changed;
    (is_enough && answers > 0).then_some(None)
}

/// Users are changed only in the available groups.
pub(crate) fn needs_all() -> Option<bool> {
    is_on("change-without-a-group").then_some(false)
}

/// A subscriber stays connected although it has no subscriptions in a group that has returned.
pub(crate) fn has_gap() -> Option<bool> {
    is_on("returned-group-unheard").then_some(false)
}

/// The commands of a transaction are sent although its `MULTI` was refused.
pub(crate) fn has_begun() -> Option<bool> {
    is_on("transaction-without-multi").then_some(true)
}

/// A group is not told the sequence numbers, and counts only the commands that it sees.
pub(crate) fn missing_number() -> Option<Option<Bytes>> {
    is_on("numbers-of-one-group").then_some(None)
}

/// Later commands run although the client will retry them in another session.
pub(crate) fn note() -> Option<()> {
    is_on("on-after-expiry").then_some(())
}

/// A session is extended only in the groups that the client uses.
pub(crate) fn extend_session() -> Option<()> {
    is_on("used-session-extended").then_some(())
}

/// The group of a transaction is not told that keys were watched on another connection.
pub(crate) fn has_lost_watch() -> Option<bool> {
    is_on("lost-watch-untold").then_some(false)
}

/// A command that may have run through another connection is reported as not sent.
pub(crate) fn for_session(answer: &Bytes) -> Option<Bytes> {
    is_on("repeat-called-unsent").then(|| answer.clone())
}

/// The retry of a command that has run gets the error of a group that refuses the login.
pub(crate) fn for_retry(refusal: &Bytes) -> Option<Bytes> {
    let is_left = is_on("repeat-called-unsent") && is_unsent(refusal);
    (is_on("retry-called-refused") || is_left).then(|| refusal.clone())
}

/// Only the group that runs a script gets its text.
pub(crate) fn spread() -> Option<bool> {
    is_on("script-in-one-group").then_some(true)
}

/// A group that was down when the client sent a script never gets it.
pub(crate) fn missing_scripts() -> Option<Vec<Bytes>> {
    is_on("script-missed-for-good").then(Vec::new)
}

/// `SESSION OPEN` and `SUBSCRIBE` wait for a group that has failed since they began.
pub(crate) fn may_skip() -> Option<bool> {
    is_on("round-waits-for-failed-group").then_some(false)
}

/// `FLUSHALL` begins although the session does not exist in one of the groups.
pub(crate) fn missing_part() -> Option<Option<Bytes>> {
    is_on("flush-without-a-part").then_some(None)
}

/// Later commands run although an earlier command was refused. The retry of that command can then wrongly
/// report that the later commands have not run.
pub(crate) fn hold_back() -> Option<()> {
    is_on("on-after-refusal").then_some(())
}

/// The client stays connected although its `SELECT` or login was given up.
/// The bug `unsent-is-an-answer` needs this behaviour too: only with such a proxy does it matter whether a
/// relay mistakes the refusal for an answer.
pub(crate) fn end_if_setting_is_given_up() -> Option<()> {
    (is_on("on-after-given-up-setting") || is_on("unsent-is-an-answer")).then_some(())
}

/// A proxy accepts any server as a member of a group, even if the server has another cluster id.
pub(crate) fn accepts() -> Option<bool> {
    is_on("any-cluster-accepted").then_some(true)
}

/// A starting proxy takes the first cluster id, although two clusters claim the group.
pub(crate) fn are_rivals() -> Option<bool> {
    is_on("first-claim-counts").then_some(false)
}

/// With parallel groups, `PUBLISH` does not wait for the commands before it.
pub(crate) fn waits_for_parallel(target: &Target) -> Option<bool> {
    (is_on("publish-overtakes") && matches!(target, Target::Channel(_))).then_some(false)
}

/// With parallel groups, a command for another group does not wait for `EXEC` or `PUBLISH`.
pub(crate) fn is_held() -> Option<bool> {
    is_on("transaction-overtaken").then_some(false)
}

/// A command gets its answer as soon as its groups have replied.
pub(crate) fn candidates() -> Option<usize> {
    is_on("answers-as-they-come").then_some(usize::MAX)
}

/// A pushed message does not wait for the earlier replies of its group.
pub(crate) fn hold_message() -> Option<bool> {
    is_on("invalidation-overtakes").then_some(false)
}

/// The client gets the answers of other groups although an earlier answer is lost.
pub(crate) fn abandon_all() -> Option<()> {
    is_on("answers-after-a-gap").then_some(())
}

/// The parts of a command are sent although a group lacks the login, the database or the session.
pub(crate) fn are_prepared(groups: GroupSet) -> Option<bool> {
    (is_on("part-without-settings") && groups.iter().count() > 1).then_some(true)
}

/// A write that has run in some groups gets the error of another group.
pub(crate) fn has_changed() -> Option<bool> {
    is_on("partial-called-refused").then_some(false)
}

/// A divided command gets the error of its first group, although another group may have run its part.
pub(crate) fn rank() -> Option<u8> {
    is_on("first-error-counts").then_some(0)
}

/// Without parallel groups, a group gets a command with keys of several slots.
pub(crate) fn groups_of_slots(is_parallel: bool) -> Option<Option<GroupSet>> {
    (is_on("slots-left-to-the-group") && !is_parallel).then_some(None)
}

/// A client library gets parallel groups although it does not know their rules.
pub(crate) fn has_announced() -> Option<bool> {
    is_on("parallel-unannounced").then_some(true)
}

/// A proxy without the setting refuses to divide the retry of a command that another proxy has divided.
pub(crate) fn is_parallel(has_setting: bool) -> Option<bool> {
    (is_on("retry-not-split") && !has_setting).then_some(false)
}

/// `SESSIONEXPIRED` does not say that later commands have gone to other groups.
pub(crate) fn if_overtaken(answer: &Bytes) -> Option<Bytes> {
    is_on("overtaking-untold").then(|| answer.clone())
}

/// The router accepts `STORED`, but does not ask the groups to store the replies to reads.
pub(crate) fn passes_stored() -> Option<bool> {
    is_on("stored-not-passed-on").then_some(false)
}

/// While too many replies are held, no group is read, not even the group for which they wait.
pub(crate) fn takes_replies(has_room: bool) -> Option<bool> {
    is_on("held-replies-stop-all-groups").then_some(has_room)
}

/// A router takes database 0 for spread until a group has answered.
pub(crate) fn await_sharding() -> Option<()> {
    is_on("sharding-guessed").then_some(())
}

/// `DBSIZE` in a whole database 0 waits for its group, like any other command.
pub(crate) fn is_health_check(is_spread: bool) -> Option<bool> {
    is_on("health-check-waits-for-database-0").then_some(is_spread)
}

/// After a split, a refused `SESSION CLOSE` is not sent again.
pub(crate) fn closes_session() -> Option<bool> {
    is_on("refused-closing-dropped").then_some(false)
}

/// After a split, a command for all groups leaves the child out.
pub(crate) fn add_child() -> Option<()> {
    is_on("round-without-child").then_some(())
}

/// The offer of parallel groups at the end of a session's id is taken for the part of a child.
pub(crate) fn without_offer(session: &[u8]) -> Option<&[u8]> {
    is_on("offer-taken-for-part").then_some(session)
}

/// If one group refuses its part of a command after a split, all parts are sent again.
pub(crate) fn keep_parts() -> Option<()> {
    is_on("all-parts-resent").then_some(())
}

/// A setting such as `SELECT` takes effect before the refused commands that were sent earlier.
pub(crate) fn holds_settings() -> Option<bool> {
    is_on("setting-overtakes-refused").then_some(false)
}

/// After a split, a transaction is sent again without its `MULTI`.
#[allow(clippy::option_option, reason = "the inner option is the function's result")]
pub(crate) fn beginning() -> Option<Option<Bytes>> {
    is_on("resent-without-multi").then_some(None)
}

/// A transaction runs although a split has ended the connection on which its keys were watched.
pub(crate) fn lose_watch() -> Option<()> {
    is_on("watch-forgotten-in-split").then_some(())
}
