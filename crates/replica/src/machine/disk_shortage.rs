//! The reason for which a leader refuses a write that may add data: a disk is full. The refusal is stored in
//! the log, so that all servers give the same answer.

use std::fmt;
use std::str;

use bytes::{BufMut, BytesMut};
use quorate_raft::NodeId;

use crate::bytes_read::{Malformed, Reader};

/// The most bytes of a directory name in an error. Longer names are cut at the front.
pub const DIRECTORY_BYTES_MAX: usize = 64;
/// The text that replaces the beginning of a name that was cut.
const CUT: &str = "…";

/// The most bytes of an encoded `DiskShortage`.
pub(crate) const SHORTAGE_BYTES_MAX: usize = 3 * 8 + 4 + DIRECTORY_BYTES_MAX;

/// The full disk of the leader, or of a server that is needed for a majority.
///
/// Encoding, little-endian: node id of the server (8), free bytes (8), reserve in bytes (8), length of the
/// directory's name (4), the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskShortage {
    /// The server.
    pub server: NodeId,
    /// Free bytes.
    pub free: u64,
    /// `--disk-reserve` of that server, in bytes.
    pub reserve: u64,
    /// The server's data directory, shortened by [`directory_name`].
    pub directory: Box<str>,
}

/// Cuts the name of a directory to [`DIRECTORY_BYTES_MAX`].
pub fn directory_name(directory: &str) -> Box<str> {
    if directory.len() <= DIRECTORY_BYTES_MAX {
        return directory.into();
    }
    let least = directory.len() + CUT.len() - DIRECTORY_BYTES_MAX;
    let from =
        (least..=directory.len()).find(|at| directory.is_char_boundary(*at)).unwrap_or(directory.len());
    format!("{CUT}{}", &directory[from..]).into()
}

impl DiskShortage {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.server.get());
        put_room(out, self.free, self.reserve, &self.directory);
    }

    pub(crate) fn parse(reader: &mut Reader) -> Result<Self, Malformed> {
        let server = NodeId::new(reader.u64()?).ok_or(Malformed("the disk of node 0"))?;
        let (free, reserve, directory) = parse_room(reader)?;
        Ok(Self { server, free, reserve, directory })
    }
}

pub(crate) fn put_room(out: &mut BytesMut, free: u64, reserve: u64, directory: &str) {
    out.put_u64_le(free);
    out.put_u64_le(reserve);
    out.put_u32_le(u32::try_from(directory.len()).expect("a folder's name is cut"));
    out.put_slice(directory.as_bytes());
}

pub(crate) fn parse_room(reader: &mut Reader) -> Result<(u64, u64, Box<str>), Malformed> {
    let (free, reserve, directory) = (reader.u64()?, reader.u64()?, reader.bytes()?);
    if directory.len() > DIRECTORY_BYTES_MAX {
        return Err(Malformed("a directory's name is too long"));
    }
    let directory = str::from_utf8(&directory).map_err(|_| Malformed("a directory's name is not text"))?;
    Ok((free, reserve, directory.into()))
}

impl fmt::Display for DiskShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { server, free, reserve, directory } = self;
        write!(
            f,
            "OOM disk full: {free} bytes are free for the folder {directory} of server {server}, but \
             --disk-reserve is {reserve} bytes; not executed, free some space there or delete some data",
            server = server.get()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_survives_a_round_trip() {
        let server = NodeId::new(3).unwrap();
        let directory = directory_name(&"ä".repeat(100));
        let shortage = DiskShortage { server, free: 1, reserve: u64::MAX, directory };
        let mut out = BytesMut::new();
        shortage.encode(&mut out);
        assert!(out.len() <= SHORTAGE_BYTES_MAX);
        assert_eq!(DiskShortage::parse(&mut Reader::new(out.freeze())), Ok(shortage));
    }

    #[test]
    fn a_long_name_is_cut_at_the_front() {
        assert_eq!(&*directory_name("/var/lib/quorate"), "/var/lib/quorate");
        for length in 60..80 {
            let name = directory_name(&format!("{}end", "ä".repeat(length)));
            assert!(name.len() <= DIRECTORY_BYTES_MAX && name.len() > DIRECTORY_BYTES_MAX - 3, "{name}");
            assert!(name.starts_with(CUT) && name.ends_with("äend"), "{name}");
        }
    }
}
