//! The destination of a backup: a file, an object in a bucket, or standard output. A file or an object gets
//! its name only when it is complete, and is verified by reading it back.

mod file;
mod upload;

use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;

use anyhow::{anyhow, bail};
use quorate_basis::progress::Progress;
use quorate_keyspace::Placement;
use quorate_raft::Position;
use quorate_storage::{ClusterId, StreamCheck};

use super::super::{Failed, backup_file::describe_damage, complain, place::Place, print, s3::Upload};
use file::BackupFile;
pub(super) use file::delete_interrupted;

/// The most bytes that are read back at once.
const READ_BYTES: usize = 1 << 20;

/// A complete backup, as it was received.
pub(super) struct Received {
    pub(super) cluster: ClusterId,
    pub(super) position: Position,
    pub(super) bytes: u64,
    pub(super) digest: u64,
    /// `None` if the server has a newer format than this tool.
    pub(super) placement: Option<Placement>,
}

impl Received {
    pub(crate) fn describe(&self) -> String {
        let Self { cluster, position, bytes, digest, .. } = self;
        format!("{bytes} bytes, the state of cluster {cluster} at {position}, digest {digest:016x}")
    }

    /// Checks that the written backup equals the received backup. Needs little memory, because the tool may
    /// run beside a server.
    fn compare(&self, name: &str, written: &mut dyn Read) -> anyhow::Result<()> {
        let mut progress = Progress::new(format!("verifying {name}"), &complain);
        let mut check = StreamCheck::new("the written backup", self.cluster, self.position);
        let mut buffer = vec![0; READ_BYTES];
        let mut done = 0;
        loop {
            let count = match written.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(anyhow!(error).context("it cannot be read back")),
            };
            check.push(&buffer[..count]).map_err(describe_damage)?;
            done += count as u64;
            progress.at(done, self.bytes);
        }
        if check.finish().map_err(describe_damage)? != self.digest {
            bail!("it contains other data than what was received");
        }
        Ok(())
    }
}

pub(super) enum Output {
    /// `--out FILE`
    File(BackupFile),
    /// `--to DIR`
    Series(BackupFile),
    /// `--to s3://…`
    Object(Box<Upload>),
    /// `--out -`
    Stdout { is_begun: bool },
}

impl Output {
    /// Opens the destination of `--out`. `-` is standard output.
    pub(crate) fn open(name: &str) -> Result<Self, Failed> {
        if name == "-" {
            if io::stdout().is_terminal() {
                return Err(Failed::not_executed(
                    "standard output is a terminal: redirect it, or give --out a file",
                ));
            }
            return Ok(Self::Stdout { is_begun: false });
        }
        let path = Path::new(name);
        if path.is_dir() || path.file_name().is_none() {
            return Err(Failed::not_executed(format!("{name} is a directory: use --to instead of --out")));
        }
        match BackupFile::open(path)? {
            Some(file) => Ok(Self::File(file)),
            None => Err(Failed::not_executed(format!("another backup to {name} is running"))),
        }
    }

    /// Opens a new backup in the directory or bucket of `--to`. `None` if another backup has this name.
    pub(super) fn open_in(place: &str, name: &str) -> Result<Option<Self>, Failed> {
        Ok(match Place::open(place)? {
            Place::Directory(directory) if directory.join(name).exists() => None,
            Place::Directory(directory) => BackupFile::open(&directory.join(name))?.map(Self::Series),
            Place::Bucket(location) => upload::begin(&location, name)?.map(Box::new).map(Self::Object),
        })
    }

    /// Announces the size of the backup.
    pub(super) fn expect(&mut self, bytes: u64) {
        if let Self::Object(upload) = self {
            upload.expect(bytes);
        }
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failed> {
        match self {
            Self::File(file) | Self::Series(file) => file.write(bytes),
            Self::Object(upload) => Ok(upload.write(bytes)?),
            Self::Stdout { is_begun } => {
                *is_begun = true;
                io::stdout().lock().write_all(bytes).map_err(|error| stdout_failed(&error))
            }
        }
    }

    /// Whether the written bytes can be discarded.
    pub(super) fn can_restart(&self) -> bool {
        !matches!(self, Self::Stdout { is_begun: true })
    }

    /// Discards all written bytes, because the download restarts from another server.
    pub(super) fn restart(&mut self, why: &str) -> Result<(), Failed> {
        match self {
            Self::File(file) | Self::Series(file) => file.restart(),
            Self::Object(upload) => Ok(upload::restart(upload)?),
            Self::Stdout { is_begun: false } => Ok(()),
            Self::Stdout { is_begun: true } => {
                Err(Failed::not_executed(format!("{why}; the output is incomplete: do not use it")))
            }
        }
    }

    /// Reads a file back before it has its name. After a failure, the file is gone.
    pub(super) fn check(&mut self, received: &Received) -> Result<(), Failed> {
        match self {
            Self::File(file) | Self::Series(file) => file.check(received),
            Self::Object(_) | Self::Stdout { .. } => Ok(()),
        }
    }

    /// Whether [`Self::finish`] would replace an earlier backup.
    pub(super) fn replaces(&self) -> bool {
        matches!(self, Self::File(file) if file.path.exists())
    }

    /// Gives the checked backup its name. An object in a bucket can be read back only then.
    pub(crate) fn finish(self, received: &Received) -> Result<(), Failed> {
        let description = received.describe();
        // Once the backup is complete, a failure to print does not matter.
        match self {
            Self::File(file) => {
                let _ = print(format!("{}: {description}\n", file.finish()?.display()));
            }
            Self::Series(file) => {
                let _ = print(format!("{}\n", file.finish()?.display()));
                complain(&description);
            }
            Self::Object(mut upload) => {
                upload::finish(&mut upload, received)?;
                let _ = print(format!("{}/{}\n", upload.location, upload.name));
                complain(&description);
            }
            Self::Stdout { .. } => {
                io::stdout().lock().flush().map_err(|error| stdout_failed(&error))?;
                complain(&description);
            }
        }
        Ok(())
    }

    /// Names a single checked file, without printing a summary.
    pub(super) fn finish_file(self, received: &Received) -> Result<(), Failed> {
        match self {
            Self::File(file) => file.finish().map(drop),
            Self::Series(_) | Self::Object(_) | Self::Stdout { .. } => self.finish(received),
        }
    }

    pub(super) fn abandon(self) {
        match self {
            Self::File(file) | Self::Series(file) => file.abandon(),
            Self::Object(upload) => upload::abandon(&upload),
            Self::Stdout { .. } => {}
        }
    }
}

fn stdout_failed(error: &io::Error) -> Failed {
    Failed::not_executed(format!("standard output: {error}"))
}
