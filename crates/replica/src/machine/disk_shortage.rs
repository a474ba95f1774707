//! The reason for which a leader refuses a write that may add data: a disk is full. The refusal is stored in
//! the log, so that all servers give the same answer.

use std::fmt;
use std::str;

use bytes::{BufMut, BytesMut};
use quorate_raft::NodeId;

use crate::bytes_read::{Malformed, Reader};

/// The most bytes of a directory name in an error. Longer names are cut at the front.
pub const FOLDER_BYTES_MAX: usize = 64;
/// The text that replaces the beginning of a name that was cut.
const CUT: &str = "…";

/// The most bytes of an encoded `DiskShortage`.
pub(crate) const SHORTAGE_BYTES_MAX: usize = 3 * 8 + 4 + FOLDER_BYTES_MAX;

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
    /// The server's data directory, shortened by [`folder_name`].
    pub folder: Box<str>,
}

/// Cuts the name of a directory to [`FOLDER_BYTES_MAX`].
pub fn folder_name(folder: &str) -> Box<str> {
    if folder.len() <= FOLDER_BYTES_MAX {
        return folder.into();
    }
    let least = folder.len() + CUT.len() - FOLDER_BYTES_MAX;
    let from = (least..=folder.len()).find(|at| folder.is_char_boundary(*at)).unwrap_or(folder.len());
    format!("{CUT}{}", &folder[from..]).into()
}

impl DiskShortage {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.server.get());
        put_room(out, self.free, self.reserve, &self.folder);
    }

    pub(crate) fn parse(reader: &mut Reader) -> Result<Self, Malformed> {
        let server = NodeId::new(reader.u64()?).ok_or(Malformed("the disk of node 0"))?;
        let (free, reserve, folder) = parse_room(reader)?;
        Ok(Self { server, free, reserve, folder })
    }
}

pub(crate) fn put_room(out: &mut BytesMut, free: u64, reserve: u64, folder: &str) {
    out.put_u64_le(free);
    out.put_u64_le(reserve);
    out.put_u32_le(u32::try_from(folder.len()).expect("a folder's name is cut"));
    out.put_slice(folder.as_bytes());
}

pub(crate) fn parse_room(reader: &mut Reader) -> Result<(u64, u64, Box<str>), Malformed> {
    let (free, reserve, folder) = (reader.u64()?, reader.u64()?, reader.bytes()?);
    if folder.len() > FOLDER_BYTES_MAX {
        return Err(Malformed("a directory's name is too long"));
    }
    let folder = str::from_utf8(&folder).map_err(|_| Malformed("a directory's name is not text"))?;
    Ok((free, reserve, folder.into()))
}

impl fmt::Display for DiskShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { server, free, reserve, folder } = self;
        write!(
            f,
            "OOM disk full: {free} bytes are free for the folder {folder} of server {server}, but \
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
        let folder = folder_name(&"ä".repeat(100));
        let shortage = DiskShortage { server, free: 1, reserve: u64::MAX, folder };
        let mut out = BytesMut::new();
        shortage.encode(&mut out);
        assert!(out.len() <= SHORTAGE_BYTES_MAX);
        assert_eq!(DiskShortage::parse(&mut Reader::new(out.freeze())), Ok(shortage));
    }

    #[test]
    fn a_long_name_is_cut_at_the_front() {
        assert_eq!(&*folder_name("/var/lib/quorate"), "/var/lib/quorate");
        for length in 60..80 {
            let name = folder_name(&format!("{}end", "ä".repeat(length)));
            assert!(name.len() <= FOLDER_BYTES_MAX && name.len() > FOLDER_BYTES_MAX - 3, "{name}");
            assert!(name.starts_with(CUT) && name.ends_with("äend"), "{name}");
        }
    }
}
