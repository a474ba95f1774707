//! The encoding of the steps of migrations. Numbers in brackets are sizes in bytes. A text begins with its
//! length (4).
//!
//! A *run* is one execution of `quorate import` or `quorate export`.
//!
//! | first byte | then |
//! |---|---|
//! | 1, look | |
//! | 2, begin | session, run, databases (2), whether it replaces keys (1) |
//! | 3, join | session, number of the migration (8), the previous run (8), run |
//! | 4, change | number of the migration, run (8 each), phase, next phase or 0 (1 each), databases (2), whether a note follows (1), the note |
//! | 5, exit | the previous run, run (8 each), 0 = as it is, 1 = open, 2 = closed (1) |
//! | 6, user; since format level 12 | number of the migration, run (8 each), phase (1), name, 0 = delete or 1 = write (1); to write: version (4), number of rules (4), the rules |
//!
//! In steps 2 and 3, a run is its number (8) and two texts: who runs it, and what identifies the source.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_cutover::Phase;

use super::{parse_session, parse_texts, put_session, put_text, put_texts};
use crate::bytes_read::{Malformed, Reader};
use crate::machine::migrations::{MigrationStep, RunName, UserCopy, text};

const LOOK: u8 = 1;
const BEGIN: u8 = 2;
const JOIN: u8 = 3;
const CHANGE: u8 = 4;
const EXIT: u8 = 5;
const USER: u8 = 6;

pub(super) fn put(out: &mut BytesMut, step: &MigrationStep) {
    match step {
        MigrationStep::Look => out.put_u8(LOOK),
        MigrationStep::Begin { session, run, databases, replaces } => {
            out.put_u8(BEGIN);
            put_session(out, *session);
            put_run(out, run);
            out.put_u16_le(*databases);
            out.put_u8(u8::from(*replaces));
        }
        MigrationStep::Join { session, number, after, run } => {
            out.put_u8(JOIN);
            put_session(out, *session);
            out.put_u64_le(*number);
            out.put_u64_le(*after);
            put_run(out, run);
        }
        MigrationStep::Change { number, run, from, next, databases, note } => {
            out.put_u8(CHANGE);
            out.put_u64_le(*number);
            out.put_u64_le(*run);
            out.put_slice(&[*from as u8, next.map_or(0, |next| next as u8)]);
            out.put_u16_le(*databases);
            out.put_u8(u8::from(note.is_some()));
            note.iter().for_each(|note| put_text(out, note));
        }
        MigrationStep::Exit { after, run, closes } => {
            out.put_u8(EXIT);
            out.put_u64_le(*after);
            out.put_u64_le(*run);
            out.put_u8(closes.map_or(0, |closes| 1 + u8::from(closes)));
        }
        MigrationStep::User(UserCopy { number, run, phase, name, content }) => {
            out.put_u8(USER);
            out.put_u64_le(*number);
            out.put_u64_le(*run);
            out.put_u8(*phase as u8);
            put_text(out, &Bytes::copy_from_slice(name.as_bytes()));
            out.put_u8(u8::from(content.is_some()));
            if let Some((version, rules)) = content {
                out.put_u32_le(*version);
                put_texts(out, rules);
            }
        }
    }
}

fn put_run(out: &mut BytesMut, run: &RunName) {
    out.put_u64_le(run.number);
    put_text(out, &run.by);
    put_text(out, &run.source);
}

pub(super) fn parse(reader: &mut Reader) -> Result<MigrationStep, Malformed> {
    Ok(match reader.u8()? {
        LOOK => MigrationStep::Look,
        BEGIN => MigrationStep::Begin {
            session: parse_session(reader)?,
            run: parse_run(reader)?,
            databases: reader.u16()?,
            replaces: reader.u8()? != 0,
        },
        JOIN => MigrationStep::Join {
            session: parse_session(reader)?,
            number: reader.u64()?,
            after: reader.u64()?,
            run: parse_run(reader)?,
        },
        CHANGE => {
            let (number, run) = (reader.u64()?, reader.u64()?);
            let unknown = Malformed("a step to an unknown phase");
            let from = Phase::numbered(reader.u8()?).ok_or(unknown)?;
            let next = match reader.u8()? {
                0 => None,
                next => Some(Phase::numbered(next).ok_or(unknown)?),
            };
            let databases = reader.u16()?;
            let note = if reader.u8()? == 0 { None } else { Some(parse_text(reader)?) };
            MigrationStep::Change { number, run, from, next, databases, note }
        }
        EXIT => {
            let (after, run, closes) = (reader.u64()?, reader.u64()?, reader.u8()?);
            MigrationStep::Exit { after, run, closes: (closes > 0).then_some(closes > 1) }
        }
        USER => {
            let (number, run) = (reader.u64()?, reader.u64()?);
            let phase =
                Phase::numbered(reader.u8()?).ok_or(Malformed("a user is copied in an unknown phase"))?;
            let name = text(reader.bytes()?)?;
            let content = if reader.u8()? == 0 { None } else { Some((reader.u32()?, parse_texts(reader)?)) };
            MigrationStep::User(UserCopy { number, run, phase, name, content })
        }
        _ => return Err(Malformed("an unknown step of a migration")),
    })
}

fn parse_run(reader: &mut Reader) -> Result<RunName, Malformed> {
    Ok(RunName { number: reader.u64()?, by: parse_text(reader)?, source: parse_text(reader)? })
}

fn parse_text(reader: &mut Reader) -> Result<Bytes, Malformed> {
    text(reader.bytes()?).map(Bytes::from)
}
