//! Reads from the beginning of a backup file which group it has. Whether a backup is complete follows only
//! from that, so the backups of all versions count, and no list of files can be wrong.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use quorate_keyspace::Placement;
use quorate_raft::Position;
use quorate_replica::Loader;
use quorate_storage::{ClusterId, StreamCheck};

use crate::old_backup;
use crate::s3::Location;

/// The most bytes that are read at once.
const READ_BYTES: u64 = 64 << 10;

/// Finds the placement in the first blocks of a snapshot.
pub(crate) struct Head {
    /// `None` once the placement is known, or a block could not be decoded.
    loader: Option<Box<Loader>>,
    pub(crate) placement: Option<Placement>,
}

impl Head {
    pub(crate) fn new(cluster: ClusterId, position: Position) -> Self {
        Self { loader: Some(Box::new(Loader::new(cluster, position))), placement: None }
    }

    pub(crate) fn take(&mut self, block: &[u8]) {
        if let Some(mut loader) = self.loader.take()
            && loader.block(block).is_ok()
        {
            self.placement = loader.placement();
            self.loader = self.placement.is_none().then_some(loader);
        }
    }
}

/// `None` if the beginning is damaged, or of a newer format.
pub(crate) fn placement_in(mut file: impl Read) -> io::Result<Option<Placement>> {
    let mut read = || {
        let mut piece = Vec::new();
        file.by_ref().take(READ_BYTES).read_to_end(&mut piece).map(|_| piece)
    };
    let mut piece = read()?;
    let Some((cluster, position)) = StreamCheck::claims_of(&piece) else { return Ok(None) };
    let mut check = StreamCheck::new("the backup", cluster, position);
    let mut head = Head::new(cluster, position);
    let mut is_early = None;
    while !piece.is_empty()
        && check
            .push_to(&piece, &mut |block| {
                is_early.get_or_insert_with(|| old_backup::is_first_block(block));
                head.take(block);
            })
            .is_ok()
        && head.loader.is_some()
    {
        piece = read()?;
    }
    Ok(head.placement.or((is_early == Some(true)).then_some(Placement::ALONE)))
}

/// Like [`placement_in`], for a file on this machine or in a bucket. Fails if the file cannot be read.
pub(crate) fn placement_at(path: &Path) -> anyhow::Result<Option<Placement>> {
    let Some(address) = path.to_str().filter(|text| Location::is_meant(text)) else {
        anyhow::ensure!(path.is_file(), "no such file");
        return Ok(placement_in(File::open(path)?)?);
    };
    let (location, name) = Location::of_file(address)?;
    Ok(placement_in(location.read(&name, None)?)?)
}
