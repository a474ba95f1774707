//! The directory or the bucket with backups or an archive. A file gets its name only when it is complete.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail};

use crate::s3::{Location, Upload};

pub(crate) enum Place {
    Directory(PathBuf),
    Bucket(Arc<Location>),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(directory) => directory.display().fmt(f),
            Self::Bucket(location) => location.fmt(f),
        }
    }
}

impl Place {
    pub(crate) fn open(text: &str) -> anyhow::Result<Self> {
        if Location::is_meant(text) {
            return Ok(Self::Bucket(Arc::new(Location::open(text)?)));
        }
        let directory = PathBuf::from(text);
        if !directory.is_dir() {
            bail!("{text} is not a directory: create it first");
        }
        Ok(Self::Directory(directory))
    }

    /// The names of all files.
    pub(crate) fn names(&self) -> anyhow::Result<Vec<String>> {
        match self {
            Self::Directory(directory) => {
                names_in(directory).and_then(Iterator::collect).with_context(|| self.to_string())
            }
            Self::Bucket(location) => location.list(""),
        }
    }

    /// The path or the address of a file.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        match self {
            Self::Directory(directory) => directory.join(name),
            Self::Bucket(location) => PathBuf::from(format!("{location}/{name}")),
        }
    }

    pub(crate) fn reader<'a>(&'a self, name: &'a str) -> anyhow::Result<Box<dyn Read + 'a>> {
        Ok(match self {
            Self::Directory(directory) => Box::new(
                File::open(directory.join(name)).with_context(|| self.path(name).display().to_string())?,
            ),
            Self::Bucket(location) => Box::new(location.read(name, None)?),
        })
    }

    pub(crate) fn read(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let read = self.reader(name)?.read_to_end(&mut bytes);
        read.with_context(|| self.path(name).display().to_string())?;
        Ok(bytes)
    }

    /// Stores a file whose size is `bytes`. The file is durable when this returns.
    pub(crate) fn store(&self, name: &str, source: impl Read, bytes: u64) -> anyhow::Result<()> {
        match self {
            Self::Directory(directory) => store_in(directory, name, &format!("{name}.part"), source),
            Self::Bucket(location) => {
                let mut upload = Upload::begin(location, name.to_owned())?;
                upload.expect(bytes);
                let stored =
                    upload.write(source).and_then(|()| upload.put_rest()).and_then(|()| upload.complete());
                if stored.is_err() {
                    // If the abort fails too, a lifecycle rule of the bucket can delete the uploaded parts.
                    let _ = upload.abort();
                }
                stored.map(drop)
            }
        }
    }

    pub(crate) fn delete(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Self::Directory(directory) => {
                fs::remove_file(directory.join(name)).with_context(|| name.to_owned())
            }
            Self::Bucket(location) => location.delete(name),
        }
    }
}

/// The names of all files in a directory.
pub(crate) fn names_in(directory: &Path) -> io::Result<impl Iterator<Item = io::Result<String>>> {
    Ok(fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())))
}

/// Stores a file in a directory, under the name `part` until it is complete. The file is durable when this
/// returns.
pub(crate) fn store_in(
    directory: &Path,
    name: &str,
    part: &str,
    mut source: impl Read,
) -> anyhow::Result<()> {
    let part = directory.join(part);
    let mut options = File::options();
    let file = options.write(true).create(true).truncate(true).mode(0o600).open(&part);
    let stored = file.and_then(|mut file| {
        io::copy(&mut source, &mut file)?;
        file.sync_all()?;
        fs::rename(&part, directory.join(name))?;
        File::open(directory)?.sync_all()
    });
    if stored.is_err() {
        // Free the room for other files. If this fails too, the next attempt replaces the file.
        let _ = fs::remove_file(&part);
    }
    stored.with_context(|| part.display().to_string())
}
