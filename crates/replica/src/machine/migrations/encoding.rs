//! The encoding of the migrations in a snapshot. All numbers are little-endian, and a text has 4 bytes for
//! its length.
//!
//! | part | fields |
//! |---|---|
//! | head | used databases (2), number of migrations (1) |
//! | each migration | these fields of [`Migration`]: `number`, `since_ms`, `run`, `heard_ms` (8 each), `databases` (2), `phase`, `home`, `was_complete` (1 each), `by`, `source`, `note` (texts); then the number of sessions (4), their keys (8 and 4 each) |
//! | `Exit`; only if a migration to another cluster has begun, or if the next part is present | the run that migrates to the other cluster (8), whether this cluster is closed (1) |
//! | users, if any migration has copied one; since format level 12 | for each migration: number of users (4), then the name and the version (4) of each |

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_cutover::{Migration, Phase, UserVersions};
use quorate_keyspace::DATABASES;
use quorate_keyspace::keyspace::Imported;

use super::users::COPIED_USERS_MAX;
use super::{Exit, Known, MOVES_WITHOUT_DATABASES_MAX, Migrations, TEXT_BYTES_MAX, WRITERS_MAX, text};
use crate::bytes_read::{Malformed, Reader};
use crate::command::SessionKey;
use crate::machine::users::USER_NAME_BYTES_MAX;

/// The largest encoding of one migration, without its users.
const MIGRATION_BYTES_MAX: usize = 64 + 3 * (4 + TEXT_BYTES_MAX) + WRITERS_MAX * 12;
/// The largest encoding of all migrations. Each database belongs to at most one migration.
pub(crate) const MIGRATIONS_BYTES_MAX: u64 = ((DATABASES + MOVES_WITHOUT_DATABASES_MAX) * MIGRATION_BYTES_MAX
    + COPIED_USERS_MAX * (8 + USER_NAME_BYTES_MAX)
    + 32) as u64;

impl Migrations {
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u16_le(self.used.0);
        out.put_u8(u8::try_from(self.all.len()).expect("their number is limited"));
        for Known { it, writers, .. } in &self.all {
            [it.number, it.since_ms, it.run, it.heard_ms]
                .into_iter()
                .for_each(|number| out.put_u64_le(number));
            out.put_u16_le(it.databases);
            out.put_slice(&[it.phase as u8, it.home, u8::from(it.was_complete)]);
            for text in [&it.by, &it.source, &it.note] {
                put_text(&mut out, text);
            }
            out.put_u32_le(u32::try_from(writers.len()).expect("there are few"));
            for writer in writers {
                out.put_u64_le(writer.index);
                out.put_u32_le(writer.ordinal);
            }
        }
        let has_users = self.all.iter().any(|known| !known.users.is_empty());
        if has_users || self.exit != Exit::default() {
            self.exit.put(&mut out);
        }
        for Known { users, .. } in self.all.iter().filter(|_| has_users) {
            out.put_u32_le(u32::try_from(users.len()).expect("their number is limited"));
            for (name, version) in users {
                put_text(&mut out, name);
                out.put_u32_le(*version);
            }
        }
        out.freeze()
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
        let used = Imported(reader.u16()?);
        let mut all = Vec::new();
        for _ in 0..reader.u8()? {
            let [number, since_ms, run, heard_ms] =
                [reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?];
            let databases = reader.u16()?;
            let phase = Phase::numbered(reader.u8()?).ok_or(Malformed("a migration has an unknown phase"))?;
            let (home, was_complete) = (reader.u8()?, reader.u8()? != 0);
            let [by, source, note] = [text(reader.bytes()?)?, text(reader.bytes()?)?, text(reader.bytes()?)?];
            let mut writers = BTreeSet::new();
            for _ in 0..reader.u32()? {
                writers.insert(SessionKey { index: reader.u64()?, ordinal: reader.u32()? });
            }
            let it = Migration {
                number,
                phase,
                since_ms,
                run,
                by,
                heard_ms,
                databases,
                home,
                was_complete,
                source,
                note,
            };
            all.push(Known { it, writers, users: UserVersions::new() });
        }
        let exit = Exit::parse(&mut reader)?;
        if !reader.is_at_end() {
            for Known { users, .. } in &mut all {
                for _ in 0..reader.u32()? {
                    users.insert(text(reader.bytes()?)?, reader.u32()?);
                }
            }
        }
        reader.end()?;
        Ok(Self { all, used, exit })
    }
}

fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u32_le(u32::try_from(text.len()).expect("texts are bounded"));
    out.put_slice(text.as_bytes());
}
