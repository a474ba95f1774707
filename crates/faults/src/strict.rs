//! The end of a run whose set-up is `strict`: what Quorate promises beyond a linearizable history. Each error
//! of this module is a violation.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quorate_harness::try_for;
use quorate_sim::checks::history::Action;

use crate::clients::Client;
use crate::findings::by_key;
use crate::machines::{Machines, holds, reply};
use crate::recorder::Recorder;
use crate::setup::Probe;

/// Time limit for each step of a recovery: the servers serve, a client is served, the states become equal.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the clients continue without faults.
const CLIENTS_GO_ON: Duration = Duration::from_secs(2);
/// Time limit for all open calls to end.
const CALLS_END_WITHIN: Duration = Duration::from_secs(15);
/// The fields of `INFO` that describe the log and the state of a server.
const STATE_FIELDS: [&str; 5] = ["raft_term", "raft_commit", "raft_applied", "raft_last", "quorate_digest"];

/// Call this right after the last fault, while the clients still work.
pub(crate) fn check_service(machines: &Machines<'_>, recorder: &Recorder) -> Result<()> {
    let count = recorder.count();
    step("the servers do not serve after the last fault", || machines.check_ready())?;
    step("the clients are not served after the last fault", || {
        ensure!(recorder.has_served_since(count), "no operation has a result");
        Ok(())
    })?;
    std::thread::sleep(CLIENTS_GO_ON);
    Ok(())
}

/// `waited` is the time that the clients needed to finish their last calls.
pub(crate) fn check_last_calls(waited: Duration) -> Result<()> {
    ensure!(waited <= CALLS_END_WITHIN, "the last calls took {waited:?}, more than {CALLS_END_WITHIN:?}");
    Ok(())
}

/// The idle servers reach the same state, keep it through a kill of all machines, and shut down cleanly.
pub(crate) fn check_state(machines: &mut Machines<'_>, recorder: &Recorder) -> Result<()> {
    step("the servers do not reach the same state", || check_agreement(machines))?;
    read_every_key(machines, recorder)?;
    machines.kill_all()?;
    machines.start_all()?;
    step("the servers do not serve after a kill of all machines", || machines.check_ready())?;
    read_every_key(machines, recorder)?;
    machines.all().try_for_each(|machine| machines.shut_down(machine))
}

fn step(failure: &str, attempt: impl FnMut() -> Result<()>) -> Result<()> {
    try_for(STEP_TIMEOUT, attempt).with_context(|| format!("{failure} within {STEP_TIMEOUT:?}"))
}

fn check_agreement(machines: &Machines<'_>) -> Result<()> {
    let leader = &machines.setup.leader;
    let leaders = machines.all().filter(|machine| holds(leader, *machine)).count();
    ensure!(leaders == 1, "{leaders} machines lead");
    let probe = Probe { ask: "INFO".to_owned(), ..leader.clone() };
    let mut states = Vec::new();
    for machine in machines.all() {
        let info = reply(&probe, machine).with_context(|| format!("machine {machine} does not answer"))?;
        let is_state = |line: &&str| line.split_once(':').is_some_and(|it| STATE_FIELDS.contains(&it.0));
        let state: Vec<String> = info.lines().filter(is_state).map(str::to_owned).collect();
        ensure!(state.len() == STATE_FIELDS.len(), "INFO lacks one of {STATE_FIELDS:?}");
        states.push(state);
    }
    ensure!(states.iter().all(|state| *state == states[0]), "{states:?}");
    Ok(())
}

/// The servers take turns, and each read must succeed at the first attempt.
fn read_every_key(machines: &Machines<'_>, recorder: &Recorder) -> Result<()> {
    let mut client = Client::reader(machines.setup)?;
    for key in by_key(&recorder.operations()).into_keys() {
        client.record(recorder, key, &Action::Get).context("a final read has failed")?;
        client.change_server();
    }
    Ok(())
}
