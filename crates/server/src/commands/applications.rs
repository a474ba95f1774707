//! `ACL ADDUSER`, with which `quorate databases add` gives an application its user and its database.

use bytes::Bytes;
use quorate_keyspace::commands::memory_size;
use quorate_keyspace::{DATABASES, DatabaseLimits, ErrorText};
use quorate_replica::command::Operation;
use quorate_replica::machine::applications::Application;
use quorate_replica::machine::entry::LoggedWrite;

use super::{Call, CommandError, Outcome, acl, identity, integer, is_word, table};

/// `ACL ADDUSER username index maxmemory policy version [rule …]`.
pub(super) fn add(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    // A user whose rules forbid `ACL SETUSER` by its name must not get every permission through this command.
    let set_user = table::subcommand(b"acl", b"setuser").expect("the table has this command").spec;
    if !identity::still_allows(call, set_user, &[]) {
        call.check_users()?;
        return Err(CommandError::Text("NOPERM adding a user needs the permission for 'acl|setuser'".into()));
    }
    let wrong = |error: ErrorText| CommandError::Text(error.text().to_owned());
    let name = call.argument(2);
    let database = u8::try_from(integer(&call.arguments[3])?).ok().filter(|it| usize::from(*it) < DATABASES);
    let database = database.ok_or_else(|| wrong(ErrorText::DatabaseOutOfRange))?;
    let bytes_max = memory_size(call.argument(4)).ok_or_else(|| wrong(ErrorText::InvalidMemory))?;
    let policy = match call.argument(5) {
        word if is_word(word, "default") => None,
        word => Some(String::from_utf8_lossy(word).parse().map_err(|_| wrong(ErrorText::InvalidPolicy))?),
    };
    let users_version = integer(&call.arguments[6])?.cast_unsigned();
    let mut rules = acl::checked_rules(call, name, &call.arguments[7..])?;
    rules.push(format!("db={database}").into());
    call.audit(format_args!("ACL ADDUSER {} {database}", name.escape_ascii()));
    let limits = DatabaseLimits { bytes_max, policy };
    let application =
        Application { name: Bytes::copy_from_slice(name), rules, database, limits, users_version };
    Ok(Outcome::ask(Operation::Write(LoggedWrite::AddApplication(Box::new(application)))))
}
