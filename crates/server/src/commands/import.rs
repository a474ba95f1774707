//! `IMPORT`: the commands with which `quorate import` reserves databases while it copies a running server.

use bytes::Bytes;
use quorate_cutover::Phase;
use quorate_frontend::Client as State;
use quorate_replica::command::{Operation, SessionId};
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::migrations::{MigrationStep, RunName, TEXT_BYTES_MAX, UserCopy};
use quorate_replica::machine::users::DEFAULT_USER;

use super::{Call, CommandError, Outcome, acl, identity, is_word, table};

/// `IMPORT MOVE` has this word instead of the name of the next phase when a migration ends.
const END: &str = "end";

/// `IMPORT MOVE …`: performs one [`MigrationStep`].
pub(super) fn take_step(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let words = &call.arguments[2..];
    let text = |word: &Bytes| {
        let is_text = word.len() <= TEXT_BYTES_MAX && std::str::from_utf8(word).is_ok();
        if is_text {
            Ok(word.clone())
        } else {
            Err(CommandError::err("a text of a migration is too long, or not UTF-8"))
        }
    };
    let run = |words: &[Bytes]| {
        Ok::<_, CommandError>(RunName {
            number: number(&words[0])?,
            by: text(&words[1])?,
            source: text(&words[2])?,
        })
    };
    let (cluster, step) = match words {
        [word] if is_word(word, "look") => (None, MigrationStep::Look),
        [word, rest @ ..] if is_word(word, "begin") && matches!(rest.len(), 4 | 5) => {
            let replaces = match rest.get(4) {
                Some(word) if !is_word(word, "replace") => return Err(CommandError::Syntax),
                word => word.is_some(),
            };
            let SessionId { cluster, key: session } = session(call)?;
            let (run, databases) = (run(rest)?, databases(&rest[3])?);
            (Some(cluster), MigrationStep::Begin { session, run, databases, replaces })
        }
        [word, it, after, rest @ ..] if is_word(word, "join") && rest.len() == 3 => {
            let SessionId { cluster, key: session } = session(call)?;
            let (it, after) = (number(it)?, number(after)?);
            (Some(cluster), MigrationStep::Join { session, number: it, after, run: run(rest)? })
        }
        [word, it, run, from, next, added, rest @ ..] if is_word(word, "change") && rest.len() < 2 => {
            let next = if is_word(next, END) { None } else { Some(phase(next)?) };
            let (it, run, from, databases) = (number(it)?, number(run)?, phase(from)?, databases(added)?);
            let note = rest.first().map(text).transpose()?;
            (None, MigrationStep::Change { number: it, run, from, next, databases, note })
        }
        [word, after, run, rest @ ..] if is_word(word, "exit") => {
            let closes = match rest {
                [] => None,
                [word] if is_word(word, "open") || is_word(word, "closed") => Some(is_word(word, "closed")),
                _ => return Err(CommandError::Syntax),
            };
            (None, MigrationStep::Exit { after: number(after)?, run: number(run)?, closes })
        }
        [word, rest @ ..] if is_word(word, "user") => (None, MigrationStep::User(user_copy(call, rest)?)),
        _ => return Err(CommandError::Syntax),
    };
    let step = LoggedWrite::Migration(Box::new(step));
    Ok(Outcome::ask(match cluster {
        Some(cluster) => Operation::InSession(cluster, step),
        None => Operation::Write(step),
    }))
}

/// The words after `IMPORT MOVE USER`: `move run phase name`, and then `DELETE` or `SET version [rule …]`.
fn user_copy(call: &mut Call<'_>, words: &[Bytes]) -> Result<UserCopy, CommandError> {
    let [it, run, expected, name, action, rest @ ..] = words else { return Err(CommandError::Syntax) };
    let (it, run, phase) = (number(it)?, number(run)?, phase(expected)?);
    let text = std::str::from_utf8(name).ok().filter(|text| text.len() <= TEXT_BYTES_MAX);
    let text = text.ok_or_else(|| CommandError::err("the name of the user is too long, or not UTF-8"))?;
    let (command, content) = match rest {
        [] if is_word(action, "delete") && name == DEFAULT_USER => {
            return Err(CommandError::err("The 'default' user cannot be removed"));
        }
        [] if is_word(action, "delete") => ("deluser", None),
        [version, rules @ ..] if is_word(action, "set") => {
            let version = u32::try_from(number(version)?).map_err(|_| CommandError::NotAnInteger)?;
            ("setuser", Some((version, rules)))
        }
        _ => return Err(CommandError::Syntax),
    };
    // Check the permission for `ACL`, too. Otherwise, the permission to import would be enough to get every
    // other permission.
    let spec = table::subcommand(b"acl", command.as_bytes()).expect("the table has this command").spec;
    if !identity::still_allows(call, spec, &[]) {
        call.check_users()?;
        return Err(CommandError::Text(format!(
            "NOPERM copying this user needs the permission for 'acl|{command}'"
        )));
    }
    let content = match content {
        Some((version, rules)) => Some((version, acl::checked_rules(call, name, rules)?)),
        None => None,
    };
    call.audit(format_args!("ACL {} {}", command.to_uppercase(), name.escape_ascii()));
    Ok(UserCopy { number: it, run, phase, name: text.to_owned(), content })
}

fn phase(word: &Bytes) -> Result<Phase, CommandError> {
    std::str::from_utf8(word).ok().and_then(Phase::named).ok_or(CommandError::Syntax)
}

/// The session of this connection, through which the import will write.
fn session(call: &Call<'_>) -> Result<SessionId, CommandError> {
    let session = call.server.clients.states().get(call.client.id).and_then(State::session);
    session.ok_or_else(|| CommandError::err("this works only in a session, after SESSION USE"))
}

fn number(word: &Bytes) -> Result<u64, CommandError> {
    std::str::from_utf8(word).ok().and_then(|word| word.parse().ok()).ok_or(CommandError::NotAnInteger)
}

/// Parses a bit mask of databases.
fn databases(word: &Bytes) -> Result<u16, CommandError> {
    number(word)?.try_into().map_err(|_| CommandError::NotAnInteger)
}
