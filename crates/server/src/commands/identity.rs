//! Checks whether a client may run a command.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;
use quorate_frontend::{Kind, Mode};
use quorate_keyspace::indexes::NAME_BYTES_MAX;
use quorate_keyspace::spec::Function;
use quorate_keyspace::{Categories, DATABASES, DatabaseSet, Flags, Spec};
use quorate_replica::machine::users::{Action, Lacks, User};
use quorate_replica::replica::{ConnectionId, Replica};
use quorate_sockets::listener::is_local;
use tracing::info;

use super::{Call, CommandError, session, table};
use crate::clients::client::Client;
use crate::server::Server;
use crate::users::denials::{Denial, Reason};

impl Call<'_> {
    /// Logs an action together with the client and the user that perform it.
    pub(super) fn audit(&self, what: impl std::fmt::Display) {
        let user = self.client.identity.name().escape_ascii();
        info!(name: "audit", "client {} as user {user}: {what}", self.client.address);
    }

    /// Records a denial for `ACL LOG`.
    pub(super) fn note_denial(&self, reason: Reason, object: Vec<u8>, user: &[u8]) {
        let client = self.client.describe(Instant::now(), 0, &self.server.clients.states());
        let denial = Denial::new((reason, object), user, (self.client.address, client), self.is_collecting());
        // A relay sends `DBSIZE` as its health check, up to twice a second, even if its user may not run it.
        if reason == Reason::Login || !self.arguments[0].eq_ignore_ascii_case(b"dbsize") {
            self.server.users.denials.warn(&denial);
        }
        self.server.users.denials.note(denial);
    }
}

/// Whether this client may do more than log in.
pub(crate) fn is_known(server: &Server, client: &mut Client) -> bool {
    let needs_no_password =
        server.config.no_passwords || is_trusted(server, (client.address, client.local_address));
    client.identity.is_valid(&server.users.current()) && (needs_no_password || client.identity.has_password())
}

/// Fails if the client may not run this command. The replica checks the command inside `ONCE`, because a
/// client must get the stored reply if that command has run before.
pub(super) fn authorize(call: &mut Call<'_>, spec: &Spec) -> Result<(), CommandError> {
    if spec.has(Flags::NO_LOGIN) {
        return Ok(());
    }
    let (users, id) = (call.server.users.current(), call.client.id);
    let identity = &mut call.client.identity;
    let has_logged_in = identity.has_logged_in;
    let (is_owner, has_password) = (identity.is_owner(), identity.has_password());
    let user = match identity.user(&users) {
        Some(user) => user,
        None if has_logged_in => return Err(CommandError::LoginLost),
        None => return Err(not_logged_in(call)),
    };
    if !is_owner {
        check_admin(call.server)?;
    }
    if !has_password
        && !call.server.config.no_passwords
        && !is_trusted(call.server, (call.client.address, call.client.local_address))
    {
        call.check_loaded()?;
        call.check_users()?;
        if users.changes() > 0 {
            return Err(CommandError::Text(NO_PASSWORD.to_owned()));
        }
        let (address, data) = (call.client.address, call.server.config.data.display());
        call.server.clients.log.warn(format_args!(
            "refused client {address}, because this cluster has no passwords yet. Run `quorate users passwd admin --data {data}`"
        ));
        return Err(CommandError::Text(NO_PASSWORDS.to_owned()));
    }
    // Administrative commands are refused until this server knows the current users. `MEMBERS` is exempt,
    // because the leader answers that command, and the leader knows the users.
    let is_private = spec.has(Flags::ADMIN) && !spec.has(Flags::BY_LEADER);
    if is_private && !is_owner && !call.server.replica.knows_users() {
        return Err(match call.server.replica.loading() {
            Some(loading) => CommandError::loading(loading.percent()),
            None => not_yet(call.server, USERS_UNKNOWN),
        });
    }
    let mut denied = check_in(user, spec, call.arguments, || database_of(call.server, id));
    if denied.is_err() && session::is_implied(user, spec, call.arguments) {
        denied = Ok(());
    }
    drop(users);
    if denied.is_err() {
        call.check_users()?;
    }
    let (reason, object) = match denied {
        Ok(()) => {
            if spec.has(Flags::AUDITED) {
                call.audit(audited(spec, call.arguments));
            }
            return Ok(());
        }
        Err(Denied::Command) => (Reason::Command, spec.name.as_bytes().to_vec()),
        Err(Denied::Database(number)) => (Reason::Database, number.to_string().into_bytes()),
        Err(Denied::Key(key)) => (Reason::Key, key),
        Err(Denied::Channel(channel)) => (Reason::Channel, channel),
    };
    let mut text = refusal(reason, &object, call.client.identity.name(), spec);
    // A client selects the database of its URL, or else stays in database 0.
    let is_of_url = || spec.name == "select" || object == b"0" && database_of(call.server, id) == 0;
    if reason == Reason::Database && is_of_url() {
        text += ". Name the user's database at the end of the URL, or with SELECT";
    }
    call.note_denial(reason, object, call.client.identity.name());
    Err(CommandError::Text(text))
}

/// The error reply for a user who lacks the permission for `object`.
fn refusal(reason: Reason, object: &[u8], user: &[u8], spec: &Spec) -> String {
    let user = user.escape_ascii();
    match reason {
        Reason::Database => {
            format!("NOPERM No permissions to access database {} as user {user}", object.escape_ascii())
        }
        Reason::Key => "NOPERM No permissions to access a key".to_owned(),
        Reason::Channel => "NOPERM No permissions to access a channel".to_owned(),
        Reason::Command | Reason::Login => {
            format!("NOPERM User {user} has no permissions to run the '{}' command", spec.name)
        }
    }
}

/// The command in an audit line. Arguments can be secret, except for the names of indexes and aliases.
fn audited(spec: &Spec, arguments: &[Bytes]) -> String {
    // A command with a fixed number of arguments has only names.
    let count = if spec.has(Flags::USES_INDEXES) { (spec.arity - 1).max(1) as usize } else { 0 };
    let names = arguments
        .iter()
        .skip(1)
        .take(count)
        .map(|name| name[..name.len().min(NAME_BYTES_MAX)].escape_ascii());
    names.fold(spec.name.replace('|', " ").to_uppercase(), |line, name| format!("{line} {name}"))
}

/// The error for a client that has no valid user.
#[cold]
fn not_logged_in(call: &Call<'_>) -> CommandError {
    let certified = call.client.identity.certified_user();
    let is_known =
        || certified.map_or(Ok(()), |_| call.check_loaded().and_then(|()| check_admin(call.server)));
    if let Err(error) = is_known().and_then(|()| call.check_users()) {
        return error;
    }
    let Some(user) = certified else {
        return CommandError::Text("NOAUTH Authentication required.".to_owned());
    };
    call.note_denial(Reason::Login, b"certificate".to_vec(), user);
    CommandError::Text(format!(
        "NOAUTH the client certificate names the user {}, which does not exist or is switched off",
        user.escape_ascii()
    ))
}

/// With `--admin-password-file`, fails until the first user exists. Otherwise, any client could create a user
/// first.
pub(crate) fn check_admin(server: &Server) -> Result<(), CommandError> {
    let is_missing = server.config.admin_password_file.is_some() && server.users.current().changes() == 0;
    if is_missing { Err(not_yet(server, NO_ADMIN_YET)) } else { Ok(()) }
}

/// The error of a server that does not know the users yet. If the server is not a member of a cluster,
/// waiting does not help, so the error includes the cause.
fn not_yet(server: &Server, error: &str) -> CommandError {
    let why = server.replica.get().as_ref().and_then(Replica::why_not_member);
    CommandError::Text(why.map_or_else(|| error.to_owned(), |why| format!("{error}. The cause: {why}")))
}

/// Disconnects subscribers, monitors and tracking clients that lack the permission for their messages. Called
/// when the users have changed, or when the client `only` has subscribed.
pub(crate) fn check_subscribers(server: &Server, only: Option<ConnectionId>) {
    let (clients, users) = (server.clients.states(), server.users.current());
    let one = only.and_then(|id| Some((id, clients.channels().of_client(id)?)));
    let all = only.is_none().then(|| clients.channels().subscribers());
    for (id, subscriptions) in one.into_iter().chain(all.into_iter().flatten()) {
        let Some(connection) = server.clients.connections.get(id) else { continue };
        let allows = |user: &User, kind: Kind| {
            let channels: Vec<&[u8]> = subscriptions.names(kind).map(|name| &name[..]).collect();
            let action = Action {
                name: kind.commands()[0],
                categories: Categories::PUBSUB.and(Categories::SLOW),
                first_argument: channels.first().copied(),
                channels: &channels,
                has_patterns: kind == Kind::Pattern,
                databases: DatabaseSet::NONE,
            };
            channels.is_empty() || user.check(&action, &[]).is_ok()
        };
        let caller = connection.client().identity.caller();
        let is_allowed = users.still_allow(&caller, |user| Kind::ALL.iter().all(|kind| allows(user, *kind)));
        if !is_allowed {
            connection.kill();
        }
    }
    if only.is_some() {
        return;
    }
    let monitors = clients.monitors().iter().map(|id| (*id, "monitor"));
    let trackers = clients.tracking().clients().map(|(id, tracker)| {
        // With `BCAST`, the client learns the names of all keys, as with `SCAN` in every database.
        (id, if tracker.mode == Mode::Prefixes { "scan" } else { "client|tracking" })
    });
    for (id, name) in monitors.chain(trackers) {
        let Some(connection) = server.clients.connections.get(id) else { continue };
        let spec = table::command(name.as_bytes()).expect("a command").spec;
        let caller = connection.client().identity.caller();
        if !users.still_allow(&caller, |user| check(user, spec, &[]).is_ok()) {
            connection.kill();
        }
    }
}

/// Whether the client may run this command, which is not the current command: for example, a command that was
/// queued in a transaction.
pub(super) fn still_allows(call: &mut Call<'_>, spec: &Spec, arguments: &[Bytes]) -> bool {
    let users = call.server.users.current();
    let user = call.client.identity.user(&users);
    user.is_some_and(|user| check(user, spec, arguments).is_ok())
}

/// Whether the client needs neither TLS nor a password, because it runs on this machine. Behind a proxy that
/// other machines can reach, a local connection proves nothing: it may come from that proxy.
pub(crate) fn is_trusted(server: &Server, (client, reached): (SocketAddr, SocketAddr)) -> bool {
    is_local(client, reached) && !server.config.is_behind_open_proxy()
}

const NO_ADMIN_YET: &str = "TRYAGAIN the user admin is being created (--admin-password-file); not executed";
const NO_PASSWORD: &str = "NOAUTH log in with a password: users without one can connect only through 127.0.0.1 on the machine of a \
                           server";
const NO_PASSWORDS: &str = "NOAUTH this cluster has no passwords yet, so it answers only clients on its own machines. Run \
                            `quorate users passwd admin --data DIR` on a server, and log in as admin; or start the \
                            servers with --no-passwords";
const USERS_UNKNOWN: &str = "TRYAGAIN this server does not know the current permissions yet, because it has had no contact \
                             with a leader since its start; not executed";

/// Why a user may not run a command.
pub(super) enum Denied {
    Command,
    /// The user may not access the database with this number.
    Database(u8),
    /// The user may not access this key.
    Key(Vec<u8>),
    /// The user may not access this channel.
    Channel(Vec<u8>),
}

/// The database in which the next command of this client runs.
pub(super) fn database_of(server: &Server, client: ConnectionId) -> u8 {
    server.clients.states().get(client).map_or(0, quorate_frontend::Client::next_database)
}

/// Whether a user may run this command in every database.
pub(super) fn check(user: &User, spec: &Spec, arguments: &[Bytes]) -> Result<(), Denied> {
    // The selected database matters only for a command that uses it, and the server's own commands do not.
    let count = if matches!(spec.run, Function::Server) { 1 } else { DATABASES as u8 };
    (0..count).try_for_each(|database| check_in(user, spec, arguments, || database))
}

/// Whether a user may run this command in one database. Most users may do everything, so `database` is called
/// only if it matters.
pub(super) fn check_in(
    user: &User,
    spec: &Spec,
    arguments: &[Bytes],
    database: impl FnOnce() -> u8,
) -> Result<(), Denied> {
    if user.may_do_everything() || spec.has(Flags::NO_LOGIN) {
        return Ok(());
    }
    let (name, categories) = (spec.name, spec.categories());
    let rest = arguments.get(spec.names()..).unwrap_or_default();
    let rest: Vec<&[u8]> = rest.iter().map(|argument| &argument[..]).collect();
    let keys = spec.needs(&rest);
    let channels = match spec.sends {
        Some(_) => rest.get(..1).unwrap_or_default(),
        None if spec.has(Flags::RECEIVES) => &rest[..],
        None => &[],
    };
    let has_patterns = spec.has(Flags::HAS_PATTERNS);
    let first_argument = rest.first().copied();
    let databases = spec.databases(database(), &rest);
    let action = Action { name, categories, first_argument, channels, has_patterns, databases };
    user.check(&action, &keys).map_err(|lacks| match lacks {
        Lacks::Command => Denied::Command,
        Lacks::Database(number) => Denied::Database(number),
        Lacks::Key(at) => Denied::Key(keys[at].0.to_vec()),
        Lacks::Channel(at) => Denied::Channel(channels[at].to_vec()),
    })
}
