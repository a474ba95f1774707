//! `quorate skip`: the operator decides that the group skips a quarantined write, without waiting for all
//! members. Normally, each member must first promise that the write has had no visible effect on it.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use quorate_resp::Frame;

use super::server_connection::{Info, ServerConnection};
use super::{Failed, print};

/// How long the server may take to answer.
const WAIT: Duration = Duration::from_secs(10);
/// The words that the operator types to confirm the decision.
const CONFIRMATION: &str = "skip it";

/// The arguments of `quorate skip`.
#[derive(Args, Debug)]
pub(crate) struct SkipArgs {
    /// Data directory of a server that runs on this machine and has quarantined the write
    #[arg(long, value_name = "DIR", env = "QUORATE_DATA")]
    data: PathBuf,
    /// Does not ask for confirmation. If a server has already applied the write, its result is lost
    #[arg(long)]
    yes_lose_data: bool,
}

pub(crate) fn skip(args: &SkipArgs) -> Result<(), Failed> {
    let data = args.data.display();
    let mut owner = ServerConnection::open_as_owner(&args.data)
        .with_context(|| format!("no running server of this user has the data directory {data}"))?;
    let info = Info::parse(&owner.call(&["INFO", "quorate"], WAIT)?)?;
    let place = info.text("quorate_held_write").to_owned();
    let Some((index, ordinal)) = place.split_once('.') else {
        return Err(Failed::not_executed("this server has not stopped before a write: nothing was changed"));
    };
    let what = info.problems().find(|(name, _)| *name == "write-held").map_or("", |(_, what)| what);
    print(format!(
        "{what}\nA server that has not promised to skip this write may have run it. Its clients may then \
         have seen a result that is lost, and its data may differ afterwards. In that case, rebuild that \
         server, as `quorate status` says.\n"
    ))?;
    confirm(args)?;
    if let Frame::Error(text) = owner.call(&["MEMBERS", "SKIP-WRITE", index, ordinal], WAIT)? {
        return Err(Failed::not_executed(String::from_utf8_lossy(&text)));
    }
    Ok(print("done: all servers skip it\n")?)
}

fn confirm(args: &SkipArgs) -> anyhow::Result<()> {
    if args.yes_lose_data {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        bail!("nothing was changed: confirm on a terminal, or with --yes-lose-data");
    }
    write!(io::stderr().lock(), "To continue, type: {CONFIRMATION}\n> ")?;
    let mut line = String::new();
    io::stdin().read_line(&mut line).context("nothing was changed: standard input")?;
    if line.trim() != CONFIRMATION {
        bail!("nothing was changed: this is not \"{CONFIRMATION}\"");
    }
    Ok(())
}
