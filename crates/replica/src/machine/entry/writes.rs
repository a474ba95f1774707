//! Encodes and decodes the writes of a bundle. The header of `entry.rs` has a table of the format.

mod migrations;

use bytes::{BufMut, Bytes, BytesMut};

use super::{LoggedWrite, OnceName, REFUSED_PLAIN_BYTES_MAX, UserWrite};
use crate::bytes_read::{Malformed, Reader};
use crate::command::{Seq, SessionKey};
use crate::machine::applications::Application;
use crate::machine::backup_records::{BackupEvent, BackupNote};
use crate::machine::disk_shortage::DiskShortage;
use crate::machine::splits;
use crate::machine::users::{Caller, Login, USER_NAME_BYTES_MAX, UserChange};

/// Bytes of a buffer that many encoded writes share. Writes are allocated and freed in order, and one
/// allocation for each write would cost more than its encoding.
const ROOM_BYTES: usize = 64 << 10;
const WRITE_PLAIN: u8 = 1;
const WRITE_ONCE: u8 = 16;
const WRITE_OPEN_SESSION: u8 = 17;
const WRITE_CLOSE_SESSION: u8 = 18;
const WRITE_KEEP_ALIVE: u8 = 19;
const WRITE_REFUSED: u8 = 20;
const WRITE_DISCARD_ONCE: u8 = 21;
const WRITE_OF_USER: u8 = 22;
const WRITE_SET_USER: u8 = 23;
const WRITE_DELETE_USERS: u8 = 24;
const WRITE_SKIPPED: u8 = 25;
const WRITE_EXTEND_SESSION: u8 = 26;
const WRITE_COUNTED: u8 = 27;
const WRITE_DISCARD_COUNTED: u8 = 28;
const WRITE_JOIN_IMPORT: u8 = 29;
const WRITE_END_IMPORT: u8 = 30;
const WRITE_MIGRATION: u8 = 31;
const WRITE_NOTE_ARCHIVE: u8 = 40;
const WRITE_FORGET_ARCHIVE: u8 = 41;
const WRITE_FOLLOWING: u8 = 42;
const WRITE_DISCARD_FOLLOWING: u8 = 43;
const WRITE_ROUTED: u8 = 44;
const WRITE_SPLIT: u8 = 45;
const WRITE_NOTE_BACKUP: u8 = 46;
const WRITE_ADD_APPLICATION: u8 = 47;
/// The byte that says who has given a refused or skipped write its sequence number in a client's session: the
/// client (`ONCE`), or a server after `SESSION USE` (`COUNTED`, `FOLLOWING`). `NO_ONCE` means that the write
/// has no client session.
const NO_ONCE: u8 = 0;
const ONCE: u8 = 1;
const COUNTED: u8 = 2;
const FOLLOWING: u8 = 3;
/// The kinds for a command that the client has numbered, that a server has numbered, and that also follows
/// another command.
type Kinds = [u8; 3];
const RUNS: Kinds = [WRITE_ONCE, WRITE_COUNTED, WRITE_FOLLOWING];
const DISCARDS: Kinds = [WRITE_DISCARD_ONCE, WRITE_DISCARD_COUNTED, WRITE_DISCARD_FOLLOWING];
const NAMES: Kinds = [ONCE, COUNTED, FOLLOWING];
/// The most bytes that identify the user of a write.
const CALLER_BYTES_MAX: usize = 1 + 1 + USER_NAME_BYTES_MAX + 8 + 8;
/// The bytes that say by how many splits a write was routed.
const ROUTED_BYTES: usize = 2;
/// The most bytes of a refused write.
const REFUSED_BYTES_MAX: usize = REFUSED_PLAIN_BYTES_MAX + 12 + 8 + 8 + 4 + 4;

pub(super) fn parse_session(reader: &mut Reader) -> Result<SessionKey, Malformed> {
    Ok(SessionKey { index: reader.u64()?, ordinal: reader.u32()? })
}

/// Encodes one write of the default user ([`Caller::default`]).
pub fn encode_write(write: &LoggedWrite) -> Bytes {
    encode_write_of(&Caller::default(), write)
}

/// Encodes one write.
pub fn encode_write_of(caller: &Caller, write: &LoggedWrite) -> Bytes {
    let mut out = BytesMut::with_capacity(write_length_hint(caller, write));
    put_caller(&mut out, caller);
    put_write(&mut out, write);
    out.freeze()
}

/// Encodes one write into `room`, a buffer that many writes share.
pub(crate) fn encode_write_in(room: &mut BytesMut, caller: &Caller, write: &LoggedWrite) -> Bytes {
    let bytes = write_length_hint(caller, write);
    if bytes > ROOM_BYTES / 4 {
        // A large write gets its own allocation, which is freed together with the write.
        return encode_write_of(caller, write);
    }
    if room.capacity() < bytes {
        room.reserve(ROOM_BYTES);
    }
    put_caller(room, caller);
    put_write(room, write);
    room.split().freeze()
}

fn put_caller(out: &mut BytesMut, caller: &Caller) {
    if let Some(splits @ 1..) = caller.splits() {
        out.put_slice(&[WRITE_ROUTED, splits]);
    }
    if caller.is_first() {
        return;
    }
    let Login { user, checked, password } = caller.login();
    out.put_u8(WRITE_OF_USER);
    out.put_u8(u8::try_from(user.len()).expect("names of users have at most 255 bytes"));
    out.put_slice(user);
    out.put_u64_le(*checked);
    out.put_u64_le(*password);
}

fn put_texts(out: &mut BytesMut, texts: &[Bytes]) {
    out.put_u32_le(u32::try_from(texts.len()).expect("a write is bounded far below 4 GiB"));
    for text in texts {
        put_text(out, text);
    }
}

fn put_text(out: &mut BytesMut, text: &Bytes) {
    out.put_u32_le(u32::try_from(text.len()).expect("a write is bounded far below 4 GiB"));
    out.put_slice(text);
}

fn put_write(out: &mut BytesMut, write: &LoggedWrite) {
    match write {
        LoggedWrite::Plain(command) => {
            out.put_u8(WRITE_PLAIN);
            command.encode(out);
        }
        LoggedWrite::Once { session, seq, acknowledged, is_counted, follows, command } => {
            put_numbers(out, RUNS, *session, (*seq, *acknowledged), (*is_counted, *follows));
            command.encode(out);
        }
        LoggedWrite::DiscardOnce { session, seq, acknowledged, is_counted, follows } => {
            put_numbers(out, DISCARDS, *session, (*seq, *acknowledged), (*is_counted, *follows));
        }
        LoggedWrite::OpenSession { ttl_ms } => {
            out.put_u8(WRITE_OPEN_SESSION);
            out.put_u64_le(ttl_ms.unwrap_or(0));
        }
        LoggedWrite::CloseSession { session } => {
            out.put_u8(WRITE_CLOSE_SESSION);
            put_session(out, *session);
        }
        LoggedWrite::ExtendSession { session } => {
            out.put_u8(WRITE_EXTEND_SESSION);
            put_session(out, *session);
        }
        LoggedWrite::ChangeUsers(UserChange::Set { name, rules, is_first }) => {
            out.put_u8(WRITE_SET_USER);
            out.put_u8(u8::from(*is_first));
            put_text(out, name);
            put_texts(out, rules);
        }
        LoggedWrite::ChangeUsers(UserChange::Delete(names)) => {
            out.put_u8(WRITE_DELETE_USERS);
            put_texts(out, names);
        }
        LoggedWrite::JoinImport { session, number, databases } => {
            out.put_u8(WRITE_JOIN_IMPORT);
            put_session(out, *session);
            out.put_u64_le(*number);
            out.put_u16_le(*databases);
        }
        LoggedWrite::EndImport { number } => {
            out.put_u8(WRITE_END_IMPORT);
            out.put_u64_le(*number);
        }
        LoggedWrite::Migration(step) => {
            out.put_u8(WRITE_MIGRATION);
            migrations::put(out, step);
        }
        LoggedWrite::NoteArchive { stored_ms } => {
            out.put_u8(WRITE_NOTE_ARCHIVE);
            out.put_u64_le(*stored_ms);
        }
        LoggedWrite::AddApplication(application) => put_application(out, application),
        LoggedWrite::NoteBackup(note) => put_backup_note(out, *note),
        LoggedWrite::ForgetArchive => out.put_u8(WRITE_FORGET_ARCHIVE),
        LoggedWrite::Split(step) => {
            out.put_u8(WRITE_SPLIT);
            splits::steps::put(out, step);
        }
        LoggedWrite::KeepAlive => out.put_u8(WRITE_KEEP_ALIVE),
        LoggedWrite::Refused { shortage, once } => {
            out.put_u8(WRITE_REFUSED);
            shortage.encode(out);
            put_once(out, once.as_ref());
        }
        LoggedWrite::Skipped { once } => {
            out.put_u8(WRITE_SKIPPED);
            put_once(out, once.as_ref());
        }
    }
}

fn write_length_hint(caller: &Caller, write: &LoggedWrite) -> usize {
    let of_caller = if caller.is_first() { 0 } else { CALLER_BYTES_MAX };
    ROUTED_BYTES
        + of_caller
        + match write {
            LoggedWrite::Plain(command) => 1 + command.bytes(),
            LoggedWrite::Once { command, .. } => 33 + command.bytes(),
            LoggedWrite::DiscardOnce { .. } | LoggedWrite::JoinImport { .. } => 33,
            LoggedWrite::OpenSession { .. }
            | LoggedWrite::CloseSession { .. }
            | LoggedWrite::ExtendSession { .. }
            | LoggedWrite::EndImport { .. }
            | LoggedWrite::NoteArchive { .. }
            | LoggedWrite::ForgetArchive
            | LoggedWrite::KeepAlive => 13,
            LoggedWrite::ChangeUsers(_)
            | LoggedWrite::AddApplication(_)
            | LoggedWrite::Migration(_)
            | LoggedWrite::NoteBackup(_)
            | LoggedWrite::Split(_) => 256,
            LoggedWrite::Refused { .. } | LoggedWrite::Skipped { .. } => REFUSED_BYTES_MAX,
        }
}

fn put_once(out: &mut BytesMut, once: Option<&OnceName>) {
    let Some(&OnceName { session, seq, acknowledged, is_counted, follows, checksum }) = once else {
        return out.put_u8(NO_ONCE);
    };
    put_numbers(out, NAMES, session, (seq, acknowledged), (is_counted, follows));
    out.put_u32_le(checksum);
}

/// Encodes one of these kinds, and the numbers of a command in its session.
fn put_numbers(
    out: &mut BytesMut,
    [once, counted, following]: Kinds,
    session: SessionKey,
    (seq, acknowledged): (Seq, Seq),
    (is_counted, follows): (bool, u32),
) {
    let kind = match (is_counted, follows) {
        (false, _) => once,
        (true, 0) => counted,
        (true, _) => following,
    };
    out.put_u8(kind);
    put_session(out, session);
    out.put_u64_le(seq.0);
    out.put_u64_le(acknowledged.0);
    if kind == following {
        out.put_u32_le(follows);
    }
}

/// The inverse of [`put_numbers`], after the byte with the kind. The checksum is left at 0.
fn parse_numbers(kind: u8, [once, _, following]: Kinds, reader: &mut Reader) -> Result<OnceName, Malformed> {
    let (session, seq, acknowledged) = (parse_session(reader)?, Seq(reader.u64()?), Seq(reader.u64()?));
    if acknowledged >= seq {
        return Err(Malformed("a command at or below the floor it carries"));
    }
    let follows = if kind == following { reader.u32()? } else { 0 };
    Ok(OnceName { session, seq, acknowledged, is_counted: kind != once, follows, checksum: 0 })
}

fn put_session(out: &mut BytesMut, session: SessionKey) {
    out.put_u64_le(session.index);
    out.put_u32_le(session.ordinal);
}

/// Decodes a write. `caller` is the caller of the previous write: consecutive writes usually have the same
/// user, and then share one allocation.
pub(super) fn parse(reader: &mut Reader, caller: &mut Caller) -> Result<UserWrite, Malformed> {
    let (splits, kind) = match reader.u8()? {
        WRITE_ROUTED => (Some(reader.u8()?), reader.u8()?),
        kind => (None, kind),
    };
    let is_of_user = kind == WRITE_OF_USER;
    let found = if is_of_user { parse_caller(reader)? } else { Caller::default() }.routed_by(splits);
    if found != *caller {
        *caller = found;
    }
    let kind = if is_of_user { reader.u8()? } else { kind };
    Ok(UserWrite { caller: caller.clone(), write: parse_write(kind, reader)? })
}

fn parse_caller(reader: &mut Reader) -> Result<Caller, Malformed> {
    let length = reader.u8()?.into();
    let user = reader.take(length)?[..].into();
    Ok(Caller::new(Login { user, checked: reader.u64()?, password: reader.u64()? }))
}

fn parse_texts(reader: &mut Reader) -> Result<Vec<Bytes>, Malformed> {
    (0..reader.u32()?).map(|_| reader.bytes()).collect()
}

fn parse_write(kind: u8, reader: &mut Reader) -> Result<LoggedWrite, Malformed> {
    match kind {
        WRITE_ONCE | WRITE_COUNTED | WRITE_FOLLOWING => {
            let OnceName { session, seq, acknowledged, is_counted, follows, .. } =
                parse_numbers(kind, RUNS, reader)?;
            Ok(LoggedWrite::Once {
                session,
                seq,
                acknowledged,
                is_counted,
                follows,
                command: reader.command()?,
            })
        }
        WRITE_DISCARD_ONCE | WRITE_DISCARD_COUNTED | WRITE_DISCARD_FOLLOWING => {
            let OnceName { session, seq, acknowledged, is_counted, follows, .. } =
                parse_numbers(kind, DISCARDS, reader)?;
            Ok(LoggedWrite::DiscardOnce { session, seq, acknowledged, is_counted, follows })
        }
        WRITE_OPEN_SESSION => {
            let ttl_ms = reader.u64()?;
            Ok(LoggedWrite::OpenSession { ttl_ms: (ttl_ms != 0).then_some(ttl_ms) })
        }
        WRITE_CLOSE_SESSION => Ok(LoggedWrite::CloseSession { session: parse_session(reader)? }),
        WRITE_EXTEND_SESSION => Ok(LoggedWrite::ExtendSession { session: parse_session(reader)? }),
        WRITE_SET_USER => {
            let is_first = reader.u8()? != 0;
            let (name, rules) = (reader.bytes()?, parse_texts(reader)?);
            Ok(LoggedWrite::ChangeUsers(UserChange::Set { name, rules, is_first }))
        }
        WRITE_DELETE_USERS => Ok(LoggedWrite::ChangeUsers(UserChange::Delete(parse_texts(reader)?))),
        WRITE_JOIN_IMPORT => {
            let (session, number) = (parse_session(reader)?, reader.u64()?);
            Ok(LoggedWrite::JoinImport { session, number, databases: reader.u16()? })
        }
        WRITE_END_IMPORT => Ok(LoggedWrite::EndImport { number: reader.u64()? }),
        WRITE_MIGRATION => Ok(LoggedWrite::Migration(Box::new(migrations::parse(reader)?))),
        WRITE_NOTE_ARCHIVE => Ok(LoggedWrite::NoteArchive { stored_ms: reader.u64()? }),
        WRITE_ADD_APPLICATION => parse_application(reader).map(Box::new).map(LoggedWrite::AddApplication),
        WRITE_NOTE_BACKUP => parse_backup_note(reader).map(LoggedWrite::NoteBackup),
        WRITE_FORGET_ARCHIVE => Ok(LoggedWrite::ForgetArchive),
        WRITE_SPLIT => Ok(LoggedWrite::Split(splits::steps::parse(reader)?)),
        WRITE_KEEP_ALIVE => Ok(LoggedWrite::KeepAlive),
        WRITE_REFUSED => {
            Ok(LoggedWrite::Refused { shortage: DiskShortage::parse(reader)?, once: parse_once(reader)? })
        }
        WRITE_SKIPPED => Ok(LoggedWrite::Skipped { once: parse_once(reader)? }),
        WRITE_PLAIN => Ok(LoggedWrite::Plain(reader.command()?)),
        _ => Err(Malformed("an unknown kind of write")),
    }
}

fn parse_once(reader: &mut Reader) -> Result<Option<OnceName>, Malformed> {
    match reader.u8()? {
        NO_ONCE => Ok(None),
        kind @ (ONCE | COUNTED | FOLLOWING) => {
            let name = parse_numbers(kind, NAMES, reader)?;
            Ok(Some(OnceName { checksum: reader.u32()?, ..name }))
        }
        _ => Err(Malformed("a refused write of an unknown kind")),
    }
}

fn put_application(out: &mut BytesMut, application: &Application) {
    out.put_slice(&[WRITE_ADD_APPLICATION, application.database]);
    out.put_slice(&application.limits.to_bytes());
    out.put_u64_le(application.users_version);
    put_text(out, &application.name);
    put_texts(out, &application.rules);
}

fn parse_application(reader: &mut Reader) -> Result<Application, Malformed> {
    let database = Some(reader.u8()?).filter(|number| usize::from(*number) < quorate_keyspace::DATABASES);
    let limits = quorate_keyspace::DatabaseLimits::parse(reader.u8()?, reader.u64()?);
    Ok(Application {
        database: database.ok_or(Malformed("an unknown database"))?,
        limits: limits.ok_or(Malformed("an unknown eviction policy"))?,
        users_version: reader.u64()?,
        name: reader.bytes()?,
        rules: parse_texts(reader)?,
    })
}

fn put_backup_note(out: &mut BytesMut, note: BackupNote) {
    out.put_slice(&[WRITE_NOTE_BACKUP, note.event as u8]);
    out.put_u64_le(note.time_ms);
    out.put_u64_le(note.age_ms_max.unwrap_or(u64::MAX));
}

fn parse_backup_note(reader: &mut Reader) -> Result<BackupNote, Malformed> {
    let event = *BackupEvent::ALL.get(usize::from(reader.u8()?)).ok_or(Malformed("an unknown note"))?;
    Ok(BackupNote {
        event,
        time_ms: reader.u64()?,
        age_ms_max: Some(reader.u64()?).filter(|ms| *ms < u64::MAX),
    })
}
