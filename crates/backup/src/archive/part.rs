//! A part of an archive: entries of the log, in one file. All numbers are little-endian:
//!
//! | at | bytes | field |
//! |---|---|---|
//! | 0 | 8 | `QRTPART` and the version of the format: 1 |
//! | 8 | 16 | cluster id |
//! | 24 | 8, 8 | position before the first entry: term, index |
//! | 40 | 8, 8 | position of the last entry; the same if there is none |
//! | 56 | 8 | replicated time in ms: everything that was acknowledged before is in this part, or in those before |
//! | 64 | 8 | digest of the state after the last entry; 0 if it is not known |
//! | 72 | 8 | bytes of the entries |
//! | 80 | 4 | CRC-32C of all other bytes |
//! | 84 | 4 | 1 if the entries are encrypted, otherwise 0 |
//! | 88 | … | the entries ([`entry_bytes`]), compressed as one frame of Zstandard, and then perhaps encrypted by a command |

use anyhow::{Context as _, bail};
use quorate_raft::{Entry, Index, Position, Term};
use quorate_storage::{ClusterId, entry_bytes};

use super::filter::Filter;

const MAGIC: &[u8; 7] = b"QRTPART";
const FORMAT: u8 = 1;
const BYTES_AT: usize = 72;
const CHECKSUM_AT: usize = 80;
const HEAD_BYTES: usize = 88;
/// The most bytes of entries in one part. A single entry can have up to 32 MiB.
const ENTRIES_BYTES_MAX: u64 = 64 << 20;
/// The compression level of Zstandard. Higher compression levels take much more time to save a few percent.
const COMPRESSION_LEVEL: i32 = 3;

/// The content of one part, with the fields of its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) cluster: ClusterId,
    pub(crate) after: Position,
    pub(crate) last: Position,
    pub(crate) until_ms: u64,
    pub(crate) digest: Option<u64>,
    /// The entries, encoded as in the log of a server.
    pub(crate) entries: Vec<u8>,
}

impl Part {
    pub(crate) fn encode(&self, encrypt: Option<&Filter>) -> anyhow::Result<Vec<u8>> {
        let mut file = MAGIC.to_vec();
        file.push(FORMAT);
        file.extend_from_slice(&self.cluster.get().to_le_bytes());
        let positions = [self.after, self.last].map(|position| [position.term.0, position.index.0]);
        let numbers = [self.until_ms, self.digest.unwrap_or_default(), self.entries.len() as u64];
        for number in positions.as_flattened().iter().chain(&numbers) {
            file.extend_from_slice(&number.to_le_bytes());
        }
        file.extend_from_slice(&[0; 4]);
        file.extend_from_slice(&u32::from(encrypt.is_some()).to_le_bytes());
        let compressed = zstd::bulk::compress(&self.entries, COMPRESSION_LEVEL)?;
        file.extend(encrypt.map_or(Ok(compressed.clone()), |encrypt| encrypt.run(&compressed))?);
        let checksum = checksum(&file);
        file[CHECKSUM_AT..CHECKSUM_AT + 4].copy_from_slice(&checksum.to_le_bytes());
        Ok(file)
    }

    pub(crate) fn decode(file: &[u8], decrypt: Option<&Filter>) -> anyhow::Result<Self> {
        let part = Self::head(file)?;
        let bytes = number_at(file, BYTES_AT);
        if bytes > ENTRIES_BYTES_MAX {
            bail!("its entries have {bytes} bytes, and {ENTRIES_BYTES_MAX} are allowed");
        }
        let content = &file[HEAD_BYTES..];
        let entries = match (number_at(file, CHECKSUM_AT) >> 32, decrypt) {
            (0, _) => zstd::bulk::decompress(content, bytes as usize)?,
            (_, Some(decrypt)) => zstd::bulk::decompress(&decrypt.run(content)?, bytes as usize)?,
            (_, None) => bail!("it is encrypted: --decrypt names the command that decrypts it"),
        };
        if entries.len() as u64 != bytes {
            bail!("its entries have another length than recorded");
        }
        Ok(Self { entries, ..part })
    }

    /// Checks a file, and returns everything except for its entries.
    pub(crate) fn head(file: &[u8]) -> anyhow::Result<Self> {
        if file.len() < HEAD_BYTES || &file[..7] != MAGIC {
            bail!("it is not a part of an archive, or it was truncated");
        }
        if file[7] != FORMAT {
            bail!("it has format {}, and this binary reads format {FORMAT}: use a newer version", file[7]);
        }
        let recorded = u32::from_le_bytes(file[CHECKSUM_AT..CHECKSUM_AT + 4].try_into()?);
        if recorded != checksum(file) {
            bail!("it is damaged or truncated: its checksum is wrong");
        }
        let position = |at: usize| Position::new(Term(number_at(file, at)), Index(number_at(file, at + 8)));
        let cluster =
            ClusterId::new(u128::from_le_bytes(file[8..24].try_into()?)).context("it has no cluster")?;
        let digest = Some(number_at(file, 64)).filter(|digest| *digest > 0);
        let (after, last, until_ms) = (position(24), position(40), number_at(file, 56));
        Ok(Self { cluster, after, last, until_ms, digest, entries: Vec::new() })
    }

    pub(crate) fn parse_entries(&self) -> anyhow::Result<Vec<Entry>> {
        let entries = entry_bytes::parse(&self.entries).map_err(anyhow::Error::msg)?;
        let mut last = self.after;
        for entry in &entries {
            if entry.position.index != last.index.next() {
                bail!("an entry is missing after {last}");
            }
            last = entry.position;
        }
        if last != self.last {
            bail!("it ends at {last}, and not at {}", self.last);
        }
        Ok(entries)
    }
}

fn number_at(file: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(file[at..at + 8].try_into().expect("8 bytes"))
}

fn checksum(file: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&file[..CHECKSUM_AT]), &file[CHECKSUM_AT + 4..])
}

#[cfg(test)]
mod tests {
    use quorate_raft::Payload;

    use super::*;

    fn part() -> Part {
        let position = |index| Position::new(Term(3), Index(index));
        let mut entries = Vec::new();
        for index in 8..=90 {
            let payload = Payload::Data(format!("payload {index}").into());
            entry_bytes::put(&mut entries, &Entry { position: position(index), payload });
        }
        let cluster = ClusterId::new(7).unwrap();
        Part { cluster, after: position(7), last: position(90), until_ms: 1_000, digest: Some(5), entries }
    }

    #[test]
    fn a_part_is_read_as_it_was_written() {
        let part = part();
        let read = Part::decode(&part.encode(None).unwrap(), None).unwrap();
        assert_eq!(read, part);
        assert_eq!(read.parse_entries().unwrap().len(), 83);
    }

    #[test]
    fn only_the_right_command_decrypts_it() {
        let filter = |command: &str| Filter(command.to_owned());
        let file = part().encode(Some(&filter("base64"))).unwrap();
        assert_eq!(Part::head(&file).unwrap(), Part { entries: Vec::new(), ..part() });
        assert!(Part::decode(&file, None).unwrap_err().to_string().contains("--decrypt"));
        Part::decode(&file, Some(&filter("cat"))).unwrap_err();
        Part::decode(&file, Some(&filter("false"))).unwrap_err();
        let back = filter("base64 --decode");
        assert_eq!(Part::decode(&file, Some(&back)).unwrap(), part());
    }

    #[test]
    fn every_damage_is_found() {
        let file = part().encode(None).unwrap();
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 0x20;
            Part::decode(&damaged, None).unwrap_err();
            Part::decode(&file[..at], None).unwrap_err();
        }
    }
}
