//! `quorate-bench` measures how fast key/value servers answer: Quorate, Redis and etcd, all in the same way.
//!
//! | module | contents |
//! |---|---|
//! | `workload` | generates the commands |
//! | `schedule` | decides when each request begins, in a closed or an open loop |
//! | `protocol` | encodes commands and decodes replies for Redis and etcd |
//! | `engine` | sends the requests over many connections |
//! | `record` | collects latencies and errors |
//! | `report` | the results as text and JSON |
//! | `page`, `chart` | the results as a web page with charts |

#![forbid(unsafe_code)]
#![allow(clippy::print_stderr, clippy::print_stdout, reason = "a command-line program")]

mod chart;
mod engine;
mod page;
mod protocol;
mod record;
mod report;
mod schedule;
mod workload;

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use clap::builder::RangedU64ValueParser;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde::Serialize;
use signal_hook::consts::SIGINT;

use engine::Engine;
use protocol::{Protocol, etcd};
use report::{Report, Run};
use schedule::Schedule;
use workload::{Kind, Workload};

const DURATION_DEFAULT: Duration = Duration::from_secs(10);
/// `fill` sends at least this many commands at once.
const FILL_PIPELINE_MIN: usize = 16;
const VALUE_BYTES_MAX: u64 = 64 << 20;
/// Exit status after a second Ctrl-C, as in a shell.
const EXIT_INTERRUPTED: i32 = 130;

/// Measures how fast key/value servers answer: Quorate, Redis and compatible servers, etcd
#[derive(Parser)]
#[command(version, max_term_width = 100)]
struct Args {
    /// What to measure, one after another: fill (sets each key once), set, get, append, incr, mset (ten
    /// keys), transaction (three commands), or a mix such as set=1,get=9
    #[arg(value_name = "WORKLOAD", default_values = ["fill", "set", "get"])]
    workloads: Vec<Workload>,
    /// Servers to measure; the connections are spread over them
    #[arg(long, value_name = "HOST:PORT,…", env = "QUORATE_SERVERS", value_delimiter = ',')]
    #[arg(default_value = "127.0.0.1:6379,127.0.0.1:6380,127.0.0.1:6381")]
    servers: Vec<String>,
    #[command(flatten)]
    load: Load,
    /// Write the results as JSON; `-` prints them instead of the table
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the results as a web page with charts
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Draw a bar chart from a JSON file, and measure nothing: for `scripts/compare`
    #[arg(long, value_name = "FILE", hide = true)]
    chart: Option<PathBuf>,
}

/// How a workload is sent.
#[derive(clap::Args, Clone, Debug, Serialize)]
struct Load {
    /// Protocol of the servers
    #[arg(long, value_enum, default_value_t)]
    protocol: Protocol,
    /// Number of connections
    #[arg(short, long, value_name = "N", default_value = "64", value_parser = count(50_000))]
    connections: usize,
    /// Commands that a connection sends at once, before it waits for all their answers
    #[arg(short = 'P', long, value_name = "N", default_value = "1", value_parser = count(10_000))]
    pipeline: usize,
    /// Requests per second, sent on time even if earlier answers are late (open loop). Without it, each
    /// connection sends its next request when the last one is answered (closed loop)
    #[arg(long, value_name = "N", conflicts_with = "pipeline", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Number of distinct keys
    #[arg(long, value_name = "N", default_value = "100000", value_parser = clap::value_parser!(u64).range(1..=10_000_000_000))]
    keys: u64,
    /// Size in bytes of each value that is set or appended
    #[arg(short = 'd', long, value_name = "BYTES", default_value = "100")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(..=VALUE_BYTES_MAX))]
    value_size: usize,
    /// Redis: count a write as answered once this many replicas have it (`WAIT`)
    #[arg(long, value_name = "REPLICAS", default_value = "0")]
    wait: u32,
    /// How long to measure each workload [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    #[serde(skip)]
    duration: Option<Duration>,
    /// Requests to measure for each workload, instead of a duration
    #[arg(short = 'n', long, value_name = "N")]
    requests: Option<u64>,
    /// How long to send before the measurement begins
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = humantime::parse_duration)]
    #[serde(skip)]
    warm_up: Duration,
    /// How long to wait for an answer
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    #[serde(skip)]
    timeout: Duration,
}

fn count(max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=max)
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Load {
    fn schedule(&self) -> Schedule {
        let default = if self.requests.is_some() { Duration::MAX } else { DURATION_DEFAULT };
        let duration = nanos(self.duration.unwrap_or(default));
        Schedule::new(self.rate, nanos(self.warm_up), duration, self.requests.unwrap_or(u64::MAX))
    }

    fn timeout_nanos(&self) -> u64 {
        nanos(self.timeout)
    }

    /// The load for `fill`, which writes each key once, as fast as possible.
    fn fill(&self) -> Self {
        let pipeline = match self.protocol {
            Protocol::Redis => self.pipeline.max(FILL_PIPELINE_MIN),
            Protocol::Etcd => etcd::batch_max(self.value_size).min(FILL_PIPELINE_MIN),
        };
        let requests = Some(self.keys);
        Self { pipeline, requests, duration: None, rate: None, warm_up: Duration::ZERO, ..self.clone() }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let result = match &args.chart {
        Some(path) => draw(path).map(|()| true),
        None => measure(&args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("quorate-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn draw(path: &Path) -> Result<()> {
    let bars = serde_json::from_reader(File::open(path)?)?;
    print!("{}", chart::bars(&bars));
    Ok(())
}

/// Measures all workloads. Returns false if a workload had no successful request.
fn measure(args: &Args) -> Result<bool> {
    for workload in &args.workloads {
        check(workload, &args.load)?;
    }
    allow_many_connections(args.load.connections)?;
    // Create the files first, so that a wrong path does not waste a measurement.
    let create = |path: &PathBuf| File::create(path).with_context(|| format!("{}", path.display()));
    let is_json_printed = args.json.as_deref() == Some(Path::new("-"));
    let json = args.json.as_ref().filter(|_| !is_json_printed).map(create).transpose()?;
    let html = args.html.as_ref().map(create).transpose()?;
    let is_stopped = Arc::new(AtomicBool::new(false));
    // The order of these handlers matters: the first Ctrl-C ends the measurement, and the second exits the
    // process.
    signal_hook::flag::register_conditional_shutdown(SIGINT, EXIT_INTERRUPTED, Arc::clone(&is_stopped))?;
    signal_hook::flag::register(SIGINT, Arc::clone(&is_stopped))?;

    let servers = args.servers.iter().map(|server| find(server)).collect::<Result<Vec<_>>>()?;
    let mut report =
        Report::new(&args.load, &args.servers, protocol::version(args.load.protocol, servers[0]));
    for workload in &args.workloads {
        let run = run(workload, &args.load, &servers, &is_stopped)?;
        report.runs.push(run);
        if is_stopped.load(Ordering::Relaxed) {
            break;
        }
    }
    if is_json_printed {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print!("{}", report.text());
    }
    if let Some(file) = json {
        serde_json::to_writer_pretty(file, &report)?;
    }
    if let Some(mut file) = html {
        file.write_all(page::page(&report).as_bytes())?;
    }
    Ok(report.runs.iter().all(|run| run.total.requests > 0))
}

fn check(workload: &Workload, load: &Load) -> Result<()> {
    if load.protocol == Protocol::Etcd {
        let is_known = |kind| matches!(kind, Kind::Set | Kind::Get);
        ensure!(workload.kinds().all(is_known), "{}: only set and get are available for etcd", workload.name);
        let reads = workload.kinds().any(|kind| kind == Kind::Get);
        let most = etcd::batch_max(load.value_size).min(if reads { 1 } else { usize::MAX });
        ensure!(load.pipeline <= most, "{}: --pipeline is at most {most} for etcd", workload.name);
    }
    Ok(())
}

/// Raises the limit of open files, because each connection needs a file descriptor.
fn allow_many_connections(connections: usize) -> Result<()> {
    /// The files that the process opens besides its connections.
    const OTHERS: u64 = 32;
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;
    let files = limit.maximum.unwrap_or(u64::MAX);
    ensure!(
        connections as u64 + OTHERS <= files,
        "--connections {connections}: the limit is {files} open files"
    );
    Ok(())
}

/// The address under which a server can be reached.
fn find(server: &str) -> Result<SocketAddr> {
    TcpStream::connect(server).and_then(|stream| stream.peer_addr()).with_context(|| server.to_owned())
}

fn run(workload: &Workload, load: &Load, servers: &[SocketAddr], is_stopped: &AtomicBool) -> Result<Run> {
    let load = if workload.is_fill { load.fill() } else { load.clone() };
    let is_terminal = std::io::stderr().is_terminal();
    let engine = Engine::new(&load, servers, workload)?;
    let cpu = report::cpu_seconds();
    let record = engine.run(is_stopped, |now, record| {
        if is_terminal {
            let (seconds, answers, errors) = (now / schedule::SECOND, record.answers(), record.error_count());
            eprint!("\r\x1b[K{}: {seconds} s, {answers} requests, {errors} errors", workload.name);
        }
    })?;
    if is_terminal {
        eprint!("\r\x1b[K");
    }
    Ok(Run::new(workload, &record, report::cpu_seconds() - cpu))
}
