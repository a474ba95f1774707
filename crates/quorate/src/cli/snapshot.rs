//! `quorate snapshot`: makes servers take a snapshot now, and waits until it is durable.

use std::time::{Duration, Instant};

use clap::Args;
use quorate_basis::address::Address;
use quorate_basis::progress::Progress;
use quorate_resp::Frame;

use super::{Failed, STATUS_WAIT_MAX, Target, ask, ask_info, complain, pause, print};

/// The arguments of `quorate snapshot`.
#[derive(Args, Debug)]
#[command(mut_arg("servers", |servers| servers.help("Client addresses of the servers that take a snapshot")))]
#[command(mut_arg("timeout", |timeout| timeout.help("How long a server may make no progress")))]
pub(crate) struct SnapshotArgs {
    #[command(flatten)]
    target: Target,
}

/// Asks one server after the other, so that not all are busy at once.
pub(crate) fn snapshot(args: &SnapshotArgs) -> Result<(), Failed> {
    args.target.read_secrets()?;
    let mut failed: Option<Failed> = None;
    // Of the named machines, only some may hold the group. If none does, all its members take a snapshot.
    let (named, mut servers) = (&args.target.access.servers, args.target.access.located().servers);
    if servers.iter().any(|server| named.contains(server)) {
        servers = named.iter().filter(|server| servers.contains(server)).cloned().collect();
    }
    for server in &servers {
        let taken = take(server, args.target.timeout);
        let printed = taken.and_then(|index| Ok(print(format!("{server} snapshot index={index}\n"))?));
        let Err(Failed { text, mut code }) = printed else { continue };
        if let Some(earlier) = failed {
            complain(&earlier.text);
            code = code.max(earlier.code);
        }
        failed = Some(Failed { text: format!("{server}: {text}"), code });
    }
    failed.map_or(Ok(()), Err)
}

/// Returns the index of a snapshot that holds everything that the server had applied when it was asked.
/// `patience` limits how long the server may make no progress.
pub(super) fn take(server: &Address, patience: Duration) -> Result<u64, Failed> {
    let wait = patience.min(STATUS_WAIT_MAX);
    let unknown = |error: String| Failed::unknown(format!("{error}; the server may still take a snapshot"));
    let before = ask_info(server, wait)?;
    let applied = before.number("raft_applied");
    if applied == 0 {
        return Err(Failed::not_executed("there is no data yet"));
    }
    match ask(server, &["BGSAVE", "SCHEDULE"], wait) {
        Ok(Frame::Error(text)) => return Err(Failed::not_executed(String::from_utf8_lossy(&text))),
        Ok(_) => {}
        Err(error) => return Err(unknown(error.to_string())),
    }
    let mut progress = Progress::new(format!("{server} writes a snapshot"), &complain);
    let mut seen = None;
    let mut moved = Instant::now();
    let mut problem = "the snapshot makes no progress".to_owned();
    loop {
        match ask_info(server, wait) {
            Ok(info) => {
                let index = info.number("raft_snapshot");
                if index >= applied {
                    return Ok(index);
                }
                if info.number("quorate_snapshots_failed") > before.number("quorate_snapshots_failed") {
                    return Err(Failed::not_executed(info.text("quorate_snapshot_failure")));
                }
                let written = info.number("quorate_snapshot_written_bytes");
                progress.at(written, info.number("used_memory_dataset"));
                let now = Some((index, written, info.number("quorate_snapshot_taking")));
                if now != seen {
                    (seen, moved) = (now, Instant::now());
                }
            }
            Err(error) => problem = error.to_string(),
        }
        if moved.elapsed() >= patience {
            return Err(unknown(problem));
        }
        pause();
    }
}
