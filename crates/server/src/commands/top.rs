//! `LATENCY TOP`: what has caused the work of this server's group in the last second.

use std::time::Instant;

use quorate_basis::top::{Row, Top};
use quorate_keyspace::{Access, DATABASES, Permissions as _, commands};
use quorate_replica::machine::users::User;

use super::{Call, CommandError, Outcome, servers};
use crate::figures::work::{NAME_BYTES_MAX, ROWS_MAX};
use crate::peers::reports::Heard;
use crate::problem::Kind;
use crate::watch::diagnosis::diagnose;
use crate::watch::{monitor, top};

/// Stands for a key that the user may not read.
const HIDDEN: &str = "(hidden)";

pub(super) fn top(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let server = call.server;
    let status = server.replica.status();
    let was_asked = top::is_asked(server);
    server.figures.work.asked_at.set(Some(Instant::now()));
    if !was_asked {
        monitor::report(server);
    }
    let mut all = Top::default();
    top::of_servers(server, &status).into_iter().for_each(|of_server| all.add(of_server));
    all.truncate(ROWS_MAX);
    all.servers.sort_by(|one, other| one.address.cmp(&other.address));
    let is_owner = call.client.identity.is_owner();
    let user = call.client.identity.user(&server.users.current()).cloned();
    for row in &mut all.keys {
        if !is_owner && !user.as_ref().is_some_and(|user| may_read(user, row)) {
            HIDDEN.clone_into(&mut row.name);
        }
        row.key.clear();
    }
    all.causes = all.find_causes();
    let own = diagnose(server, &status).into_iter().map(|it| (it.kind.name().to_owned(), it.text));
    let others = server.peers.reports.all().into_values().filter(Heard::takes_part);
    let problems = own.chain(others.flat_map(|it| it.report.problems).map(|it| (it.name, it.text)));
    let slowing =
        problems.filter(|(name, _)| [Kind::WritesPaced.name(), Kind::DiskSlow.name()].contains(&&**name));
    all.causes.extend(slowing.map(|(name, text)| format!("{name}: {text}.")));
    servers::answer(call, &all)
}

/// If the name is cut, the user must be able to read all keys that begin like it.
fn may_read(user: &User, row: &Row) -> bool {
    let get = commands::find(&[&b"get"[..], b""]).expect("the table has this command");
    let access = Access { reads: true, writes: false, begins: row.key.len() >= NAME_BYTES_MAX };
    let database = row.database.filter(|it| usize::from(*it) < DATABASES);
    database.is_some_and(|database| user.allows_keys(get, &[&row.key], database, &[(&row.key, access)]))
}
