//! The scripting commands that need neither keys nor a log entry. The other scripting commands are in
//! `quorate-keyspace`.

use quorate_keyspace::Spec;
use quorate_keyspace::scripts::{DEBUGGER_REFUSED, SCRIPT_FOR_DEBUGGER};

use super::{Call, CommandError, Outcome, is_word};

/// `SCRIPT KILL` and `FUNCTION KILL` always fail. A script runs as one command, so it cannot be interrupted.
/// A script that runs too long exceeds its budget and ends.
pub(super) fn kill(_: &mut Call<'_>) -> Result<Outcome, CommandError> {
    Err(CommandError::Text("NOTBUSY No scripts in execution right now.".to_owned()))
}

pub(super) fn debug(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let mode = call.argument(2);
    if is_word(mode, "no") {
        call.client.expects_debugger = false;
        call.ok()
    } else if is_word(mode, "yes") || is_word(mode, "sync") {
        call.client.expects_debugger = true;
        Err(CommandError::Text(DEBUGGER_REFUSED.to_owned()))
    } else {
        Err(CommandError::err("Use SCRIPT DEBUG YES/SYNC/NO"))
    }
}

/// Refuses the first script after `SCRIPT DEBUG YES`. `redis-cli --ldb` ignores the error of that command and
/// sends its script anyway, and its user expects that the writes are rolled back.
pub(super) fn check_debugger(call: &mut Call<'_>, spec: &Spec) -> Result<(), CommandError> {
    if !call.client.expects_debugger || !spec.runs_script() {
        return Ok(());
    }
    call.client.expects_debugger = false;
    Err(CommandError::Text(SCRIPT_FOR_DEBUGGER.to_owned()))
}
