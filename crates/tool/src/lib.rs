//! Shared code of the command-line tools: how they find the cluster and log in, their exit codes, and their
//! output.
//!
//! | module | contents |
//! |---|---|
//! | this file | the common flags ([`Target`], [`Access`]), exit codes ([`Failed`]) and output |
//! | [`server_connection`] | a blocking connection to one server, and its `INFO` |
//! | [`discovery`] | finds the machines that hold a group |
//! | [`groups`] | runs a tool on the groups of a sharded cluster |

#![forbid(unsafe_code)]

pub mod discovery;
pub mod groups;
pub mod server_connection;

use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches};
use quorate_basis::address::{Address, BadAddress};
use quorate_basis::certificates::{CERTIFICATE_FILE, KEY_FILE};
use quorate_basis::settings::{Switch as _, password_variable};
use quorate_basis::units::parse_duration;
use quorate_basis::{log_output, text_file};
use quorate_client::{Config, Login, Tls};

pub use server_connection::{Info, ServerConnection, ask, ask_info};

/// How long a server may take to answer a question about itself.
pub const STATUS_WAIT_MAX: Duration = Duration::from_secs(2);
/// The time between two checks while a tool waits for something.
pub const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Exit code: the command was not executed.
pub const EXIT_NOT_EXECUTED: u8 = 1;
/// Exit code: the command may have been executed, or may still be.
pub const EXIT_UNKNOWN: u8 = 3;

/// The port of a server, if an address names none.
const PORT: u16 = 6379;
/// The servers of `quorate demo`.
pub const DEMO_SERVERS: &str = "127.0.0.1:6379,127.0.0.1:6380,127.0.0.1:6381";

/// The cluster, and how long to try.
#[derive(Args, Clone, Debug)]
pub struct Target {
    /// How to reach the cluster.
    #[command(flatten)]
    pub access: Access,
    /// How long to retry before the command fails, such as 10s or 500ms
    #[arg(
        long,
        value_name = "DURATION",
        env = "QUORATE_TIMEOUT",
        default_value = "10s",
        value_parser = parse_duration,
        global = true
    )]
    pub timeout: Duration,
}

/// The cluster, and how to connect to it.
#[derive(Clone, Debug)]
pub struct Access {
    /// The client addresses of the servers. With `--group`, they are the addresses of that group.
    pub servers: Vec<Address>,
    /// In a sharded cluster: the only group that the command concerns.
    pub group: Option<u8>,
    /// The number of groups, if the user has given it.
    pub groups: Option<u8>,
    /// Whether the command may use addresses that it learns from the cluster.
    pub discovers: bool,
    /// The addresses of `--servers`, without the port offset of a group.
    machines: Vec<Address>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    user: Option<String>,
    password_file: Option<PathBuf>,
}

/// The flags from which [`Access`] is built.
#[derive(Args)]
struct Flags {
    /// Client addresses of the cluster's servers. One address is enough while that server is up
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        env = "QUORATE_SERVERS",
        default_value = DEMO_SERVERS,
        value_delimiter = ',',
        value_parser = ServerParser,
        global = true
    )]
    servers: Vec<Address>,
    /// In a sharded cluster: the number of groups with which it was created [default: 1, or the number that a
    /// proxy at --servers reports]
    #[arg(long, value_name = "N", env = "QUORATE_GROUPS", value_parser = groups::parser(), global = true)]
    groups: Option<u8>,
    /// In a sharded cluster: runs the command only for group N, by adding 10 times N to the ports of
    /// --servers
    #[arg(long, value_name = "N", value_parser = groups::parser(), global = true)]
    group: Option<u8>,
    /// Looks for the groups only at the addresses of --servers, and not at the addresses that the cluster
    /// reports. Use it if those addresses lead elsewhere from this machine
    #[arg(long, env = "QUORATE_NO_DISCOVERY", switch = false, hide_default_value = true, global = true)]
    no_discovery: bool,
    /// Connects with TLS. The file contains the authorities that sign the servers' certificates; see
    /// `quorate certs ca`
    #[arg(long, value_name = "FILE", env = "QUORATE_CA", global = true)]
    ca: Option<PathBuf>,
    /// Directory with a client certificate (tls.crt, tls.key), for servers with --client-ca
    #[arg(long, value_name = "DIR", env = "QUORATE_CERT", global = true)]
    cert: Option<PathBuf>,
    /// The user to log in as
    #[arg(long, value_name = "NAME", env = "QUORATE_USER", global = true)]
    user: Option<String>,
    /// File with the password of the user. The password can also be in the environment variable
    /// `QUORATE_PASSWORD`
    #[arg(long, value_name = "FILE", env = "QUORATE_PASSWORD_FILE", global = true)]
    password_file: Option<PathBuf>,
}

impl Args for Access {
    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}

impl FromArgMatches for Access {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let Flags { servers, groups, group, no_discovery, ca, cert, user, password_file } =
            Flags::from_arg_matches(matches)?;
        // This is no rule of the flag, because the settings of the machine can still add `--ca`.
        if cert.is_some() && ca.is_none() {
            let help = "--cert needs --ca <FILE>, the authority of the servers' certificates\n";
            return Err(Error::raw(ErrorKind::MissingRequiredArgument, help));
        }
        let (machines, discovers) = (servers.clone(), !no_discovery);
        let all = Self { servers, group: None, groups, discovers, machines, ca, cert, user, password_file };
        let Some(group) = group else { return Ok(all) };
        all.of_group(group).map_err(|why| Error::raw(ErrorKind::ValueValidation, format!("{why}\n")))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

/// Parses `--servers`, and refuses a URL without showing it. The usual error would show the text, and a URL
/// can contain a password.
#[derive(Clone)]
struct ServerParser;

impl TypedValueParser for ServerParser {
    type Value = Address;

    fn parse_ref(&self, command: &Command, argument: Option<&Arg>, text: &OsStr) -> Result<Address, Error> {
        let shown = text.to_string_lossy();
        if !shown.contains('@') && !shown.contains("://") {
            return parse_server.parse_ref(command, argument, text);
        }
        let help = "--servers takes HOST:PORT, not a URL. For a login, use --user and --password-file\n";
        Err(Error::raw(ErrorKind::ValueValidation, help).with_cmd(command))
    }
}

/// Parses the address of a server. The port defaults to 6379.
pub fn parse_server(text: &str) -> Result<Address, BadAddress> {
    if text.trim().is_empty() {
        return Err(BadAddress::Empty);
    }
    let has_port = text.rsplit(']').next().is_some_and(|end| end.contains(':'));
    if has_port { text.parse() } else { format!("{text}:{PORT}").parse() }
}

/// The user and password with which this process logs in; unset if the process does not log in.
pub static LOGIN: OnceLock<Login> = OnceLock::new();

/// How this process encrypts its connections; unset if it does not. A command has only one [`Target`].
pub static TLS: OnceLock<Tls> = OnceLock::new();

/// Reads a certificate and its private key, in PEM. `None` if this user may not read them.
pub type ReadIdentity = dyn Fn() -> Option<(Vec<u8>, Vec<u8>)> + Send + Sync;

/// The certificate that a tool without `--cert` shows, if it takes its defaults from the settings of this
/// machine. A proxy must never have it: a server lets its bearer name any user.
pub static MACHINE_IDENTITY: OnceLock<Box<ReadIdentity>> = OnceLock::new();

/// What to do if the servers demand a client certificate.
pub const CERTIFICATE_ADVICE: &str = "name its directory with --cert or QUORATE_CERT. On a machine of the \
    cluster, root needs none without --servers and QUORATE_SERVERS";

impl Target {
    /// Reads the certificates and the password. Every command calls this before it connects.
    pub fn read_secrets(&self) -> anyhow::Result<()> {
        self.access.read_secrets()
    }
}

impl Access {
    /// Access to these servers without a login and without TLS.
    pub fn plain(servers: Vec<Address>) -> Self {
        Self {
            machines: servers.clone(),
            servers,
            group: None,
            groups: None,
            discovers: false,
            ca: None,
            cert: None,
            user: None,
            password_file: None,
        }
    }

    /// Reads the certificates and the password. Every command calls this before it connects.
    pub fn read_secrets(&self) -> anyhow::Result<()> {
        let (login, tls) = self.secrets()?;
        if let Some(login) = login {
            LOGIN.set(login).map_err(|_| anyhow!("the password was read twice"))?;
        }
        if let Some(tls) = tls {
            TLS.set(tls).map_err(|_| anyhow!("the certificates were read twice"))?;
        }
        Ok(())
    }

    /// How clients of the cluster connect, with what [`Self::read_secrets`] has read.
    pub fn client_config(&self) -> Config {
        let mut config = Config::new(self.servers.iter().map(Address::to_string));
        (config.tls, config.login) = (TLS.get().cloned(), LOGIN.get().cloned());
        config
    }

    /// Reads the current password and certificates.
    pub fn secrets(&self) -> anyhow::Result<(Option<Login>, Option<Tls>)> {
        Ok((self.login()?, self.tls()?))
    }

    /// The user to log in as, if there is one.
    pub fn login(&self) -> anyhow::Result<Option<Login>> {
        let password = match &self.password_file {
            Some(path) => Some(
                text_file::read_password(path)
                    .with_context(|| format!("--password-file {}", path.display()))?,
            ),
            None => password_variable("QUORATE_PASSWORD"),
        };
        // A user may need no password. Without a login, the server would treat this client as the default
        // user.
        let password = password.or_else(|| self.user.is_some().then(String::new));
        let user = self.user.clone().unwrap_or_else(|| "default".to_owned());
        Ok(password.map(|password| Login { user, password }))
    }

    /// How to encrypt connections; `None` if they are not encrypted.
    pub fn tls(&self) -> anyhow::Result<Option<Tls>> {
        let Some(ca) = &self.ca else { return Ok(None) };
        let authorities = text_file::read_bytes(ca).with_context(|| format!("--ca: {}", ca.display()))?;
        let tls =
            read_tls(&authorities, self.cert.as_deref()).with_context(|| format!("--ca {}", ca.display()))?;
        match MACHINE_IDENTITY.get().filter(|_| self.cert.is_none()).and_then(|read| read()) {
            Some((certificate, key)) => Tls::new(&authorities, Some((&certificate, &key)))
                .context("the certificate of this machine cannot be used: repair the files of peer-certs, or give --cert")
                .map(Some),
            None => Ok(Some(tls)),
        }
    }

    /// The files from which [`Self::tls`] reads.
    pub fn certificate_files(&self) -> Vec<PathBuf> {
        let identity = self
            .cert
            .iter()
            .flat_map(|directory| [directory.join(CERTIFICATE_FILE), directory.join(KEY_FILE)]);
        self.ca.iter().cloned().chain(identity).collect()
    }
}

/// The TLS settings that trust these authorities. `identity` is the directory with the certificate of this
/// client.
pub fn read_tls(authorities: &[u8], identity: Option<&Path>) -> anyhow::Result<Tls> {
    let read = |path: PathBuf| text_file::read_bytes(&path).with_context(|| path.display().to_string());
    let identity = match identity {
        Some(directory) => Some((read(directory.join(CERTIFICATE_FILE))?, read(directory.join(KEY_FILE))?)),
        None => None,
    };
    let identity = identity.as_ref().map(|(certificate, key)| (&**certificate, &**key));
    Ok(Tls::new(authorities, identity)?)
}

/// A command that failed: what to write to standard error, and the exit code.
#[derive(Debug)]
pub struct Failed {
    /// The message for standard error.
    pub text: String,
    /// The exit code.
    pub code: u8,
}

impl Failed {
    /// A failure after which nothing was changed.
    pub fn not_executed(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: EXIT_NOT_EXECUTED }
    }

    /// A failure with an unknown outcome: something may have changed, or may still change.
    pub fn unknown(text: impl Into<String>) -> Self {
        Self { text: text.into(), code: EXIT_UNKNOWN }
    }

    /// Whether something may have changed.
    pub fn is_unknown(&self) -> bool {
        self.code == EXIT_UNKNOWN
    }
}

/// Any other error means that nothing was executed.
impl<E: Into<anyhow::Error>> From<E> for Failed {
    fn from(error: E) -> Self {
        Self::not_executed(format!("{:#}", error.into()))
    }
}

/// Ends a command: prints its failure, flushes its log output, and returns the exit code.
pub fn exit(result: Result<(), Failed>) -> ExitCode {
    let code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failed { text, code }) => {
            complain(&text);
            ExitCode::from(code)
        }
    };
    log_output::finish();
    code
}

/// Writes a message to standard error.
pub fn complain(text: &str) {
    log_output::say(&format!("quorate: {text}\n"));
}

/// Asks the operator at the terminal, and fails unless the answer is yes.
pub fn ask_to_continue() -> Result<(), Failed> {
    write!(io::stderr().lock(), "Continue? [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    match &*answer.trim().to_ascii_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(Failed::not_executed("nothing was changed")),
    }
}

/// Writes to standard output.
pub fn print(text: impl AsRef<[u8]>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref())?;
    out.flush()
}

/// Formats rows as a table. Each column is as wide as its widest cell, with two spaces between columns.
pub fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.first().map_or(0, Vec::len);
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// Sleeps for [`LOOK_EVERY`].
pub fn pause() {
    wait(LOOK_EVERY);
}

/// Blocks this thread.
#[expect(clippy::disallowed_methods, reason = "only the servers know when they are done")]
pub fn wait(time: Duration) {
    std::thread::sleep(time);
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser, Debug)]
    struct Program {
        #[command(flatten)]
        pub access: Access,
    }

    #[test]
    fn an_error_about_servers_shows_no_password() {
        for text in ["redis://shop:secret@a", "shop:secret@a:1", "redis://shop:secret,x@a"] {
            let error = Program::try_parse_from(["quorate", "--servers", text]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::ValueValidation);
            assert!(!error.to_string().contains("secret"), "{error}");
        }
        assert!(Program::try_parse_from(["quorate", "--servers", "a,[::1]:7"]).is_ok());
    }

    #[test]
    fn a_table_is_aligned_without_spaces_at_the_end_of_a_line() {
        let rows =
            [["SERVER", "ID"], ["a:1", "10"], ["long.name:1", ""]].map(|row| row.map(String::from).to_vec());
        assert_eq!(table(&rows), "SERVER       ID\na:1          10\nlong.name:1\n");
    }
}
