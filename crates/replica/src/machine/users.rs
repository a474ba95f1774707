//! Users and their permissions, by the rules of Redis. They are replicated: a change is a write in the log,
//! and every server decides by the same table. This module sees only the hashes of passwords, and no
//! connections.
//!
//! A server checks a command when it arrives, with the users that it knows then. They may be outdated. So
//! each command carries a [`Caller`], and the state machine checks it again if the users have changed since.

mod compiled;
mod confinement;
mod rules;
mod selector;
mod snapshot;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_keyspace::spec::Args;
use quorate_keyspace::{Access, Call, Categories, Command, DatabaseSet, Permissions, Spec, commands, mix};
use siphasher::sip::SipHasher13;

pub use rules::{RuleError, inside, joined};
pub(crate) use rules::{level_of_categories, level_of_rules};
pub(crate) use snapshot::USERS_BYTES_MAX;

use crate::machine::entry::LoggedWrite;
use crate::machine::migrations::MigrationStep;
use quorate_keyspace::levels::{LEVEL_MAX, LEVEL_OF_IMPLIED_SESSIONS};
use selector::Selector;

/// The user of all connections that have not logged in.
pub const DEFAULT_USER: &[u8] = b"default";
/// The most bytes of the rules of one user. All servers must have the same limit, so it never changes.
const USER_BYTES_MAX: usize = 16 << 10;
/// The most bytes of the name of a user.
pub const USER_NAME_BYTES_MAX: usize = 255;

/// All users. Clones share them.
#[derive(Clone, Debug)]
pub struct Users {
    by_name: BTreeMap<Arc<[u8]>, Arc<User>>,
    /// The number of changes so far.
    changes: u64,
    /// The sum of the digests of all users.
    digest: u64,
    /// Bytes of all users as text.
    bytes: usize,
}

/// A user with permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The number of the change that created this user or changed it last.
    changed: u64,
    is_on: bool,
    /// Any password is accepted.
    needs_no_password: bool,
    /// Hashes, as text that begins with `$`.
    passwords: Vec<Arc<str>>,
    root: Selector,
    /// A command is allowed if `root` or one of these allows it completely.
    selectors: Vec<Selector>,
}

/// The user who has sent a command, and the version of the permissions with which the command was checked.
///
/// [`Caller::default`] is the caller in a cluster whose users were never changed: the default user, without a
/// password.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    login: Option<Arc<Login>>,
    /// The number of splits that the sender knew when it chose this group for the command. `None` if the
    /// sender does not route commands. In the log, `None` stands for 0.
    splits: Option<u8>,
    /// `CLIENT NO-TOUCH`. Not part of the log.
    is_no_touch: bool,
}

/// The content of a [`Caller`]: the user, the password, and the version of the permissions with which the
/// command was checked.
#[derive(Debug, PartialEq, Eq)]
pub struct Login {
    /// The name; empty for the system user who owns the server process, and may do everything.
    pub user: Arc<[u8]>,
    /// The number of changes to users when the command was checked.
    pub checked: u64,
    /// [`password_id`] of the password that the user has given; 0 without one.
    pub password: u64,
}

/// Commands that a proxy sends for its client, each paired with a second command. A user who may run the
/// second command may also run the first. Both commands have the same categories.
const SENT_BY_PROXIES: [(&str, &str); 2] = [("session|extend", "session|use"), ("script|remember", "eval")];

/// A command as permissions see it.
#[derive(Clone, Copy, Debug)]
pub struct Action<'a> {
    /// In lower case; for a subcommand `container|name`.
    pub name: &'a str,
    /// The command's categories.
    pub categories: Categories,
    /// The command's first argument after its names.
    pub first_argument: Option<&'a [u8]>,
    /// The channels to which the command sends, or to which the client subscribes.
    pub channels: &'a [&'a [u8]],
    /// The channels are patterns. The user needs a permission for exactly this pattern.
    pub has_patterns: bool,
    /// The databases that the command uses.
    pub databases: DatabaseSet,
}

/// The writes that are not commands on keys. The server's command table lists them with the same categories.
#[allow(missing_docs, reason = "the names say it")]
impl Action<'static> {
    pub const OPEN_SESSION: Self = Self::of("session|open", SESSION);
    pub const CLOSE_SESSION: Self = Self::of("session|close", SESSION);
    pub const ONCE: Self = Self::of("once", SESSION);
    pub const SET_USER: Self = Self::of("acl|setuser", ADMIN);
    pub const ADD_USER: Self = Self::of("acl|adduser", ADMIN);
    pub const BEGIN_BACKUP: Self = Self::of("backup|begin", ADMIN);
    pub const FORGET_ARCHIVE: Self = Self::of("backup|forget", ADMIN);
    pub const NOTE_BACKUP: Self = Self::of("backup|note", ADMIN);
    pub const DELETE_USERS: Self = Self::of("acl|deluser", ADMIN);
    pub const JOIN_IMPORT: Self = Self::of("import|join", ADMIN);
    pub const END_IMPORT: Self = Self::of("import|end", ADMIN);
    pub const MOVE: Self = Self::of("import|move", ADMIN);

    const fn of(name: &'static str, categories: Categories) -> Self {
        Self {
            name,
            categories,
            first_argument: None,
            channels: &[],
            has_patterns: false,
            databases: DatabaseSet::NONE,
        }
    }
}

const SESSION: Categories = Categories::WRITE.and(Categories::FAST);
const ADMIN: Categories = Categories::ADMIN.and(Categories::SLOW).and(Categories::DANGEROUS);

/// A change to the users, as the log stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserChange {
    /// Creates or changes a user.
    Set {
        /// The user's name.
        name: Bytes,
        /// The rules of `ACL SETUSER`, which [`Users::check`] validates.
        rules: Vec<Bytes>,
        /// This change creates the first user, and also disables the default user. The change then does
        /// nothing if any user was ever changed.
        is_first: bool,
    },
    /// Deletes users.
    Delete(Vec<Bytes>),
}

/// The permission that a user lacks for a command. With several selectors, the selector that passes the most
/// checks decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lacks {
    /// The permission for the command.
    Command,
    /// The permission for the database with this number.
    Database(u8),
    /// The permission for the key with this number among the keys of the command.
    Key(usize),
    /// The permission for the channel with this number.
    Channel(usize),
}

/// Takes the place of a [`password_id`] in the login of a client whose certificate names its user. It may be
/// in the log from format level 13 on.
pub const BY_CERTIFICATE: u64 = u64::MAX;

/// Identifies a stored password; never 0.
pub fn password_id(hash: &str) -> u64 {
    SipHasher13::new().hash(hash.as_bytes()).max(1)
}

impl Default for Users {
    /// Only the default user, who needs no password and may do everything.
    fn default() -> Self {
        let mut users = Self { by_name: BTreeMap::new(), changes: 0, digest: 0, bytes: 0 };
        let everything =
            User { is_on: true, needs_no_password: true, root: Selector::everything(), ..User::new() };
        users.put(DEFAULT_USER.into(), everything);
        users
    }
}

impl Users {
    /// The number of changes so far.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// A checksum of all users, equal on all servers that have applied the same entries.
    pub(crate) fn digest(&self) -> u64 {
        if self.changes == 0 { 0 } else { mix(self.digest ^ mix(self.changes)) }
    }

    /// A user by name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// All users in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &User)> {
        self.by_name.iter().map(|(name, user)| (&**name, &**user))
    }

    /// Creates or changes a user. If one of the rules is wrong, nothing changes.
    ///
    /// # Errors
    /// The first wrong rule.
    pub(crate) fn set(&mut self, name: &[u8], rules: &[impl AsRef<[u8]>]) -> Result<(), RuleError> {
        let user = self.changed(name, rules).map_err(|(_, error)| error)?;
        self.changes += 1;
        self.put(name.into(), user);
        Ok(())
    }

    /// Finds out whether these rules can be applied now.
    ///
    /// # Errors
    /// The number of the first wrong rule, and what is wrong. A number beyond the last rule means that the
    /// name is wrong, or that the rules together exceed a limit.
    pub fn check(&self, name: &[u8], rules: &[impl AsRef<[u8]>]) -> Result<(), (usize, RuleError)> {
        self.changed(name, rules).map(|_| ())
    }

    fn changed(&self, name: &[u8], rules: &[impl AsRef<[u8]>]) -> Result<User, (usize, RuleError)> {
        let all = |error| Err((rules.len(), error));
        if name.is_empty() || name.len() > USER_NAME_BYTES_MAX || rules::has_spaces(name) {
            return all(RuleError::Name);
        }
        // The time to apply the rules is quadratic in their number.
        if rules.iter().map(|rule| rule.as_ref().len()).sum::<usize>() > USER_BYTES_MAX {
            return all(RuleError::TooLong);
        }
        let mut user = self.get(name).map_or_else(User::new, |user| (**user).clone());
        for (at, rule) in rules.iter().enumerate() {
            user.apply(rule.as_ref()).map_err(|error| (at, error))?;
        }
        user.changed = self.changes + 1;
        let (before, after) = (self.get(name).map_or(0, |user| size(name, user)), size(name, &user));
        if after > before && after > USER_BYTES_MAX {
            return all(RuleError::TooLong);
        }
        if after > before && self.bytes - before + after > USERS_BYTES_MAX {
            return all(RuleError::TooMany);
        }
        Ok(user)
    }

    /// Deletes users, except the default user. Returns how many existed.
    pub(crate) fn delete(&mut self, names: &[impl AsRef<[u8]>]) -> u64 {
        let others = names.iter().map(AsRef::as_ref).filter(|name| *name != DEFAULT_USER);
        let deleted = others.filter(|name| self.take(name)).count() as u64;
        self.changes += u64::from(deleted > 0);
        deleted
    }

    fn put(&mut self, name: Arc<[u8]>, user: User) {
        self.take(&name);
        self.digest = self.digest.wrapping_add(digest(&name, &user));
        self.bytes += size(&name, &user);
        self.by_name.insert(name, Arc::new(user));
    }

    fn take(&mut self, name: &[u8]) -> bool {
        let Some((name, user)) = self.by_name.remove_entry(name) else { return false };
        self.digest = self.digest.wrapping_sub(digest(&name, &user));
        self.bytes -= size(&name, &user);
        true
    }

    /// Whether the caller's login is still valid, and `allows` permits the command. Does not call `allows` if
    /// the user has not changed since the command was checked.
    pub fn still_allow(&self, caller: &Caller, allows: impl FnOnce(&User) -> bool) -> bool {
        let Login { user, checked, password } = caller.login();
        if user.is_empty() {
            return true;
        }
        if *checked == self.changes {
            // Before the first change, no other user exists.
            return self.changes > 0 || **user == *DEFAULT_USER;
        }
        let Some(user) = self.get(user) else { return false };
        user.changed <= *checked || user.accepts(*password) && allows(user)
    }
}

impl Caller {
    /// The system user who owns the server process, and may do everything.
    pub fn owner() -> Self {
        Self::new(Login { user: Arc::default(), checked: 0, password: 0 })
    }

    /// The caller with this login.
    pub fn new(login: Login) -> Self {
        let is_first = login == **FIRST;
        Self { login: (!is_first).then(|| Arc::new(login)), ..Self::default() }
    }

    /// This caller, for a command that was routed by this number of splits.
    #[must_use]
    #[inline]
    pub fn routed_by(self, splits: Option<u8>) -> Self {
        Self { splits, ..self }
    }

    /// This caller, for a client with this mode of `CLIENT NO-TOUCH`.
    #[must_use]
    #[inline]
    pub fn with_no_touch(self, is_no_touch: bool) -> Self {
        Self { is_no_touch, ..self }
    }

    /// Whether the command counts as a use of its keys.
    pub(crate) fn touches(&self) -> bool {
        !self.is_no_touch
    }

    /// The number of splits by which the command was routed.
    #[inline]
    pub fn splits(&self) -> Option<u8> {
        self.splits
    }

    /// This caller with its check reset, so that the replica checks the permissions itself.
    #[must_use]
    pub fn unchecked(&self) -> Self {
        let Login { user, password, .. } = self.login();
        Self::new(Login { user: Arc::clone(user), checked: 0, password: *password }).routed_by(self.splits)
    }

    /// The user and password of this caller.
    #[inline]
    pub fn login(&self) -> &Login {
        self.login.as_ref().unwrap_or(&FIRST)
    }

    /// Whether this caller has the login of [`Caller::default`], which takes no room in the log.
    pub(crate) fn is_first(&self) -> bool {
        self.login.is_none()
    }
}

static FIRST: std::sync::LazyLock<Arc<Login>> =
    std::sync::LazyLock::new(|| Arc::new(Login { user: DEFAULT_USER.into(), checked: 0, password: 0 }));

impl User {
    /// A new user, who cannot log in and has no permissions.
    fn new() -> Self {
        Self {
            changed: 0,
            is_on: false,
            needs_no_password: false,
            passwords: Vec::new(),
            root: Selector::default(),
            selectors: Vec::new(),
        }
    }

    /// The number of the change that created this user or changed it last.
    pub fn changed(&self) -> u64 {
        self.changed
    }

    /// Whether the user may log in.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether any password is accepted.
    pub fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// The hashes of its passwords.
    pub fn passwords(&self) -> &[Arc<str>] {
        &self.passwords
    }

    /// Whether the user may be logged in with this password ([`password_id`]; 0 without one).
    pub fn accepts(&self, password: u64) -> bool {
        let is_right = self.needs_no_password
            || password == BY_CERTIFICATE
            || self.passwords.iter().any(|hash| password_id(hash) == password);
        self.is_on && is_right
    }

    /// Whether the user has all permissions.
    pub fn may_do_everything(&self) -> bool {
        self.root.allows_everything()
    }

    /// Whether the user may run this command with these keys.
    ///
    /// # Errors
    /// The permission that the user lacks.
    pub fn check(&self, action: &Action<'_>, keys: &[(&[u8], Access)]) -> Result<(), Lacks> {
        let mut lacks = Lacks::Command;
        for selector in std::iter::once(&self.root).chain(&self.selectors) {
            match selector.check(action, keys) {
                Ok(()) => return Ok(()),
                Err(found) => lacks = lacks.max(found),
            }
        }
        match SENT_BY_PROXIES.iter().find(|(name, _)| *name == action.name) {
            Some((_, name)) => self.check(&Action { name, ..*action }, keys),
            None => Err(lacks),
        }
    }

    /// Whether the user may run any command on the data that goes through the log, with suitable arguments.
    pub fn may_write(&self) -> bool {
        let selectors = || std::iter::once(&self.root).chain(&self.selectors);
        let mut writes = commands::all().filter(|spec| spec.is_write());
        writes.any(|spec| selectors().any(|it| it.allows_command(&Action::of(spec.name, spec.categories()))))
    }

    /// Whether the user may run a command or a whole transaction.
    pub(crate) fn allows(&self, command: &Command) -> bool {
        command.calls().iter().all(|call| self.check_call(call).is_ok())
    }

    /// Whether the user may run a write in a log of this format level.
    pub(crate) fn allows_write(&self, write: &LoggedWrite, level: u16) -> bool {
        let action = match write {
            LoggedWrite::Plain(command) | LoggedWrite::Once { command, .. } => {
                return command.calls().iter().all(|call| self.check_call_at(call, level).is_ok());
            }
            LoggedWrite::KeepAlive
            | LoggedWrite::NoteArchive { .. }
            | LoggedWrite::ExtendSession { .. }
            | LoggedWrite::Refused { .. }
            | LoggedWrite::Skipped { .. } => return true,
            // Only the owner of the server splits a group.
            LoggedWrite::Split(_) => return false,
            // Only the receiving server checks `may_write`, because its result depends on the commands that a
            // version knows. These writes change no data.
            LoggedWrite::OpenSession { .. }
            | LoggedWrite::CloseSession { .. }
            | LoggedWrite::DiscardOnce { .. }
                if level >= LEVEL_OF_IMPLIED_SESSIONS =>
            {
                return true;
            }
            LoggedWrite::OpenSession { .. } => Action::OPEN_SESSION,
            LoggedWrite::CloseSession { .. } => Action::CLOSE_SESSION,
            LoggedWrite::DiscardOnce { .. } => Action::ONCE,
            LoggedWrite::ChangeUsers(UserChange::Set { .. }) => Action::SET_USER,
            LoggedWrite::ChangeUsers(UserChange::Delete(_)) => Action::DELETE_USERS,
            LoggedWrite::AddApplication(_) => {
                let actions = [Action::ADD_USER, Action::SET_USER];
                return actions.iter().all(|action| self.check(action, &[]).is_ok());
            }
            LoggedWrite::JoinImport { .. } => Action::JOIN_IMPORT,
            LoggedWrite::EndImport { .. } => Action::END_IMPORT,
            LoggedWrite::Migration(step) if let MigrationStep::User(copy) = &**step => {
                let action = if copy.content.is_some() { Action::SET_USER } else { Action::DELETE_USERS };
                return [Action::MOVE, action].iter().all(|action| self.check(action, &[]).is_ok());
            }
            LoggedWrite::Migration(_) => Action::MOVE,
            LoggedWrite::ForgetArchive => Action::FORGET_ARCHIVE,
            LoggedWrite::NoteBackup(_) => Action::NOTE_BACKUP,
        };
        self.check(&action, &[]).is_ok()
    }

    /// Checks that the user may run a command on keys.
    ///
    /// # Errors
    /// The permission that the user lacks.
    pub fn check_call(&self, call: &Call) -> Result<(), Lacks> {
        self.check_call_at(call, LEVEL_MAX)
    }

    fn check_call_at(&self, call: &Call, level: u16) -> Result<(), Lacks> {
        if self.may_do_everything() {
            return Ok(());
        }
        self.check_command(call.spec, &call.arguments(), call.database, level)
    }

    fn check_command(
        &self,
        spec: &Spec,
        arguments: &Args<'_>,
        database: u8,
        level: u16,
    ) -> Result<(), Lacks> {
        self.check(&action_of(spec, arguments, database), &spec.needs_at(arguments, level))
    }
}

fn action_of<'a>(spec: &'a Spec, arguments: &'a Args<'a>, database: u8) -> Action<'a> {
    Action {
        name: spec.name,
        categories: spec.categories(),
        first_argument: arguments.first().copied(),
        channels: if spec.sends.is_some() { &arguments[..1] } else { &[] },
        has_patterns: false,
        databases: spec.databases(database, arguments),
    }
}

impl Permissions for User {
    fn missing(&self, spec: &Spec, arguments: &Args<'_>, database: u8, level: u16) -> Option<&'static str> {
        Some(match self.check_command(spec, arguments, database, level).err()? {
            Lacks::Command => "can't run this command or subcommand",
            Lacks::Database(_) => "can't access the database",
            Lacks::Key(_) => "can't access at least one of the keys mentioned in the command arguments",
            Lacks::Channel(_) => "can't publish to the channel mentioned in the command",
        })
    }

    fn cost_ns(&self, spec: &Spec, arguments: &Args<'_>) -> u64 {
        // The cost is the same in every database.
        let (action, keys) = (action_of(spec, arguments, 0), spec.needs(arguments));
        std::iter::once(&self.root).chain(&self.selectors).map(|it| it.cost_ns(&action, &keys)).sum()
    }

    fn allows_keys(&self, spec: &Spec, arguments: &Args<'_>, database: u8, keys: &[(&[u8], Access)]) -> bool {
        self.check(&action_of(spec, arguments, database), keys).is_ok()
    }
}

/// Bytes that a user adds to [`Users::bytes`].
fn size(name: &[u8], user: &User) -> usize {
    name.len() + user.rules().iter().map(Vec::len).sum::<usize>()
}

fn digest(name: &[u8], user: &User) -> u64 {
    let hasher = SipHasher13::new();
    mix(hasher.hash(name) ^ mix(hasher.hash(&user.rules().join(&b' ')) ^ mix(user.changed)))
}

#[cfg(test)]
mod tests;
