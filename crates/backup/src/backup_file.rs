//! Reads a backup, or another snapshot file, without changing that file. Also writes a state to a new file.

use std::fs::{DirBuilder, File};
use std::io::{self, BufReader, Read, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail};
use quorate_basis::file_disk::FileDisk;
use quorate_basis::progress::Progress;
use quorate_basis::wording::plural;
use quorate_keyspace::Placement;
use quorate_replica::{Loader, Machine};
use quorate_storage::{SnapshotError, SnapshotFile, SnapshotWriter};

use super::place::Place;
use super::s3::Location;

/// The most bytes that are downloaded at once.
const READ_BYTES: usize = 1 << 20;

/// Opens the file, and checks only its header. A file in a bucket is downloaded first.
pub fn open(path: &Path) -> anyhow::Result<SnapshotFile> {
    if let Some(place) = path.to_str().filter(|text| Location::is_meant(text)) {
        return download(place);
    }
    let (Some(directory), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str()))
    else {
        bail!("not a file");
    };
    if !path.is_file() {
        bail!("no such file");
    }
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    Ok(SnapshotFile::open_named(&FileDisk::open_existing(directory)?, name)?)
}

/// Lets `write` create a backup in a temporary directory, which is then removed. The open file stays
/// readable.
pub fn temporary(write: impl FnOnce(&Path) -> anyhow::Result<SnapshotFile>) -> anyhow::Result<SnapshotFile> {
    let directory = std::env::temp_dir().join(format!("quorate-{:016x}", getrandom::u64()?));
    let advice = || format!("{}; TMPDIR can name another directory", directory.display());
    DirBuilder::new().mode(0o700).create(&directory).with_context(advice)?;
    let file = write(&directory);
    std::fs::remove_dir_all(&directory).with_context(advice)?;
    file
}

/// Writes a state to a new file in this directory, as a server writes its snapshots.
pub fn write(machine: &Machine, directory: &Path) -> anyhow::Result<SnapshotFile> {
    let snapshot = machine.snapshot();
    let disk = Arc::new(FileDisk::open(directory)?);
    let mut writer = SnapshotWriter::create(disk, snapshot.cluster(), snapshot.position())?;
    let digest = snapshot.digest();
    for block in snapshot.blocks() {
        writer.block(&block)?;
    }
    Ok(writer.finish(digest)?)
}

/// Stores a durable copy of an open backup, which only its owner can read.
pub fn copy(file: &SnapshotFile, path: &Path) -> anyhow::Result<()> {
    struct Source<'a>(&'a SnapshotFile, u64);

    impl Read for Source<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let piece = self.0.read_at(self.1, buffer.len()).map_err(io::Error::other)?;
            buffer[..piece.len()].copy_from_slice(&piece);
            self.1 += piece.len() as u64;
            Ok(piece.len())
        }
    }

    let (directory, name) = path.parent().zip(path.file_name()).context("not a file")?;
    let source = BufReader::with_capacity(READ_BYTES, Source(file, 0));
    Place::Directory(directory.to_owned()).store(&name.to_string_lossy(), source, file.bytes())
}

fn download(place: &str) -> anyhow::Result<SnapshotFile> {
    let (location, name) = Location::of_file(place)?;
    temporary(|directory| {
        let advice = || format!("{}; TMPDIR can name another directory", directory.display());
        let path = directory.join(&name);
        let mut file = File::create(&path).with_context(advice)?;
        let mut reader = location.read(&name, None)?;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let count = reader.read(&mut buffer).with_context(|| place.to_owned())?;
            if count == 0 {
                return open(&path);
            }
            file.write_all(&buffer[..count]).with_context(advice)?;
        }
    })
}

/// Reads every byte and builds the state. Checks all checksums, and the digest of the state.
pub fn load(file: &SnapshotFile, progress: &mut Progress<'_>) -> anyhow::Result<Machine> {
    load_while(file, progress, &mut |_| Ok(()))
}

/// Like [`load`], but ends as soon as `may_go_on` fails, which gets the bytes that have been read.
pub fn load_while(
    file: &SnapshotFile,
    progress: &mut Progress<'_>,
    may_go_on: &mut dyn FnMut(u64) -> anyhow::Result<()>,
) -> anyhow::Result<Machine> {
    let mut reader = file.reader();
    let mut loader = Loader::new(file.cluster(), file.position());
    while let Some(block) = reader.block().map_err(describe_damage)? {
        loader.block(block)?;
        may_go_on(reader.offset())?;
        progress.at(reader.offset(), file.bytes());
    }
    loader.finish().with_context(|| format!("at the end of its {} bytes", file.bytes()))
}

/// The group whose state this file has. Reads only its beginning. `None` if that is damaged, or of an early
/// format.
pub fn placement(file: &SnapshotFile) -> Option<Placement> {
    let (mut reader, mut loader) = (file.reader(), Loader::new(file.cluster(), file.position()));
    while loader.placement().is_none() {
        loader.block(reader.block().ok()??).ok()?;
    }
    loader.placement()
}

/// Rewords a storage error for a backup, because the original text refers to a server's data directory.
pub fn describe_damage(error: SnapshotError) -> anyhow::Error {
    match error {
        SnapshotError::Damaged { file, offset, what, .. } => {
            anyhow!("{file} is damaged at offset {offset} ({what})")
        }
        error @ (SnapshotError::Disk(_)
        | SnapshotError::NewerFormat { .. }
        | SnapshotError::Foreign { .. }
        | SnapshotError::OtherOrigin { .. }) => error.into(),
    }
}

/// Describes a state in one line: its position, the number of keys, and its digests.
pub fn describe(machine: &Machine) -> String {
    let group =
        Some(machine.keyspace().placement()).filter(|it| !it.is_alone()).map(|it| format!(" of {it}"));
    format!(
        "state{} at {}: {}, digest {:016x}, data digest {:016x}",
        group.unwrap_or_default(),
        machine.applied_position(),
        plural(machine.keyspace().keys_with_foreign(), "key"),
        machine.digest(),
        machine.keyspace().data_digest(),
    )
}
