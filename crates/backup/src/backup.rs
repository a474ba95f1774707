//! `quorate backup`: downloads a snapshot of all data, checks it, and writes it to a file or a bucket.

mod all_groups;
mod archives;
mod output;

use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use std::time::{Duration, Instant};

use clap::Args;
use quorate_basis::address::Address;
use quorate_basis::progress::Progress;
use quorate_basis::units::parse_bytes;
use quorate_raft::{Index, Position, Term};
use quorate_resp::Frame;
use quorate_storage::{ClusterId, SnapshotFile, StreamCheck};
use quorate_tool::groups::expected::is_wrong_group;

use super::backup_file::{self, describe_damage};
use super::server_connection::refusal as refused;
use super::{Failed, LOOK_EVERY, STATUS_WAIT_MAX, ServerConnection, Target, ask_info, complain, pause};
use crate::head::Head;
use crate::notes;
use output::{Output, Received};

/// The number of bytes to ask for in one request. A server sends no more than this.
const PIECE_BYTES: usize = 1 << 20;
/// If the server that sends the backup is unreachable for longer than this, the download restarts from
/// another server.
const SWITCH_AFTER: Duration = Duration::from_secs(2);

/// The arguments of `quorate backup`.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("timeout", |timeout| timeout.help("How long the backup may make no progress")))]
pub struct BackupArgs {
    /// The backup file to write, or `-` for standard output. An existing file is replaced only once the
    /// backup is complete
    #[arg(long, value_name = "FILE", required_unless_present_any = ["to", "forget_archive"], conflicts_with = "to")]
    out: Option<String>,
    /// The directory for the backup, which gets the current time in its name: a path, or
    /// `s3://BUCKET/FOLDER`. With --continuous, the directory of the archive
    #[arg(long, value_name = "DIR")]
    to: Option<String>,
    /// Keeps running, and archives every write for point-in-time recovery: `quorate restore --at` can then
    /// restore the state of any chosen second
    #[arg(long, requires = "to")]
    continuous: bool,
    /// After the backup, deletes older backups in the directory of --to, so that N complete ones are left.
    /// With --continuous: how far back point-in-time recovery must reach, such as 30d
    #[arg(long, value_name = "N", requires = "to", value_parser = parse_keep)]
    keep: Option<Keep>,
    /// For scheduled backups: the age, such as 26h, from which the cluster reports its last complete backup
    /// as late. It holds until another value is given. 0: the schedule has ended
    #[arg(long, value_name = "DURATION", conflicts_with_all = ["continuous", "forget_archive", "group"], value_parser = notes::parse_age)]
    max_age: Option<Duration>,
    /// With --continuous: the command that encrypts the archive, such as "age --recipient age1…". The command
    /// must read standard input and write standard output
    #[arg(long, value_name = "COMMAND", requires = "continuous")]
    encrypt: Option<String>,
    /// With --continuous: the directory that buffers files until they are stored in the archive [default: the
    /// directory for temporary files]
    #[arg(long, value_name = "DIR", requires = "continuous")]
    spool: Option<PathBuf>,
    /// With --continuous: the maximum total size of the buffered log files. Beyond this size, reading the log
    /// pauses
    #[arg(long, value_name = "SIZE", requires = "continuous", default_value = "10GiB", value_parser = parse_bytes)]
    spool_max: u64,
    /// Takes no backup, but tells the cluster that archiving was stopped on purpose, so that the problem
    /// `archive-late` is not reported. Deletes no files
    #[arg(long, conflicts_with_all = ["out", "to"])]
    forget_archive: bool,
    #[command(flatten)]
    target: Target,
}

/// The value of `--keep`.
#[derive(Clone, Copy, Debug)]
enum Keep {
    Backups(NonZeroUsize),
    Time(Duration),
}

fn parse_keep(text: &str) -> Result<Keep, String> {
    if let Ok(count) = text.parse() {
        return Ok(Keep::Backups(count));
    }
    let time = humantime::parse_duration(text).ok().filter(|time| !time.is_zero());
    time.map(Keep::Time)
        .ok_or_else(|| "write a number of backups, such as 7, or a time, such as 30d".to_owned())
}

/// Why a step failed.
enum Miss {
    /// A temporary failure: the same server can continue.
    Retry(String),
    /// The data is wrong, or this server will not send it: try another server.
    OtherServer(String),
    /// No server will send the data to this user, or the addresses belong to another group.
    Refused(String),
    /// The output cannot be written.
    Output(Failed),
}

impl From<io::Error> for Miss {
    fn from(error: io::Error) -> Self {
        let is_refused = error.kind() == io::ErrorKind::PermissionDenied || is_wrong_group(&error);
        if is_refused { Self::Refused(error.to_string()) } else { Self::Retry(error.to_string()) }
    }
}

/// A backup that a server has begun.
struct Begun<'a> {
    server: &'a Address,
    id: String,
    /// `None` while the server writes the snapshot.
    download: Option<Download>,
}

struct Download {
    position: Position,
    cluster: ClusterId,
    bytes: u64,
    received: u64,
    check: StreamCheck,
    head: Head,
}

/// Tracks when the backup last made progress, and shows the progress.
struct Watch<'a> {
    moved: Instant,
    patience: Duration,
    progress: Progress<'a>,
}

impl Watch<'_> {
    fn moves(&mut self) {
        self.moved = Instant::now();
    }
}

/// Runs `quorate backup`.
pub fn backup(args: &BackupArgs) -> Result<(), Failed> {
    args.target.read_secrets()?;
    match (args.keep, args.continuous) {
        (Some(Keep::Backups(_)), true) => {
            return Err(Failed::not_executed("with --continuous, --keep is a time, such as 30d"));
        }
        (Some(Keep::Time(_)), false) => {
            return Err(Failed::not_executed(
                "--keep is a number of backups, such as 7; a time needs --continuous",
            ));
        }
        (Some(_) | None, _) => {}
    }
    match &args.to {
        _ if args.forget_archive => args.target.on_all_groups(notes::forget_archives),
        Some(place) if args.continuous => archives::keep(args, place),
        Some(_) | None => all_groups::back_up(args),
    }
}

impl BackupArgs {
    /// The number of backups to keep.
    fn count(&self) -> Option<NonZeroUsize> {
        self.keep.and_then(|keep| if let Keep::Backups(count) = keep { Some(count) } else { None })
    }
}

/// Writes a backup to this file, without printing a summary.
pub fn back_up(target: &Target, path: &Path) -> Result<(), Failed> {
    let (mut output, received) = download(target, Output::open(&path.to_string_lossy())?)?;
    output.check(&received)?;
    output.finish_file(&received)
}

/// Takes a backup that only this process can read.
pub fn take(target: &Target) -> Result<SnapshotFile, Failed> {
    let mut failed = None;
    let file = backup_file::temporary(|directory| {
        let path = directory.join("backup");
        failed = back_up(target, &path).err();
        backup_file::open(&path)
    });
    match failed {
        Some(failed) => Err(failed),
        None => Ok(file?),
    }
}

/// Downloads a snapshot from one of the servers.
fn download(target: &Target, mut output: Output) -> Result<(Output, Received), Failed> {
    let patience = target.timeout;
    let servers = followers_first(&target.access.servers, patience);
    let mut watch =
        Watch { moved: Instant::now(), patience, progress: Progress::new(String::new(), &complain) };
    let (mut next, mut restarts) = (0, 0);
    let mut begun: Option<Begun<'_>> = None;
    let failed = loop {
        let server = begun.as_ref().map_or(servers[next % servers.len()], |begun| begun.server);
        let tried = Instant::now();
        let (why, is_lost) = match fetch(server, &mut begun, &mut output, &mut watch) {
            Ok(received) => return Ok((output, received)),
            Err(Miss::Output(failed)) => break failed,
            Err(Miss::Refused(why)) => {
                break Failed::not_executed(format!("{server}: {why}; no backup was written"));
            }
            Err(Miss::Retry(why)) => {
                let is_late = watch.moved.elapsed() >= SWITCH_AFTER && servers.len() > 1;
                (why, is_late && output.can_restart())
            }
            Err(Miss::OtherServer(why)) => (why, true),
        };
        let why = format!("{server}: {why}");
        if is_lost && begun.take().is_some() {
            restarts += 1;
            if let Err(failed) = output.restart(&why) {
                break failed;
            }
        }
        if begun.is_none() {
            next += 1;
        }
        if watch.moved.elapsed() >= patience || restarts > 2 * servers.len() {
            break Failed::not_executed(format!("{why}; no backup was written"));
        }
        if tried.elapsed() < LOOK_EVERY {
            pause();
        }
    };
    output.abandon();
    Err(failed)
}

/// Sorts the servers into the order in which they are asked. The leader has the most to do, so it comes after
/// the followers. Servers that do not answer come last.
fn followers_first(servers: &[Address], patience: Duration) -> Vec<&Address> {
    let wait = patience.min(STATUS_WAIT_MAX);
    let mut servers: Vec<&Address> = servers.iter().collect();
    if servers.len() > 1 {
        servers.sort_by_cached_key(|server| match ask_info(server, wait) {
            Ok(info) => u8::from(info.text("raft_role") == "leader"),
            Err(_) => 2,
        });
    }
    servers
}

/// Begins or continues a backup at this server, and downloads it to the end.
fn fetch<'a>(
    server: &'a Address,
    begun: &mut Option<Begun<'a>>,
    output: &mut Output,
    watch: &mut Watch<'_>,
) -> Result<Received, Miss> {
    let mut connection = ServerConnection::open(server, watch.patience)?;
    let backup = match begun {
        Some(backup) => backup,
        None => {
            let reply = texts(connection.call(&["BACKUP", "BEGIN"], watch.patience)?)?;
            let id = reply.into_iter().next().ok_or_else(|| malformed("no id"))?;
            watch.moves();
            begun.insert(Begun { server, id, download: None })
        }
    };
    let download = match &mut backup.download {
        Some(download) => download,
        None => {
            watch.progress.rename(format!("{server} writes a snapshot"));
            let download = wait_for_snapshot(&mut connection, &backup.id, watch)?;
            output.expect(download.bytes);
            backup.download.insert(download)
        }
    };
    watch.progress.rename(format!("backup from {server}"));
    while download.received < download.bytes {
        let (offset, count) = (download.received.to_string(), PIECE_BYTES.to_string());
        let piece = connection.call(&["BACKUP", "READ", &backup.id, &offset, &count], watch.patience)?;
        if let Frame::Error(error) = &piece {
            return Err(refusal(error));
        }
        let Frame::Bulk(piece) = piece else { return Err(malformed("no data")) };
        if piece.is_empty() {
            return Err(malformed("the data ends early"));
        }
        let pushed = download.check.push_to(&piece, &mut |block| download.head.take(block));
        pushed.map_err(|error| Miss::OtherServer(describe_damage(error).to_string()))?;
        output.write(&piece).map_err(Miss::Output)?;
        download.received += piece.len() as u64;
        watch.moves();
        watch.progress.at(download.received, download.bytes);
    }
    // Check before the output is final, while the download can still restart from another server.
    let digest = download.check.finish();
    let digest = digest.map_err(|error| Miss::OtherServer(describe_damage(error).to_string()))?;
    // If this command is lost, the server releases the backup after a timeout.
    let _ = connection.call(&["BACKUP", "END", &backup.id], STATUS_WAIT_MAX);
    let Download { position, cluster, bytes, .. } = *download;
    Ok(Received { cluster, position, bytes, digest, placement: download.head.placement })
}

/// Waits until the server has written its snapshot. If the server already has a snapshot of its current
/// state, it writes no new one.
fn wait_for_snapshot(
    connection: &mut ServerConnection,
    id: &str,
    watch: &mut Watch<'_>,
) -> Result<Download, Miss> {
    let mut seen = None;
    loop {
        let state = texts(connection.call(&["BACKUP", "STATE", id], watch.patience)?)?;
        if let [word, index, term, bytes, cluster] = &state[..]
            && word == "ready"
        {
            let number = |text: &str| text.parse::<u64>().map_err(|_| malformed("no number"));
            let position = Position::new(Term(number(term)?), Index(number(index)?));
            let cluster = u128::from_str_radix(cluster, 16).ok().and_then(ClusterId::new);
            let cluster = cluster.ok_or_else(|| malformed("no cluster"))?;
            let check = StreamCheck::new("the received data", cluster, position);
            watch.moves();
            return Ok(Download {
                position,
                cluster,
                bytes: number(bytes)?,
                received: 0,
                check,
                head: Head::new(cluster, position),
            });
        }
        let info = connection.info(watch.patience)?;
        let written = info.number("quorate_snapshot_written_bytes");
        watch.progress.at(written, info.number("used_memory_dataset"));
        let now = Some((written, info.number("quorate_snapshot_taking")));
        if now != seen {
            seen = now;
            watch.moves();
        }
        if watch.moved.elapsed() >= watch.patience {
            return Err(Miss::Retry("the snapshot makes no progress".to_owned()));
        }
        pause();
    }
}

/// The strings of an array.
fn texts(frame: Frame) -> Result<Vec<String>, Miss> {
    if let Frame::Error(error) = &frame {
        return Err(refusal(error));
    }
    let Frame::Array(frames) = frame else { return Err(malformed("no array")) };
    let text = |frame: &Frame| frame.as_text().map(|text| String::from_utf8_lossy(text).into_owned());
    frames.iter().map(|frame| text(frame).ok_or_else(|| malformed("no text"))).collect()
}

fn refusal(error: &[u8]) -> Miss {
    let text = String::from_utf8_lossy(error).into_owned();
    let is_temporary = ["TRYAGAIN", "LOADING", "CLUSTERDOWN"].iter().any(|class| text.starts_with(class));
    let miss = Miss::from(refused(error));
    if matches!(miss, Miss::Retry(_)) && !is_temporary { Miss::OtherServer(text) } else { miss }
}

fn malformed(what: &str) -> Miss {
    Miss::OtherServer(format!("malformed answer: {what}"))
}
