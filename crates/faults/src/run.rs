//! One run: the servers start, clients work during the faults, the cluster recovers, every key is read, and
//! the history is checked.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use quorate_harness::try_for;
use quorate_sim::checks::history::{Action, Operation};
use quorate_sim::report::jsonl;
use quorate_sim::world::prng::Prng;
use serde::{Deserialize, Serialize};

use crate::clients::{self, Client};
use crate::faults::{self, Fault};
use crate::findings::{self, Examination, Tally};
use crate::machines::Machines;
use crate::page::Page;
use crate::recorder::Recorder;
use crate::schedule::CALM_MS;
use crate::setup::Setup;
use crate::strict;

/// Time limit for a new cluster to serve.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the cluster to be whole after the last fault. A Sentinel that was frozen does nothing for
/// 30 seconds.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// Time limit for a whole run, including the commands of the set-up and the checker. The `seconds` of a
/// schedule are added to it.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);
/// With fewer acknowledged appends, a run proves nothing.
const ACKNOWLEDGED_MIN: usize = 50;

/// The files in the directory of a run.
pub(crate) const JOB_FILE: &str = "job.json";
pub(crate) const REPORT_FILE: &str = "report.json";
pub(crate) const PAGE_FILE: &str = "timeline.html";
const HISTORY_FILE: &str = "history.jsonl";
const FAULTS_FILE: &str = "faults.json";

/// What a run is asked to do.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) setup: Setup,
    pub(crate) seed: u64,
    pub(crate) branches_max: u64,
    /// Whether the run leaves its files even if it passes.
    pub(crate) keeps: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) tally: Tally,
    /// In the order of time.
    pub(crate) violations: Vec<String>,
    /// The reasons for which the run cannot pass even without a violation.
    pub(crate) doubts: Vec<String>,
}

/// From the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Passed,
    Undecided,
    Violated,
}

impl Report {
    pub(crate) fn verdict(&self) -> Verdict {
        match (self.violations.is_empty(), self.doubts.is_empty()) {
            (false, _) => Verdict::Violated,
            (true, false) => Verdict::Undecided,
            (true, true) => Verdict::Passed,
        }
    }

    fn of(examination: &Examination<'_>, branches_max: u64) -> Self {
        let Examination { findings, undecided, tally } = examination;
        let mut doubts = Vec::new();
        for key in undecided {
            let key = key.escape_ascii();
            doubts.push(format!(
                "the checker gave up on the key {key}: raise --branches-max above {branches_max}"
            ));
        }
        if tally.acknowledged < ACKNOWLEDGED_MIN {
            let count = tally.acknowledged;
            doubts
                .push(format!("only {count} appends were acknowledged, and a run needs {ACKNOWLEDGED_MIN}"));
        }
        Self { tally: *tally, violations: findings.iter().map(|it| it.details.clone()).collect(), doubts }
    }
}

/// Does the job in `directory`, and writes the report there. This process must be the first one in new
/// namespaces: it changes routes and sends signals, and the kernel ends all servers when it exits.
pub fn in_namespaces(directory: &Path) -> Result<()> {
    ensure!(std::process::id() == 1, "this subcommand is internal: use `quorate-faults run`");
    let job: Job = serde_json::from_slice(&fs::read(directory.join(JOB_FILE))?)?;
    end_with_parent_or_after(RUN_TIMEOUT + Duration::from_secs(job.setup.schedule.seconds()));
    let mut machines = Machines::new(&job.setup, directory, job.seed)?;
    start(&mut machines).context("the cluster does not start")?;
    let recorder = Arc::new(Recorder::default());
    let faults = load(&mut machines, &recorder, job.seed)?;
    let recovered = if job.setup.strict {
        complain_about(strict::check_state(&mut machines, &recorder), &recorder);
        Ok(())
    } else {
        recover(&mut machines, &recorder)
    };
    machines.kill_all()?;
    machines.note_panics()?;

    let operations = recorder.operations();
    let examination = findings::examine(&operations, job.branches_max);
    let mut report = Report::of(&examination, job.branches_max);
    report.violations.extend(recorder.complaints());
    report.doubts.extend(
        recovered
            .err()
            .map(|error| format!("{error:#}; without final reads, a stale read can look like a loss")),
    );
    report.doubts.append(&mut machines.crashes);
    if job.keeps || report.verdict() != Verdict::Passed {
        write_history(directory, &operations)?;
        fs::write(directory.join(FAULTS_FILE), serde_json::to_vec(&faults)?)?;
    }
    if let Some(finding) = examination.findings.first() {
        let page = Page { job: &job, faults: &faults, operations: &operations, finding };
        fs::write(directory.join(PAGE_FILE), page.html(directory))?;
    }
    Ok(fs::write(directory.join(REPORT_FILE), serde_json::to_vec(&report)?)?)
}

/// Ctrl-C does not end the first process of a namespace. So it watches its standard input, which the parent
/// holds open.
#[allow(clippy::print_stderr, reason = "the parent shows this error")]
fn end_with_parent_or_after(limit: Duration) {
    std::thread::spawn(|| {
        // An error also means that the parent is gone.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(1);
    });
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        eprintln!(
            "the run has exceeded its time limit of {limit:?}: look in the logs for a command that hangs"
        );
        std::process::exit(1);
    });
}

fn start(machines: &mut Machines<'_>) -> Result<()> {
    let setup = machines.setup;
    machines.start_all()?;
    if let Some(script) = &setup.beside_clients {
        machines.start_beside_clients(script)?;
    }
    let mut bootstrap = setup.bootstrap.as_ref();
    let mut client = Client::reader(setup)?;
    let waited = try_for(START_TIMEOUT, || {
        machines.note_crashes()?;
        if !machines.crashes.is_empty() {
            // Waiting longer is useless.
            return Ok(());
        }
        if let Some(script) = bootstrap {
            machines.execute(1, script).context("`bootstrap` failed")?;
            bootstrap = None;
        }
        machines.check_ready()?;
        // This read also waits for a proxy. The recorder needs a digit in the key's second place.
        client.record(&Recorder::default(), &"s0".into(), &Action::Get)
    });
    if let Some(crash) = machines.crashes.first() {
        bail!("{crash}");
    }
    waited.with_context(|| format!("after {START_TIMEOUT:?}"))?;
    ensure!(
        setup.peer_port.is_none() || machines.forwarders().are_used_by_servers(),
        "the servers bypass the forwarders: let them reach machine N at 10.78.$MACHINE.N, or remove \
         `peer_port`"
    );
    Ok(())
}

/// Runs the clients during the faults, and for a short time afterwards.
fn load(machines: &mut Machines<'_>, recorder: &Arc<Recorder>, seed: u64) -> Result<Vec<Fault>> {
    let (setup, mut seeds) = (machines.setup, Prng::new(seed));
    let operation =
        setup.operation.as_ref().map(|script| machines.start_beside_clients(script)).transpose()?;
    std::thread::scope(|scope| {
        let start = |number| {
            let prng = seeds.fork();
            scope.spawn(move || clients::work(setup, number, recorder, prng))
        };
        let clients: Vec<_> = (0..setup.client.count()).map(start).collect();
        let faults = faults::inject(machines, recorder, seed).inspect_err(|_| recorder.ends())?;
        if operation.is_some_and(|mut operation| !operation.wait().is_ok_and(|status| status.success())) {
            machines.crashes.push("`operation` has failed: see beside-clients.log".to_owned());
        }
        if setup.strict {
            complain_about(strict::check_service(machines, recorder), recorder);
        } else {
            std::thread::sleep(Duration::from_millis(CALM_MS));
        }
        recorder.ends();
        let ended = Instant::now();
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))?;
        if setup.strict {
            complain_about(strict::check_last_calls(ended.elapsed()), recorder);
        }
        Ok(faults)
    })
}

fn complain_about(result: Result<()>, recorder: &Recorder) {
    if let Err(error) = result {
        recorder.complain(format!("{error:#}"));
    }
}

/// Waits until the cluster is whole, because a replaced master may still serve before that. Then reads every
/// key.
fn recover(machines: &mut Machines<'_>, recorder: &Recorder) -> Result<()> {
    // A server that has crashed gets a restart, as it would from its service manager.
    machines.start_all()?;
    try_for(RECOVERY_TIMEOUT, || machines.check_ready())
        .with_context(|| format!("the cluster is not whole {RECOVERY_TIMEOUT:?} after the last fault"))?;
    let mut client = Client::reader(machines.setup)?;
    for key in findings::by_key(&recorder.operations()).into_keys() {
        try_for(RECOVERY_TIMEOUT, || client.record(recorder, key, &Action::Get))
            .with_context(|| format!("a final read has failed for {RECOVERY_TIMEOUT:?}"))?;
    }
    Ok(())
}

fn write_history(directory: &Path, operations: &[Operation]) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(directory.join(HISTORY_FILE))?);
    jsonl::write(&mut file, operations, &vec![None; operations.len()])?;
    file.flush()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_run_that_proves_nothing_does_not_pass() {
        let key = Bytes::from("a0.0");
        let verdict = |acknowledged, undecided| {
            let tally = Tally { acknowledged, ..Tally::default() };
            Report::of(&Examination { findings: Vec::new(), undecided, tally }, 1).verdict()
        };
        assert_eq!(verdict(ACKNOWLEDGED_MIN, vec![]), Verdict::Passed);
        assert_eq!(verdict(ACKNOWLEDGED_MIN - 1, vec![]), Verdict::Undecided);
        assert_eq!(verdict(ACKNOWLEDGED_MIN, vec![&key]), Verdict::Undecided);
    }
}
