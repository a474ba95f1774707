//! `AUTH` and `ACL`: logins, users and permissions.
//!
//! Hashing a password takes so long that another thread does it. These functions therefore first return
//! [`Wait::Hash`], and run again when the hash is known. If the users have changed in the meantime, a command
//! can wait several times.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_basis::clock::now_ms;
use quorate_keyspace::Categories;
use quorate_replica::command::Operation;
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::{
    Caller, DEFAULT_USER, RuleError, User, UserChange, inside, joined, password_id,
};
use quorate_replica::{ConnectionId, Request};
use quorate_resp::Encoder;
use tokio::time::sleep;

use super::identity::{Denied, check_admin, check_in, database_of};
use super::table;
use super::{Call, CommandError, Outcome, Wait, integer, is_word, unsupported};
use crate::server::Server;
use crate::users::denials::Reason;
use crate::users::first_user::ADMIN;
use crate::users::guessers::{Evidence, Guesser};
use crate::users::identity::Identity;
use crate::users::login_proof::LoginProof;
use crate::users::passwords::{self, HashJob};

/// The default length of a password from `ACL GENPASS`, in bits.
const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4_096;
/// The number of entries that `ACL LOG` returns by default.
const DENIALS_SHOWN: usize = 10;
/// Time between two attempts to create the first user, until the cluster has a leader.
const TRY_EVERY: Duration = Duration::from_millis(200);
/// The connection id for the server's own requests. No client has this id.
const NO_CLIENT: ConnectionId = ConnectionId(0);

impl Call<'_> {
    /// Hashes a password, given as its SHA-256, with the cost and the salt of the hash `like`.
    fn hash(
        &self,
        secret: [u8; 32],
        like: &Arc<str>,
        guesser: Option<&Guesser>,
    ) -> Result<Arc<str>, CommandError> {
        let job = HashJob::like(like, secret);
        match self.known.hashes.iter().find(|(known, _)| *known == job) {
            Some((_, hash)) if hash.is_empty() => Err(CommandError::err("this password cannot be hashed")),
            Some((_, hash)) => Ok(Arc::clone(hash)),
            None => Err(CommandError::Wait(Wait::Hash { job, guesser: guesser.cloned() })),
        }
    }

    /// Must be called before a login is refused. Returns an error to use instead of the refusal if this
    /// server may not know the user yet.
    fn check_login(&self) -> Result<(), CommandError> {
        self.check_users()?;
        match &self.known.has_latest_users {
            Some(Err(error)) => Err(too_early(CommandError::Reply(error.clone()))),
            Some(Ok(())) | None => Ok(()),
        }
    }
}

// --- logins ---

fn too_early(error: CommandError) -> CommandError {
    CommandError::LoginTooEarly(Box::new(error))
}

/// `AUTH [username] password`, and `AUTH username password PROOF`.
pub(super) fn auth(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let (user, password) = match call.arguments {
        [_, password] => {
            let needs_none = |user: &Arc<User>| user.needs_no_password();
            if call.server.replica.loading().is_none()
                && call.server.users.current().get(DEFAULT_USER).is_some_and(needs_none)
            {
                call.check_login()?;
                return Err(CommandError::err(
                    "AUTH <password> called without any password configured for the default user. Are you sure your \
                     configuration is correct?",
                ));
            }
            (DEFAULT_USER, &password[..])
        }
        [_, user, password] => (&user[..], &password[..]),
        [_, user, password, word] if is_word(word, "proof") => {
            call.client.identity = log_in(call, user, password)?;
            let seed = seed(call.server).filter(|_| call.client.identity.has_password());
            let proof = seed.map(|seed| LoginProof::new(seed, user, &passwords::secret(password)));
            call.reply().bulk_or_null(proof.as_ref().map(|proof| &proof.0[..]));
            return Ok(Outcome::Answered);
        }
        _ => return Err(CommandError::Syntax),
    };
    call.client.identity = log_in(call, user, password)?;
    call.ok()
}

/// The secret that all servers of the group share.
fn seed(server: &Server) -> Option<u64> {
    let replica = server.replica.get();
    Some(replica.as_ref()?.machine().filter(|machine| machine.is_founded())?.keyspace().seed())
}

/// Checks a password. An unknown user takes as long as a wrong password.
pub(super) fn log_in(call: &mut Call<'_>, name: &[u8], password: &[u8]) -> Result<Identity, CommandError> {
    if let Some(loading) = call.server.replica.loading() {
        return Err(too_early(CommandError::loading(loading.percent())));
    }
    check_admin(call.server).map_err(too_early)?;
    let users = Arc::clone(&call.server.users.current());
    let user = users.get(name).filter(|user| user.is_on());
    if user.is_some_and(|user| user.needs_no_password()) {
        call.check_users()?;
        return Ok(Identity::new(name.into(), 0, true));
    }
    let unknown = [call.server.users.passwords.unknown_hash(name)];
    let hashes = user.map(|user| user.passwords()).filter(|hashes| !hashes.is_empty()).unwrap_or(&unknown);
    let secret = passwords::secret(password);
    let is_valid = |proof: &LoginProof| seed(call.server).is_some_and(|it| proof.is_for(it, name, &secret));
    let has_proof = call.client.proof.as_deref().is_some_and(is_valid);
    let guesser = Guesser { has_proof, ..Guesser::new(call.client.address.ip(), user.map(|_| name)) };
    if let Some(hash) = find_password(call, secret, hashes, &guesser)? {
        call.client.proof.take_if(|_| has_proof);
        return Ok(Identity::new(name.into(), password_id(hash), true));
    }
    call.check_login()?;
    call.server.users.passwords.guessers().note_refusal(&guesser, Instant::now());
    call.note_denial(Reason::Login, b"AUTH".to_vec(), name);
    Err(CommandError::Text("WRONGPASS invalid username-password pair or user is disabled.".to_owned()))
}

/// The hash that belongs to this password. If there is none, the password counts as a wrong guess.
fn find_password<'a>(
    call: &Call<'_>,
    secret: [u8; 32],
    hashes: &'a [Arc<str>],
    guesser: &Guesser,
) -> Result<Option<&'a Arc<str>>, CommandError> {
    let (passwords, now) = (&call.server.users.passwords, Instant::now());
    if !passwords.guessers().is_slowed(guesser, now)
        && let Some(hash) = hashes.iter().find(|hash| passwords.recall(&secret, hash) == Some(true))
    {
        return Ok(Some(hash));
    }
    let guess = passwords.guess(&secret, hashes);
    if !passwords.guessers().has_checked(guesser, guess) {
        // The failure is counted before any wait. Otherwise, thousands of clients could each try a password
        // at the same time. One cached password of the user is enough for such an attempt.
        if hashes.iter().any(|hash| passwords.recall(&secret, hash) == Some(false))
            && hashes.iter().all(|hash| passwords.recall(&secret, hash) != Some(true))
        {
            passwords.guessers().note(guesser, guess, Evidence::Cache, now);
        }
        for hash in hashes {
            if call.hash(secret, hash, Some(guesser))? == *hash && guesser.user.is_some() {
                passwords.remember(&secret, hash);
                return Ok(Some(hash));
            }
        }
    }
    passwords.guessers().note(guesser, guess, Evidence::Hash, now);
    Ok(None)
}

// --- changes ---

/// Creates the user of `--admin-password-file`, unless users were changed before. All servers may try this,
/// and the first attempt in the log wins.
pub(crate) async fn create_admin(server: Rc<Server>, secret: [u8; 32]) {
    let Ok(salt) = first_salt(&server, ADMIN.as_bytes()) else { return };
    let Ok(hash) = server.users.passwords.hash(HashJob { secret, salt }, None).await else { return };
    let rules =
        ["on", "~*", "&*", "+@all", &hash].map(|rule| Bytes::copy_from_slice(rule.as_bytes())).to_vec();
    while server.users.current().changes() == 0 {
        if server.replica.status().leader.is_some() {
            let change = UserChange::Set {
                name: Bytes::from_static(ADMIN.as_bytes()),
                rules: rules.clone(),
                is_first: true,
            };
            let operation = Operation::Write(LoggedWrite::ChangeUsers(change));
            let request = Request { connection: NO_CLIENT, tag: 0, caller: Caller::owner(), operation };
            server.inbox.requests([request].into_iter(), 0);
        }
        sleep(TRY_EVERY).await;
    }
}

/// The salt for the first password of a user.
fn first_salt(server: &Server, name: &[u8]) -> anyhow::Result<Arc<str>> {
    match server.config.placement().is_alone() {
        true => passwords::new_salt(),
        false => Ok(passwords::shared_salt(&server.tls.installation(), name)),
    }
}

/// `ACL SETUSER username [rule …]`.
pub(super) fn setuser(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let name = call.argument(2);
    let rules = checked_rules(call, name, &call.arguments[3..])?;
    call.audit(format_args!("ACL SETUSER {}", name.escape_ascii()));
    let change = UserChange::Set { name: Bytes::copy_from_slice(name), rules, is_first: false };
    Ok(Outcome::ask(Operation::Write(LoggedWrite::ChangeUsers(change))))
}

/// The rules for this user as the log stores them, with hashes in place of passwords.
pub(super) fn checked_rules(
    call: &Call<'_>,
    name: &[u8],
    rules: &[Bytes],
) -> Result<Vec<Bytes>, CommandError> {
    let Some(rules) = joined(rules) else {
        let open = rules.iter().rfind(|rule| rule.starts_with(b"(")).map_or(&b""[..], |rule| rule);
        let open = String::from_utf8_lossy(open);
        return Err(CommandError::err(format!(
            "Unmatched parenthesis in acl selector starting at '{open}'."
        )));
    };
    let users = call.server.users.current();
    let user = users.get(name);
    let mut hashed: Vec<Bytes> = Vec::new();
    // The rules take effect when the log is applied. This check finds mistakes earlier, and names the wrong
    // rule.
    let check = |hashed: &[Bytes]| {
        let wrong = |(at, error): (usize, RuleError)| {
            wrong_rule(rules.get(at).map_or(&[][..], Vec::as_slice), &error)
        };
        users.check(name, hashed).map_err(wrong)
    };
    for rule in &rules {
        let wrong = |error: RuleError| wrong_rule(rule, &error);
        let found = check_names(rule).map_err(wrong);
        let found =
            found.and_then(|()| hash_rule(call, (name, user.map(|user| &**user)), &hashed, rule, &wrong));
        match found {
            Ok(rule) => hashed.push(rule),
            Err(CommandError::Wait(wait)) => return Err(CommandError::Wait(wait)),
            // An earlier rule may be wrong, too.
            Err(error) => return check(&hashed).and(Err(error)),
        }
    }
    check(&hashed)?;
    Ok(hashed)
}

fn wrong_rule(rule: &[u8], error: &RuleError) -> CommandError {
    CommandError::err(format!("Error in ACL SETUSER modifier '{}': {error}", without_password(rule)))
}

/// The rule as an error may show it.
fn without_password(rule: &[u8]) -> String {
    match rule {
        [b'(', ..] if rule.iter().any(|sign| b"><#!".contains(sign)) => "(…)".to_owned(),
        [sign @ (b'>' | b'<' | b'#' | b'!'), ..] => format!("{}…", char::from(*sign)),
        _ => String::from_utf8_lossy(rule).into_owned(),
    }
}

/// Replaces a password in a rule by its hash. `earlier` has the preceding rules of the same command.
fn hash_rule(
    call: &Call<'_>,
    (name, user): (&[u8], Option<&User>),
    earlier: &[Bytes],
    rule: &[u8],
    wrong: &impl Fn(RuleError) -> CommandError,
) -> Result<Bytes, CommandError> {
    let invalid = || wrong(RuleError::InvalidHash);
    let secret = match rule {
        [b'>' | b'<', password @ ..] => passwords::secret(password),
        [b'$', ..] | [b'!', b'$', ..] => {
            let hash = std::str::from_utf8(rule).map_err(|_| invalid())?;
            let is_hash = passwords::is_hash(hash.trim_start_matches('!'));
            return is_hash.then(|| Bytes::copy_from_slice(rule)).ok_or_else(invalid);
        }
        [b'#' | b'!', digits @ ..] => from_hexadecimal(digits).ok_or_else(invalid)?,
        _ => return Ok(Bytes::copy_from_slice(rule)),
    };
    let new = earlier.iter().filter(|rule| rule.starts_with(b"$"));
    let new = new.filter_map(|rule| std::str::from_utf8(rule).ok()).map(Arc::from);
    let mut known = user.map_or(&[][..], |user| user.passwords()).iter().cloned().chain(new);
    if matches!(rule, [b'>' | b'#', ..]) {
        // With one salt for all passwords of a user, a login needs one hash, and the same password is not
        // added twice. If this function runs again, it must choose the same salt.
        let asked = || call.known.hashes.iter().map(|(job, _)| Arc::clone(&job.salt)).next();
        // A reset removes the old passwords. Their salt is not reused, because it may differ between the
        // groups.
        let resets = |rule: &Bytes| is_word(rule, "reset") || is_word(rule, "resetpass");
        let replaced = user.filter(|_| earlier.iter().any(resets)).map_or(0, |user| user.passwords().len());
        let like = match known.nth(replaced).or_else(asked) {
            Some(like) => like,
            None => first_salt(call.server, name).map_err(CommandError::err)?,
        };
        return Ok(Bytes::copy_from_slice(call.hash(secret, &like, None)?.as_bytes()));
    }
    for hash in known {
        if call.hash(secret, &hash, None)? == hash {
            return Ok(Bytes::from(format!("!{hash}")));
        }
    }
    Err(wrong(RuleError::NoSuchPassword))
}

/// Parses a SHA-256 as Redis prints it.
fn from_hexadecimal(digits: &[u8]) -> Option<[u8; 32]> {
    let is_valid =
        digits.len() == 64 && digits.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    let text = std::str::from_utf8(digits).ok().filter(|_| is_valid)?;
    let mut bytes = [0; 32];
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(bytes)
}

/// Checks the names of commands in one rule of `ACL SETUSER`.
///
/// # Errors
/// If the rule names a command that neither Quorate nor Redis has.
pub fn check_names(rule: &[u8]) -> Result<(), RuleError> {
    if let Some(mut rules) = inside(rule) {
        return rules.try_for_each(check_names);
    }
    let [sign @ (b'+' | b'-'), name @ ..] = rule else { return Ok(()) };
    if name.starts_with(b"@") {
        return Ok(());
    }
    let name = std::str::from_utf8(name).map_err(|_| RuleError::UnknownCommand)?.to_ascii_lowercase();
    let exists = |name: &str| {
        table::command(name.as_bytes()).is_some()
            || table::container(name.as_bytes()).is_some()
            || unsupported::is_known(name)
    };
    match name.rsplit_once('|') {
        _ if exists(&name) => Ok(()),
        Some((command, _)) if command.contains('|') && exists(command) => {
            Err(RuleError::FirstArgumentOfSubcommand)
        }
        // `HELP` has no row in the table.
        Some((command, "help")) if table::container(command.as_bytes()).is_some() => Ok(()),
        Some((_, "")) => Err(RuleError::Syntax),
        Some((command, _))
            if *sign == b'+' && exists(command) && table::container(command.as_bytes()).is_none() =>
        {
            Ok(())
        }
        _ => Err(RuleError::UnknownCommand),
    }
}

/// `ACL DELUSER username …`.
pub(super) fn deluser(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let names = &call.arguments[2..];
    if names.iter().any(|name| *name == DEFAULT_USER) {
        return Err(CommandError::err("The 'default' user cannot be removed"));
    }
    for name in names {
        call.audit(format_args!("ACL DELUSER {}", name.escape_ascii()));
    }
    let names = names.iter().map(|name| Bytes::copy_from_slice(name)).collect();
    Ok(Outcome::ask(Operation::Write(LoggedWrite::ChangeUsers(UserChange::Delete(names)))))
}

/// `ACL SAVE` and `ACL LOAD`.
pub(super) fn no_file(_: &mut Call<'_>) -> Result<Outcome, CommandError> {
    Err(CommandError::err(
        "This Redis instance is not configured to use an ACL file. There is no need for one: users are stored like keys, \
         on all servers",
    ))
}

// --- questions ---

/// `ACL LIST`.
pub(super) fn list(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let users = call.latest_users()?;
    let mut reply = call.reply();
    reply.array(users.iter().count());
    for (name, user) in users.iter() {
        reply.bulk(&[b"user ", name, b" ", &user.rules().join(&b' ')].concat());
    }
    Ok(Outcome::Answered)
}

/// `ACL USERS`.
pub(super) fn users(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let users = call.latest_users()?;
    let mut reply = call.reply();
    reply.array(users.iter().count());
    users.iter().for_each(|(name, _)| reply.bulk(name));
    Ok(Outcome::Answered)
}

/// `ACL GETUSER username`.
pub(super) fn getuser(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let users = call.latest_users()?;
    let user = users.get(call.argument(2));
    let mut reply = call.reply();
    match user {
        Some(user) => describe(user, &mut reply),
        None => reply.null(),
    }
    Ok(Outcome::Answered)
}

fn describe(user: &User, reply: &mut Encoder<'_>) {
    let flags: Vec<&str> = user.flags().collect();
    let mut permissions = user.permissions();
    let own = permissions.next().unwrap_or_default();
    reply.map(3 + own.len());
    reply.bulk(b"flags");
    reply.array(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.passwords().len());
    user.passwords().iter().for_each(|hash| reply.bulk(hash.as_bytes()));
    describe_selector(own, reply);
    let selectors: Vec<_> = permissions.collect();
    reply.bulk(b"selectors");
    reply.array(selectors.len());
    for selector in selectors {
        reply.map(selector.len());
        describe_selector(selector, reply);
    }
}

fn describe_selector(fields: Vec<(&str, Vec<u8>)>, reply: &mut Encoder<'_>) {
    for (field, rules) in fields {
        reply.bulk(field.as_bytes());
        reply.bulk(&rules);
    }
}

/// `ACL DRYRUN username command [argument …]`.
pub(super) fn dryrun(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let (name, arguments) = (call.argument(2), &call.arguments[3..]);
    let spec = super::find(arguments).map(|command| command.spec).map_err(|error| {
        if matches!(error, CommandError::Arity { .. }) {
            return error;
        }
        CommandError::err(format!("Command '{}' not found", String::from_utf8_lossy(&arguments[0])))
    })?;
    let users = call.latest_users()?;
    let user = users
        .get(name)
        .ok_or_else(|| CommandError::err(format!("User '{}' not found", name.escape_ascii())))?;
    let text = match check_in(user, spec, arguments, || database_of(call.server, call.client.id)) {
        Ok(()) => return call.ok(),
        Err(Denied::Command) => {
            format!("This user has no permissions to run the '{}' command", spec.name)
        }
        Err(Denied::Database(number)) => format!("This user has no permissions to access database {number}"),
        Err(Denied::Key(key)) => {
            let key = String::from_utf8_lossy(&key);
            format!("This user has no permissions to access the '{key}' key")
        }
        Err(Denied::Channel(channel)) => {
            let channel = String::from_utf8_lossy(&channel);
            format!("This user has no permissions to access the '{channel}' channel")
        }
    };
    call.reply().bulk(text.as_bytes());
    Ok(Outcome::Answered)
}

/// `ACL WHOAMI`.
pub(super) fn whoami(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let name = call.client.identity.name().to_vec();
    call.reply().bulk(&name);
    Ok(Outcome::Answered)
}

/// `ACL CAT [category]`.
pub(super) fn cat(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let names: Vec<&str> = match &call.arguments[2..] {
        [] => Categories::all_names().collect(),
        [name] => {
            let category = Categories::named(name).ok_or_else(|| {
                CommandError::err(format!("Unknown category '{}'", String::from_utf8_lossy(name)))
            })?;
            table::all().filter(|spec| spec.categories().overlaps(category)).map(|spec| spec.name).collect()
        }
        _ => return Err(CommandError::Syntax),
    };
    let mut reply = call.reply();
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(Outcome::Answered)
}

/// `ACL GENPASS [bits]`.
pub(super) fn genpass(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let bits = call.arguments.get(2).map_or(Ok(PASSWORD_BITS), |bits| integer(bits))?;
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(CommandError::err(format!(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {PASSWORD_BITS_MAX}"
        )));
    }
    let password = random_password(bits as usize).map_err(CommandError::err)?;
    call.reply().bulk(password.as_bytes());
    Ok(Outcome::Answered)
}

/// A random password with this number of bits, as hexadecimal digits.
pub fn random_password(bits: usize) -> Result<String, getrandom::Error> {
    let digits = bits.div_ceil(4);
    let mut bytes = vec![0; digits.div_ceil(2)];
    getrandom::fill(&mut bytes)?;
    let mut text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    text.truncate(digits);
    Ok(text)
}

/// `ACL LOG [count | RESET]`.
pub(super) fn log(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let count = match &call.arguments[2..] {
        [] => DENIALS_SHOWN,
        [word] if is_word(word, "reset") => {
            call.server.users.denials.clear();
            return call.ok();
        }
        [count] => usize::try_from(integer(count)?).unwrap_or(0),
        _ => return Err(CommandError::Syntax),
    };
    let now_ms = now_ms();
    let latest = call.server.users.denials.latest(count);
    let mut reply = call.reply();
    reply.array(latest.len());
    for denial in latest {
        let reason = match denial.reason {
            Reason::Login => "auth",
            Reason::Command => "command",
            Reason::Database => "database",
            Reason::Key => "key",
            Reason::Channel => "channel",
        };
        let context = if denial.is_in_transaction { "multi" } else { "toplevel" };
        let age = now_ms.saturating_sub(denial.last_ms) as f64 / 1_000.0;
        reply.map(10);
        reply.bulk(b"count");
        reply.integer(denial.count as i64);
        for (field, text) in [("reason", reason.as_bytes()), ("context", context.as_bytes())] {
            reply.bulk(field.as_bytes());
            reply.bulk(text);
        }
        for (field, text) in [("object", &denial.object[..]), ("username", &denial.user)] {
            reply.bulk(field.as_bytes());
            reply.bulk(text);
        }
        reply.bulk(b"age-seconds");
        reply.double(age);
        reply.bulk(b"client-info");
        reply.bulk(denial.client.as_bytes());
        let numbers = [
            ("entry-id", denial.id),
            ("timestamp-created", denial.first_ms),
            ("timestamp-last-updated", denial.last_ms),
        ];
        for (field, number) in numbers {
            reply.bulk(field.as_bytes());
            reply.integer(i64::try_from(number).unwrap_or(i64::MAX));
        }
    }
    Ok(Outcome::Answered)
}
