//! The source of a live migration: its address and credentials, and a connection for queries.

mod any_name;
mod modules;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::Args;
use quorate_basis::address::Address;
use quorate_basis::text_file;
use quorate_client::Login;
use quorate_resp::{Frame, ReplyLimits};
use rustls::ClientConfig;

use super::share::Share;
use crate::error_reply::{ErrorClass, ErrorReply};
use crate::keys::{self, Content, Name, Value, Words, words};
use crate::server_connection::{Info, ServerConnection};
use crate::{complain, parse_server, read_tls};
use any_name::{remedy, with_any_name};

/// The URL schemes of a source without and with TLS.
pub(crate) const SCHEME: &str = "redis://";
const ENCRYPTED: &str = "rediss://";
/// How long the source may be silent, unless the command has its own timeout.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// A connection that was idle for this long is checked first. The source can close connections after one idle
/// second (`timeout 1`).
const IDLE_MAX: Duration = Duration::from_millis(500);
/// A connection that was idle for this long is not reused, because a firewall may have dropped it silently.
const REUSE_MAX: Duration = Duration::from_secs(10);
/// The advice for a source whose changes cannot be followed.
pub(crate) const COPY_ONCE: &str =
    "Stop the applications, and copy it once with --scan --writes-stopped, and without --switch";
/// The most bytes of key names in one pipeline of reads. A server that does not buffer its replies stops
/// reading while they wait, so the whole request must fit into the buffers of the connection.
const PIPELINE_BYTES: usize = 16 << 10;
/// The limits for replies. A value of the source can have 512 MB, and several values are read at once.
const REPLY_LIMITS: ReplyLimits = ReplyLimits { reply_bytes_max: 4 << 30, ..ReplyLimits::DEFAULT };

/// How to connect to the source, besides its address.
#[derive(Args, Debug)]
pub(crate) struct Connecting {
    /// With `rediss://…`: file with the certificate authorities that sign the source's certificate [default:
    /// the authorities that the system trusts]
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// With `rediss://…`: directory with a client certificate (tls.crt, tls.key), if the source requires one
    #[arg(long, value_name = "DIR")]
    source_cert: Option<PathBuf>,
    /// With `rediss://…`: accepts a source whose certificate is for another name, or for no name. A trusted
    /// authority must still have signed the certificate
    #[arg(long)]
    source_any_name: bool,
    /// File with the password of the source. The password can also be in the environment variable
    /// `QUORATE_SOURCE_PASSWORD`
    #[arg(long, value_name = "FILE", env = "QUORATE_SOURCE_PASSWORD_FILE")]
    source_password_file: Option<PathBuf>,
    /// File with the password of the Sentinels. The password can also be in the environment variable
    /// `QUORATE_SENTINEL_PASSWORD`
    #[arg(long, value_name = "FILE", env = "QUORATE_SENTINEL_PASSWORD_FILE")]
    sentinel_password_file: Option<PathBuf>,
}

impl Connecting {
    /// The source with this URL, with its password and certificates.
    pub(crate) fn source(&self, url: &str) -> anyhow::Result<Source> {
        let mut source: Source = url.parse()?;
        if source.database != 0 {
            complain(&format!("an import copies all databases, not only {}", source.database));
        }
        if !source.is_encrypted
            && (self.source_any_name || self.source_ca.is_some() || self.source_cert.is_some())
        {
            bail!("--source-ca, --source-cert and --source-any-name need {ENCRYPTED}{}", source.address);
        }
        source.log_in_with(password(self.source_password_file.as_deref(), "source")?);
        self.encrypt(&mut source)?;
        Ok(source)
    }

    /// Adds the password and the certificates to the address of a Sentinel.
    pub(crate) fn sentinel(&self, sentinel: &Source) -> anyhow::Result<Source> {
        let mut sentinel = sentinel.clone();
        sentinel.log_in_with(password(self.sentinel_password_file.as_deref(), "sentinel")?);
        self.encrypt(&mut sentinel)?;
        Ok(sentinel)
    }

    /// Reads the certificates if the source uses TLS. Without `--source-ca`, the authorities of the system
    /// are trusted.
    fn encrypt(&self, source: &mut Source) -> anyhow::Result<()> {
        if !source.is_encrypted {
            return Ok(());
        }
        let authorities = match &self.source_ca {
            Some(path) => {
                text_file::read_bytes(path).with_context(|| format!("--source-ca {}", path.display()))?
            }
            None => {
                let all = rustls_native_certs::load_native_certs().certs;
                let all: Vec<_> = all.iter().map(|it| pem::Pem::new("CERTIFICATE", it.to_vec())).collect();
                pem::encode_many(&all).into_bytes()
            }
        };
        let tls = read_tls(&authorities, self.source_cert.as_deref()).context("--source-ca")?;
        source.tls = Some(if self.source_any_name {
            Arc::new(with_any_name(tls.config(), &authorities))
        } else {
            Arc::clone(tls.config())
        });
        Ok(())
    }
}

/// The password of the source or of its Sentinels, from a file or from the environment.
fn password(file: Option<&Path>, whose: &str) -> anyhow::Result<Option<String>> {
    if let Some(file) = file {
        let password = text_file::read_password(file);
        return password.map(Some).with_context(|| format!("--{whose}-password-file {}", file.display()));
    }
    Ok(quorate_basis::settings::password_variable(&format!("QUORATE_{}_PASSWORD", whose.to_uppercase())))
}

/// `redis://[[user]:password@]host[:port][/database]`, or `rediss://…`
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) address: Address,
    /// The user name is empty if the URL has none, because Redis before 6.0 has no users.
    pub(crate) login: Option<Login>,
    /// The URL has a single word before the host. That word is the password, or the user if the password
    /// comes from a file or the environment.
    pub(crate) is_login_short: bool,
    /// The database in the URL. It only causes a warning, because all databases are copied.
    pub(crate) database: u64,
    pub(crate) is_encrypted: bool,
    /// Set by [`Connecting`] if the connection is encrypted.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// How long the source may take to reply.
    pub(crate) timeout: Duration,
    /// The keys that this server has.
    pub(crate) share: Share,
    /// The server is a node of a Redis Cluster.
    pub(crate) is_node: bool,
}

impl Source {
    /// Another server with the same login and certificates.
    pub(crate) fn at(&self, address: &Address) -> Self {
        Self { address: address.clone(), ..self.clone() }
    }

    pub(crate) fn is_url(text: &str) -> bool {
        text.starts_with(SCHEME) || text.starts_with(ENCRYPTED)
    }

    /// Uses a password that is not in the address.
    fn log_in_with(&mut self, password: Option<String>) {
        let Some(password) = password else { return };
        match &mut self.login {
            Some(login) if self.is_login_short => {
                *login = Login { user: std::mem::take(&mut login.password), password };
            }
            Some(login) if login.password.is_empty() => login.password = password,
            Some(_) => {}
            None => self.login = Some(Login { user: String::new(), password }),
        }
    }
}

impl FromStr for Source {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (is_encrypted, rest) = match text.strip_prefix(ENCRYPTED) {
            Some(rest) => (true, rest),
            None => (
                false,
                text.strip_prefix(SCHEME).context("a running server is redis://[user:password@]host:port")?,
            ),
        };
        let (login, address) =
            rest.rsplit_once('@').map_or((None, rest), |(login, rest)| (Some(login), rest));
        let is_login_short = login.is_some_and(|login| !login.contains(':'));
        let login = match login {
            None => None,
            Some(login) => {
                let (user, password) = login.split_once(':').unwrap_or(("", login));
                Some(Login { user: decode(user)?, password: decode(password)? })
            }
        };
        let (address, database) = address.split_once('/').unwrap_or((address, ""));
        let database = if database.is_empty() { "0" } else { database };
        let database = database.parse().with_context(|| format!("{database} is not a database number"))?;
        let address = parse_server(address)?;
        let (timeout, share, is_node) = (ANSWER_MAX, Share::All, false);
        Ok(Self {
            address,
            login,
            is_login_short,
            database,
            is_encrypted,
            tls: None,
            timeout,
            share,
            is_node,
        })
    }
}

/// Shows the URL without the password.
impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_encrypted { ENCRYPTED } else { SCHEME }, self.address)
    }
}

/// Decodes percent escapes: `%40` in a URL stands for `@`.
fn decode(text: &str) -> anyhow::Result<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (code, rest) =
            part.split_at_checked(2).context("% without two digits in the user or password")?;
        bytes.push(u8::from_str_radix(code, 16).context("% without two digits in the user or password")?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).context("the user or the password is not text")
}

/// A connection for queries to the source. It reconnects if the source has closed it while it was idle.
pub(crate) struct Questions {
    connection: ServerConnection,
    pub(crate) source: Source,
    /// Identifies the process of the source, so that a restart is noticed.
    run_id: String,
    /// The source belongs to a Redis Cluster, and refuses transactions with keys of several slots.
    pub(crate) is_clustered: bool,
    /// The source is a Quorate cluster.
    pub(crate) is_quorate: bool,
    is_kvrocks: bool,
    /// The first two numbers of `redis_version`.
    pub(crate) version: (u32, u32),
    /// The source looks like one server, but has refused a transaction with keys of several slots.
    has_hidden_shards: bool,
    /// The database of the last `SELECT`. `used` is when the connection was last used.
    selected: Option<Vec<u8>>,
    used: Instant,
}

/// The values of keys at one instant. Each key of a Redis Cluster, and each JSON document of Redis 8.8, is
/// read at its own instant.
#[derive(Default)]
pub(crate) struct Found {
    /// The position of the replication stream at the last read. `now_ms` is the time of the source at that
    /// read.
    pub(crate) offset: u64,
    pub(crate) now_ms: u64,
    /// `None` for a key that does not exist.
    pub(crate) keys: Vec<Option<Value>>,
    /// The position of the stream at which each key was read.
    pub(crate) offsets: Vec<u64>,
}

impl Questions {
    pub(crate) fn open(source: &Source) -> anyhow::Result<Self> {
        let mut questions = Self::open_to_any(source)?;
        questions.check_supported()?;
        Ok(questions)
    }

    /// Returns the connection `kept` if it was used recently, and otherwise opens one.
    pub(crate) fn reuse(kept: Option<Self>, source: &Source) -> anyhow::Result<Self> {
        kept.filter(|kept| kept.used.elapsed() < REUSE_MAX).map_or_else(|| Self::open(source), Ok)
    }

    /// Connects without checking that an import can follow the source.
    pub(crate) fn open_to_any(source: &Source) -> anyhow::Result<Self> {
        let connect = || {
            let (login, tls) = (source.login.as_ref(), source.tls.as_ref());
            let connection = ServerConnection::open_to(&source.address, login, tls, source.timeout)?;
            let mut connection = connection.with_limits(REPLY_LIMITS);
            let info = connection.call(&["INFO", "server"], source.timeout)?;
            let cluster = connection.call(&["INFO", "cluster"], source.timeout)?;
            Ok((connection, info, cluster))
        };
        let (connection, info, cluster) = connect().map_err(|error| explained(source, error))?;
        let mut questions = Self {
            connection,
            source: source.clone(),
            run_id: String::new(),
            is_clustered: false,
            is_quorate: false,
            is_kvrocks: false,
            version: (0, 0),
            has_hidden_shards: false,
            selected: None,
            used: Instant::now(),
        };
        let info = Info::parse(&questions.accepted(&["INFO"], info)?)?;
        info.text("run_id").clone_into(&mut questions.run_id);
        // Valkey has `server_mode` instead of `redis_mode`. Check the mode too, because a managed service can
        // hide the `cluster` section of `INFO`.
        questions.is_clustered = Info::parse(&cluster)
            .is_ok_and(|cluster| cluster.number("cluster_enabled") == 1)
            || ["redis_mode", "server_mode"].iter().any(|field| info.text(field) == "cluster");
        questions.is_kvrocks = !info.text("kvrocks_version").is_empty();
        let mut numbers = info.text("redis_version").split('.').map(|number| number.parse().unwrap_or(0));
        questions.version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        questions.is_quorate = !info.text("quorate_version").is_empty();
        Ok(questions)
    }

    /// Fails if an import cannot follow the changes of this server.
    pub(crate) fn check_supported(&mut self) -> anyhow::Result<()> {
        if self.is_kvrocks {
            bail!(
                "{} is Kvrocks, which neither sends its data as Redis does nor reports changes of keys. {COPY_ONCE}",
                self.source
            );
        }
        Ok(())
    }

    /// Pings the source, so that it does not close the idle connection. Reconnects if the connection is
    /// already closed.
    pub(super) fn keep_alive(&mut self) -> anyhow::Result<()> {
        match self.connection.call(&["PING"], self.source.timeout) {
            Err(error) if error.kind() != io::ErrorKind::TimedOut => {
                let mut next = Self::open_to_any(&self.source)?;
                if next.run_id != self.run_id {
                    bail!(
                        "{} has restarted, or another server has taken its place. Run the same command again",
                        self.source
                    );
                }
                if let Some(database) = self.selected.take() {
                    next.ask(&[b"SELECT".to_vec(), database])?;
                }
                *self = next;
            }
            answer => drop(answer.with_context(|| self.source.to_string())?),
        }
        self.used = Instant::now();
        Ok(())
    }

    /// Sends one command, and turns an error reply into an error.
    pub(crate) fn ask<A: AsRef<[u8]>>(&mut self, command: &[A]) -> anyhow::Result<Frame> {
        let answer = self.try_all(&[command.iter().map(AsRef::as_ref).collect()])?.pop();
        self.accepted(command, answer.context("no answer")?)
    }

    /// Sends commands in one pipeline, and turns an error reply into an error. All replies but the last must
    /// be small.
    pub(crate) fn ask_all<A: AsRef<[u8]>>(&mut self, commands: &[Vec<A>]) -> anyhow::Result<Vec<Frame>> {
        let answers = self.try_all(commands)?;
        commands.iter().zip(answers).map(|(command, answer)| self.accepted(command, answer)).collect()
    }

    /// Sends commands in one pipeline. Returns their replies, including error replies.
    pub(crate) fn try_all<A: AsRef<[u8]>>(&mut self, commands: &[Vec<A>]) -> anyhow::Result<Vec<Frame>> {
        // A command must not be sent twice, so check the connection beforehand.
        if self.used.elapsed() >= IDLE_MAX {
            self.keep_alive()?;
        }
        let answers = self.connection.call_all(commands, self.source.timeout);
        let answers = answers.with_context(|| self.source.to_string())?;
        self.used = Instant::now();
        let select = commands.iter().rfind(|command| command[0].as_ref().eq_ignore_ascii_case(b"select"));
        if let Some([_, database, ..]) = select.map(Vec::as_slice) {
            self.selected = Some(database.as_ref().to_vec());
        }
        Ok(answers)
    }

    fn accepted<A: AsRef<[u8]>>(&self, command: &[A], answer: Frame) -> anyhow::Result<Frame> {
        let Frame::Error(text) = answer else { return Ok(answer) };
        let name = String::from_utf8_lossy(command[0].as_ref()).into_owned();
        let instead = if text.starts_with(b"MISCONF") {
            " Until its disk works again, CONFIG SET stop-writes-on-bgsave-error no lets it write"
        } else if ["MOVED ", "ASK ", "TRYAGAIN "].iter().any(|class| text.starts_with(class.as_bytes())) {
            ". A slot has moved, or a master has failed over. Run the same command again"
        } else if text.starts_with(b"CLUSTERDOWN") {
            ". Run the same command again when the source serves. If a master is lost for good, run CONFIG SET cluster-require-full-coverage no on the other nodes"
        } else {
            ""
        };
        Err(ErrorReply::new(&self.source, &name, &text).with_advice(instead).into())
    }

    pub(crate) fn info(&mut self, section: &str) -> anyhow::Result<Info> {
        Ok(Info::parse(&self.ask(&["INFO", section])?)?)
    }

    /// The names and texts of all libraries of functions.
    pub(crate) fn libraries(&mut self) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
        let question = ["FUNCTION", "LIST", "WITHCODE"].to_vec();
        let libraries = match self.try_all(&[question])?.pop() {
            Some(Frame::Array(libraries)) => libraries,
            Some(Frame::Error(text)) if text.starts_with(b"NOPERM") => {
                bail!("{}", String::from_utf8_lossy(&text))
            }
            // Redis before 7.0 has no functions.
            _ => return Ok(Vec::new()),
        };
        let parts = |library: &Frame| {
            let Frame::Array(fields) = library else { return None };
            let field = |name: &str| fields.chunks(2).find(|pair| text(&pair[0]) == name)?.get(1);
            Some((text(field("library_name")?), field("library_code")?.as_text()?.to_vec()))
        };
        libraries.iter().map(|library| parts(library).context("no answer to FUNCTION LIST")).collect()
    }

    /// The value of a setting.
    pub(crate) fn setting(&mut self, name: &str) -> anyhow::Result<String> {
        let answer = self.ask(&["CONFIG", "GET", name])?;
        let Frame::Array(pair) = &answer else { bail!("{} has no setting {name}", self.source) };
        let [_, value] = &pair[..] else { bail!("{} has no setting {name}", self.source) };
        Ok(text(value))
    }

    /// Selects a database. Returns false if the server does not have it.
    pub(crate) fn has_database(&mut self, database: u8) -> anyhow::Result<bool> {
        if !self.source.share.has_database(database) {
            return Ok(false);
        }
        let select = ["SELECT".to_owned(), database.to_string()];
        let answer = self.try_all(&[select.to_vec()])?.pop().context("no answer")?;
        // A Redis Cluster has one database, and other sources have as many databases as their settings say.
        let is_missing = matches!(&answer, Frame::Error(text) if text.starts_with(b"ERR "));
        Ok(!is_missing && self.accepted(&select, answer).map(|_| true)?)
    }

    /// The approximate size of each of these values. `None` if the source does not report it.
    pub(crate) fn sizes(&mut self, keys: &[Name]) -> anyhow::Result<Vec<Option<u64>>> {
        let questions = keys::about(keys, &["MEMORY USAGE"]);
        let answers = keys::answers(&questions, self.try_all(&questions)?)?;
        let sizes = answers.into_iter().map(|answer| {
            let Frame::Integer(bytes) = answer else {
                // Null means that the key does not exist.
                return (answer == Frame::Null).then_some(0);
            };
            u64::try_from(bytes).ok()
        });
        Ok(sizes.collect())
    }

    /// Reads keys and the position of the stream atomically.
    pub(crate) fn read(&mut self, keys: &[Name]) -> anyhow::Result<Found> {
        let parts: Vec<&[Name]> = match keys {
            [_, _, ..] if self.is_clustered => keys.chunks(1).collect(),
            keys => vec![keys],
        };
        let commands: Vec<_> =
            parts.iter().flat_map(|keys| at_one_instant(keys, &["DUMP", "PTTL"])).collect();
        let answers = match (self.ask_all(&commands), keys) {
            // Quorate limits the work of a transaction, so read each half separately.
            (Err(_), [_, _, ..]) if self.is_quorate => {
                let (first, second) = keys.split_at(keys.len() / 2);
                let (first, second) = (self.read(first)?, self.read(second)?);
                let (keys, offsets) =
                    (first.keys.into_iter().chain(second.keys), [first.offsets, second.offsets].concat());
                return Ok(Found { keys: keys.collect(), offsets, ..second });
            }
            (Err(why), [(_, key)]) if self.is_quorate => {
                return Err(why.context(format!("the key {}", key.escape_ascii())));
            }
            (answers, _) => answers?,
        };
        let done = commands.iter().zip(answers).filter(|(command, _)| command[0] == "EXEC");
        let mut found = Found::default();
        for (keys, (_, answers)) in parts.into_iter().zip(done) {
            self.add(keys, &answers, &mut found)?;
        }
        self.read_documents(keys, &mut found)?;
        Ok(found)
    }

    /// Reads keys of a source whose changes are followed as events, so that no position is needed. That also
    /// works if transactions cannot span slots, as in a sharded Quorate cluster or database of Redis Cloud.
    pub(crate) fn read_without_position(&mut self, names: &[Name]) -> anyhow::Result<Found> {
        if !self.has_hidden_shards && !matches!(self.source.share, Share::Group(_)) {
            match self.read(names) {
                Err(why) if ErrorClass::of(&why) == Some(ErrorClass::CrossSlot) => {
                    self.has_hidden_shards = true;
                }
                found => return found,
            }
        }
        let (now_ms, values) = self.read_apart(names)?;
        let named = names.iter().zip(values).map(|(name, content)| self.dumped(name, content));
        let keys = named.collect::<anyhow::Result<_>>()?;
        Ok(Found { offset: 0, now_ms, keys, offsets: vec![0; names.len()] })
    }

    /// Fails if the source has refused to read this key, which must not count as a missing key.
    fn dumped(&self, (_, key): &Name, content: Content) -> anyhow::Result<Option<Value>> {
        let refuser = || format!("the key {}: {}", key.escape_ascii(), self.source);
        content.map_err(|why| ErrorReply::new(refuser(), "DUMP", why.as_bytes()).into())
    }

    /// Reads keys without a transaction. Also returns the time of the source.
    pub(crate) fn read_apart(&mut self, names: &[Name]) -> anyhow::Result<(u64, Vec<Content>)> {
        let (mut values, mut rest) = (Vec::new(), names);
        loop {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|(_, key)| {
                bytes += key.len();
                bytes <= PIPELINE_BYTES
            });
            let some;
            (some, rest) = rest.split_at(fitting.count().max(1).min(rest.len()));
            let questions =
                keys::about(some, &["DUMP", if self.is_quorate { "PEXPIRETIME" } else { "PTTL" }]);
            let mut answers = self.try_all(&[&[words([b"TIME"])], &questions[..]].concat())?;
            let now_ms =
                time_ms(&answers.remove(0)).with_context(|| format!("{} has no time", self.source))?;
            let (answers, since_ms) =
                (keys::answers(&questions, answers)?, if self.is_quorate { 0 } else { now_ms });
            values.extend(answers.chunks(2).map(|answers| keys::value(answers, since_ms)));
            if rest.is_empty() {
                self.read_documents_apart(names, &mut values)?;
                return Ok((now_ms, values));
            }
        }
    }

    /// Adds the reply of one transaction to `found`.
    fn add(&self, keys: &[Name], answers: &Frame, found: &mut Found) -> anyhow::Result<()> {
        let Frame::Array(answers) = answers else { bail!("{} did not read keys", self.source) };
        let [info, time, answers @ ..] = &answers[..] else { bail!("{} did not read keys", self.source) };
        found.offset = Info::parse(info)?.number("master_repl_offset");
        found.now_ms = time_ms(time).with_context(|| format!("{} has no time", self.source))?;
        // Skip the replies to `SELECT`.
        let values: Vec<Frame> =
            answers.iter().filter(|answer| !matches!(answer, Frame::Simple(_))).cloned().collect();
        for (name, answers) in keys.iter().zip(values.chunks(2)) {
            found.keys.push(self.dumped(name, keys::value(answers, found.now_ms))?);
        }
        found.offsets.resize(found.offsets.len() + keys.len(), found.offset);
        Ok(())
    }
}

/// A transaction that reads the position of the stream and the time, and asks these questions about each key.
fn at_one_instant(keys: &[Name], questions: &[&'static str]) -> Vec<Words> {
    let mut commands = vec![words([b"MULTI"]), words([b"INFO", b"replication"]), words([b"TIME"])];
    commands.extend(keys::about(keys, questions));
    commands.push(words([b"EXEC"]));
    commands
}

/// Converts the reply to `TIME` into milliseconds.
pub(crate) fn time_ms(answer: &Frame) -> Option<u64> {
    let Frame::Array(parts) = answer else { return None };
    let [seconds, micros] = &parts[..] else { return None };
    Some(text(seconds).parse::<u64>().ok()? * 1_000 + text(micros).parse::<u64>().ok()? / 1_000)
}

/// Turns a connection error into a message with the address of the source, and with a remedy if one is known.
fn explained(source: &Source, error: io::Error) -> anyhow::Error {
    let remedy = remedy(&error);
    let error = anyhow::Error::from(error).context(source.to_string());
    remedy.into_iter().fold(error, anyhow::Error::context)
}

pub(crate) fn text(frame: &Frame) -> String {
    if let Frame::Integer(number) = frame {
        return number.to_string();
    }
    frame.as_text().map_or_else(String::new, |text| String::from_utf8_lossy(text).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_a_url() {
        let source: Source = "redis://bob:p%40ss:1@old.host:7000/".parse().unwrap();
        assert_eq!(source.to_string(), "redis://old.host:7000");
        let login = source.login.unwrap();
        assert_eq!((&*login.user, &*login.password), ("bob", "p@ss:1"));
        let source: Source = "redis://:secret@old".parse().unwrap();
        assert_eq!((source.address.port, &*source.login.unwrap().user), (6379, ""));
        assert!("redis://a:%zz@b".parse::<Source>().is_err());
        let source: Source = "rediss://old/3".parse().unwrap();
        assert_eq!((source.to_string(), source.database), ("rediss://old:6379".to_owned(), 3));
    }

    /// The listener accepts connections but never answers, like a suspended process.
    #[test]
    fn a_silent_server_is_left_in_time() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut source: Source = format!("redis://{}", listener.local_addr().unwrap()).parse().unwrap();
        source.timeout = Duration::from_millis(50);
        let begun = Instant::now();
        let error = Questions::open(&source).err().unwrap();
        assert!(format!("{error:#}").ends_with("no answer in time"), "{error:#}");
        assert!(begun.elapsed() < ANSWER_MAX);
    }
}
