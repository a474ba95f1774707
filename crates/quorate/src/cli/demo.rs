//! `quorate demo`: a cluster on this machine, whose servers are child processes. With sharding, each "server"
//! of the demo stands for a whole machine: one process for each group, and a proxy.
//!
//! | module | contents |
//! |---|---|
//! | `site` | the ports and the directory: those that the user has named, or free and temporary ones |
//! | `servers` | starts, kills and freezes the processes, and collects their log output |
//! | `terminal` | what a person sees and types |
//! | `requests` | `--json`: what the fixtures for tests ask for |
//! | `forwarder` | the one port of a temporary cluster, which leads to a running server |
//! | `lost_replies` | finds the reply that a test wants to lose |
//! | `reset` | returns a temporary cluster to the state of its start |

mod forwarder;
mod lost_replies;
mod requests;
mod reset;
mod servers;
mod site;
mod terminal;

use std::io;
use std::path::PathBuf;

use anyhow::Context as _;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use tokio::runtime::LocalRuntime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{Receiver, channel};

use self::servers::Servers;
use self::site::Site;
use super::{Failed, groups, print};

const HOST: &str = "127.0.0.1";
const PORT_DEFAULT: u16 = 6379;

/// The arguments of `quorate demo`.
#[derive(Args, Debug)]
pub(crate) struct DemoArgs {
    /// The servers accept clients on the ports N, N+1 and N+2. They use the ports that are 10000 higher among
    /// themselves, and those that are 11000 higher for the console (lower instead, if a port would exceed
    /// 65535)
    #[arg(long, value_name = "N", default_value_t = PORT_DEFAULT, value_parser = clap::value_parser!(u16).range(1..=65_533))]
    port: u16,
    /// Directory for the data of all servers, created if missing
    #[arg(long, value_name = "DIR", default_value = "./quorate-demo")]
    data: PathBuf,
    /// Number of groups (shards). With more than one, proxies listen on the ports of --port, and each group
    /// adds 10 times its number to all ports
    #[arg(long, value_name = "N", value_parser = groups::parser(), default_value = "1")]
    groups: u8,
    /// Uses free ports and a temporary directory, and prints one URL for the whole cluster. The data is
    /// deleted at the end
    #[arg(long, conflicts_with_all = ["port", "data", "groups"])]
    temporary: bool,
    /// With --temporary: the number of servers
    #[arg(long, value_name = "N", default_value = "3", requires = "temporary")]
    #[arg(value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|size| size.parse::<u16>()))]
    size: u16,
    /// With --temporary: prints the URL as a line of JSON, and then answers the requests of a test, one line
    /// of JSON for each. Ends when standard input or the parent process ends
    #[arg(long, requires = "temporary")]
    json: bool,
}

/// Runs the cluster until Ctrl-C.
pub(crate) fn demo(args: &DemoArgs) -> Result<(), Failed> {
    let runtime = LocalRuntime::new().context("the runtime")?;
    Ok(runtime.block_on(run(args))?)
}

async fn run(args: &DemoArgs) -> anyhow::Result<()> {
    // The handlers come first, so that no signal leaves a temporary directory behind.
    let mut interrupt = signal(SignalKind::interrupt()).context("SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("SIGTERM")?;
    let site = match args.temporary {
        true => Site::temporary(args.size)?,
        false => Site::named(args.port, &args.data, args.groups)?,
    };
    let mut servers = Servers::new(site)?;
    let serving = async {
        if args.json { requests::serve(&mut servers).await } else { terminal::serve(&mut servers).await }
    };
    let result = tokio::select! {
        result = serving => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    };
    if args.temporary {
        servers.kill_all().await;
    } else {
        print("\nStopping the three servers; their data is kept.\n")?;
        servers.stop_all().await;
    }
    result
}

/// The lines of standard input. A thread reads them, because a task of the runtime that blocks on standard
/// input would keep the process from ending.
fn input_lines() -> Receiver<String> {
    let (sender, lines) = channel(1);
    std::thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
    });
    lines
}
