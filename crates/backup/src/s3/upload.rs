//! A multipart upload. The file appears under its name once all parts are uploaded.

use std::io::Read;
use std::sync::Arc;

use anyhow::Context as _;

use super::Location;

/// The size of a part, which is kept in memory. A store requires at least 5 MiB for every part but the last.
const PART_BYTES: usize = 8 << 20;
/// The most parts that a store accepts. Larger files have larger parts.
const PARTS_MAX: u64 = 10_000;

pub(crate) struct Upload {
    pub(crate) location: Arc<Location>,
    pub(crate) name: String,
    id: String,
    /// The tags (`ETag` values) of the uploaded parts.
    tags: Vec<String>,
    part: Vec<u8>,
    part_bytes: usize,
}

impl Upload {
    pub(crate) fn begin(location: &Arc<Location>, name: String) -> anyhow::Result<Self> {
        let (location, id) = (Arc::clone(location), location.begin(&name)?);
        Ok(Self { location, name, id, tags: Vec::new(), part: Vec::new(), part_bytes: PART_BYTES })
    }

    /// Announces the size of the file, so that the parts are large enough.
    pub(crate) fn expect(&mut self, bytes: u64) {
        let needed = usize::try_from(bytes.div_ceil(PARTS_MAX)).unwrap_or(usize::MAX);
        self.part_bytes = needed.max(PART_BYTES);
    }

    /// Adds everything that the source has.
    pub(crate) fn write(&mut self, mut source: impl Read) -> anyhow::Result<()> {
        loop {
            let free = (self.part_bytes - self.part.len()) as u64;
            let read = source.by_ref().take(free).read_to_end(&mut self.part);
            read.with_context(|| self.name.clone())?;
            if self.part.len() < self.part_bytes {
                return Ok(());
            }
            self.put()?;
        }
    }

    /// Uploads the last part. An empty file needs one part too.
    pub(crate) fn put_rest(&mut self) -> anyhow::Result<()> {
        if self.part.is_empty() && !self.tags.is_empty() { Ok(()) } else { self.put() }
    }

    fn put(&mut self) -> anyhow::Result<()> {
        let number = u16::try_from(self.tags.len() + 1).context("the backup has too many parts")?;
        self.tags.push(self.location.put(&self.name, &self.id, number, &self.part)?);
        self.part.clear();
        Ok(())
    }

    /// Puts the parts together, and returns the tag of the file.
    pub(crate) fn complete(&self) -> anyhow::Result<String> {
        self.location.complete(&self.name, &self.id, &self.tags)
    }

    /// Deletes the parts.
    pub(crate) fn abort(&self) -> anyhow::Result<()> {
        self.location.abort(&self.name, &self.id)
    }
}
