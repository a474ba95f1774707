//! A series of runs: starts each run in new namespaces, prints its result, and sums the results in a table.

#![allow(clippy::print_stdout, reason = "the results are the output of the program")]

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};
use clap::{Args, value_parser};

use crate::findings::Tally;
use crate::machines::data_directory;
use crate::run::{JOB_FILE, Job, PAGE_FILE, REPORT_FILE, Report, Verdict};
use crate::setup::Setup;

/// How many violations of a run are printed. Its report has all of them.
const VIOLATIONS_SHOWN: usize = 3;

#[derive(Args, Debug)]
pub struct Series {
    /// Names from `quorate-faults list`, or files that end with .toml
    #[arg(required = true, value_name = "SETUP")]
    setups: Vec<String>,
    /// Number of runs for each set-up
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Seed of the first run; each further run adds 1. A seed decides the faults, but not the servers' timing
    #[arg(long, value_name = "S", default_value_t = 1)]
    seed: u64,
    /// Number of runs at the same time
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = value_parser!(u8).range(1..=64))]
    jobs: u8,
    /// Directory that keeps the logs, the history and the timeline of each run that has not passed
    #[arg(long, value_name = "DIR", default_value = "target/faults")]
    output: PathBuf,
    /// Also keeps the files of the runs that have passed
    #[arg(long)]
    keep: bool,
    /// Most branches that the checker tries for one key. Beyond this limit, the run is undecided
    #[arg(long, value_name = "N", default_value_t = 1_000_000)]
    branches_max: u64,
}

/// The results of one set-up.
#[derive(Clone, Default)]
struct Row {
    verdicts: Vec<Verdict>,
    tally: Tally,
}

impl Series {
    /// Returns the worst verdict. After an error, no further run begins.
    pub fn run(&self) -> Result<Verdict> {
        let setups: Vec<Setup> = self.setups.iter().map(|name| Setup::load(name)).collect::<Result<_>>()?;
        let mut names = BTreeSet::new();
        for setup in &setups {
            ensure!(names.insert(&setup.name), "two set-ups have the name {}: give each once", setup.name);
            println!("{}: {}", setup.name, version(setup)?);
        }
        check_namespaces()?;
        fs::create_dir_all(&self.output)
            .with_context(|| format!("cannot create {}", self.output.display()))?;

        let seeds = (0..self.runs).map(|run| self.seed.wrapping_add(run.into()));
        let queue = Mutex::new(seeds.flat_map(|seed| (0..setups.len()).map(move |at| (at, seed))));
        let next = || queue.lock().expect("no panic with it").next();
        let rows = Mutex::new(vec![Row::default(); setups.len()]);
        let has_failed = AtomicBool::new(false);
        let work = || -> Result<()> {
            while let Some((at, seed)) = next().filter(|_| !has_failed.load(Ordering::Relaxed)) {
                let job = Job {
                    setup: setups[at].clone(),
                    seed,
                    branches_max: self.branches_max,
                    keeps: self.keep,
                };
                let report = self.run_one(&job).inspect_err(|_| has_failed.store(true, Ordering::Relaxed))?;
                let row = &mut rows.lock().expect("no panic with it")[at];
                row.verdicts.push(report.verdict());
                row.tally += report.tally;
            }
            Ok(())
        };
        let result = std::thread::scope(|scope| {
            let workers: Vec<_> = (0..self.jobs).map(|_| scope.spawn(work)).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("a worker does not panic"))
        });

        let rows = rows.into_inner().expect("no panic with it");
        let worst = rows.iter().flat_map(|row| row.verdicts.iter().copied()).max();
        if worst.is_some() {
            println!("\n{}", table(&setups, &rows));
        }
        result?;
        Ok(worst.expect("there is at least one run"))
    }

    fn run_one(&self, job: &Job) -> Result<Report> {
        let title = format!("{}, seed {}", job.setup.name, job.seed);
        let directory = self.output.join(format!("{}-{}", job.setup.name, job.seed));
        // Only a directory of an earlier run is replaced.
        if directory.join(JOB_FILE).exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        fs::write(directory.join(JOB_FILE), serde_json::to_vec(job)?)?;
        let report =
            launch(&directory).with_context(|| format!("{title} (logs in {})", directory.display()))?;
        println!("{title}: {}", summary(&report, &directory));
        // The data of a cluster takes hundreds of megabytes, and a series can have many violations.
        let is_kept = job.keeps || report.verdict() != Verdict::Passed;
        fs::remove_dir_all(if is_kept { data_directory(&directory) } else { directory })?;
        Ok(report)
    }
}

/// A command that finds programs beside this one first. Variables such as `QUORATE_LISTEN` would change the
/// servers, so only those for finding programs and libraries are passed on.
fn command(program: &str) -> Result<Command> {
    let beside = std::env::current_exe()?.parent().map(Path::to_owned);
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let directories = beside.into_iter().chain(std::env::split_paths(&inherited));
    // The servers run in other directories. `ip` may be in a directory that only root has in its path.
    let directories = directories.filter_map(|directory| std::path::absolute(directory).ok());
    let path: OsString = std::env::join_paths(directories.chain(["/usr/sbin".into(), "/sbin".into()]))?;
    let mut command = Command::new(program);
    command.env_clear().env("PATH", path);
    command.envs(std::env::var_os("LD_LIBRARY_PATH").map(|path| ("LD_LIBRARY_PATH", path)));
    Ok(command)
}

fn version(setup: &Setup) -> Result<String> {
    let Setup { name, program, .. } = setup;
    let output = command(program)?.arg("--version").output().with_context(|| {
        format!("the set-up {name} needs {program}: put it beside quorate-faults, or in a directory of PATH")
    })?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or(program).escape_debug().to_string())
}

/// A command whose arguments run as the first process of new namespaces.
fn unshare() -> Result<Command> {
    let mut command = command("unshare")?;
    if !rustix::process::geteuid().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    Ok(command)
}

fn check_namespaces() -> Result<()> {
    let output = unshare()?.arg("true").output().context("cannot start unshare: install util-linux")?;
    ensure!(
        output.status.success(),
        "a run needs Linux namespaces, but this user cannot create them ({}): run the command as root, allow \
         user namespaces, or give the container --privileged",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

fn launch(directory: &Path) -> Result<Report> {
    let mut command = unshare()?;
    command.arg(std::env::current_exe()?).arg("in-namespaces").arg(fs::canonicalize(directory)?);
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    // The run ends if this pipe closes, and `wait` would close it.
    let _pipe = child.stdin.take();
    let mut said = String::new();
    child.stderr.take().expect("it is a pipe").read_to_string(&mut said)?;
    let status = child.wait()?;
    ensure!(status.success(), "the run has failed ({status}): {}", said.trim().trim_start_matches("error: "));
    Ok(serde_json::from_slice(&fs::read(directory.join(REPORT_FILE))?)?)
}

fn summary(report: &Report, directory: &Path) -> String {
    let Tally { answered, acknowledged, lost, duplicated, stale, unknown, .. } = report.tally;
    let verdict = match report.verdict() {
        Verdict::Passed => "passed",
        Verdict::Undecided => "UNDECIDED",
        Verdict::Violated => "VIOLATION",
    };
    let mut text = format!(
        "{verdict}; {answered} operations; appends: {acknowledged} acknowledged, {lost} lost, {duplicated} \
         duplicated, {unknown} unknown; {stale} stale reads"
    );
    for line in report.violations.iter().take(VIOLATIONS_SHOWN).chain(&report.doubts) {
        let _ = write!(text, "\n    {line}");
    }
    if let more @ 1.. = report.violations.len().saturating_sub(VIOLATIONS_SHOWN) {
        let _ = write!(text, "\n    and {more} more in {}", directory.join(REPORT_FILE).display());
    }
    if directory.join(PAGE_FILE).exists() {
        let _ = write!(text, "\n    timeline: {}", directory.join(PAGE_FILE).display());
    } else if report.verdict() != Verdict::Passed {
        let _ = write!(text, "\n    logs and history: {}", directory.display());
    }
    text
}

/// A table in Markdown with aligned columns.
fn table(setups: &[Setup], rows: &[Row]) -> String {
    const HEADS: [&str; 8] = [
        "runs",
        "with a violation",
        "undecided",
        "acknowledged",
        "lost",
        "duplicated",
        "stale reads",
        "unknown (executed)",
    ];
    let width = setups.iter().map(|setup| setup.name.len()).chain(["set-up".len()]).max().unwrap_or_default();
    let line = |name: &str, cells: [String; 8]| {
        let cells = cells.iter().zip(HEADS).map(|(cell, head)| format!("{cell:>0$}", head.len()));
        format!("| {name:width$} | {} |", cells.collect::<Vec<_>>().join(" | "))
    };
    let mut lines = vec![
        line("set-up", HEADS.map(str::to_owned)),
        line(&"-".repeat(width), HEADS.map(|head| format!("{}:", "-".repeat(head.len() - 1)))),
    ];
    for (setup, Row { verdicts, tally }) in setups.iter().zip(rows) {
        let count = |wanted| verdicts.iter().filter(|verdict| **verdict == wanted).count();
        let cells = [
            verdicts.len().to_string(),
            count(Verdict::Violated).to_string(),
            count(Verdict::Undecided).to_string(),
            tally.acknowledged.to_string(),
            tally.lost.to_string(),
            tally.duplicated.to_string(),
            tally.stale.to_string(),
            format!("{} ({})", tally.unknown, tally.unknown_executed),
        ];
        lines.push(line(&setup.name, cells));
    }
    lines.join("\n")
}
