//! `quorate users`: sets a password through the owner's socket in the data directory, which needs no login.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use quorate::ADMIN;
use quorate::random_password;
use quorate_basis::settings::password_doubt;
use quorate_basis::text_file;
use quorate_basis::wording::shell_word;
use quorate_resp::Frame;
use quorate_supervisor::own::Own;

use super::server_connection::ServerConnection;
use super::{Failed, complain, installation, pause, print};

/// The exit code for a command line that is incomplete.
const EXIT_USAGE: u8 = 2;
/// Bits of a password that this command chooses.
pub(super) const PASSWORD_BITS: usize = 128;
/// How long to wait for a leader, for the hash of the password, and until the cluster has stored it.
const WAIT: Duration = Duration::from_secs(10);

/// The arguments of `quorate users`.
#[derive(Args, Debug)]
pub(crate) struct UsersArgs {
    #[command(subcommand)]
    command: UsersCommand,
}

#[derive(Subcommand, Debug)]
enum UsersCommand {
    /// Sets the password of a user without the old password. Run it on the machine of a server, as the system
    /// user that runs the server or as root. If the user admin does not exist, it is created with all
    /// permissions
    Passwd(PasswdArgs),
}

#[derive(Args, Debug)]
struct PasswdArgs {
    /// Name of the user
    #[arg(default_value = ADMIN)]
    name: String,
    /// Data directory of a server that runs on this machine [default: from the settings of this machine]
    #[arg(long, value_name = "DIR", env = "QUORATE_DATA")]
    data: Option<PathBuf>,
    /// File with the new password, or - for standard input [default: generates a password and prints it]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

pub(crate) fn users(UsersArgs { command: UsersCommand::Passwd(args) }: &UsersArgs) -> Result<(), Failed> {
    let PasswdArgs { name, data, password_file } = args;
    let data = &data.clone().map_or_else(installed_data, Ok)?;
    let chosen = password_file.is_none().then(|| random_password(PASSWORD_BITS)).transpose()?;
    let password = match password_file {
        Some(path) => read_password("--password-file", path)?,
        None => chosen.clone().unwrap_or_default(),
    };
    let mut owner = ServerConnection::open_as_owner(data).with_context(|| {
        format!("no running server of this user has the data directory {}", data.display())
    })?;
    let deadline = Instant::now() + WAIT;
    let mut ask = |command: &[&str]| {
        loop {
            let answer = owner.call(command, WAIT)?;
            let Frame::Error(text) = &answer else { return Ok(answer) };
            // The server may have just started.
            let is_temporary = text.starts_with(b"TRYAGAIN")
                || text.starts_with(b"LOADING")
                || text.starts_with(b"CLUSTERDOWN");
            if !is_temporary || Instant::now() >= deadline {
                return Err(Failed::not_executed(String::from_utf8_lossy(text)));
            }
            pause();
        }
    };
    let is_new = matches!(ask(&["ACL", "GETUSER", name])?, Frame::Null);
    if is_new && name != ADMIN {
        return Err(Failed::not_executed(format!(
            "there is no user {name}. Log in as {ADMIN} and create it with ACL SETUSER"
        )));
    }
    let password = format!(">{password}");
    let mut command = vec!["ACL", "SETUSER", name, "on", "resetpass", &password];
    if is_new {
        command.extend(["~*", "&*", "+@all"]);
    }
    ask(&command)?;
    if let Some(password) = chosen {
        print(format!("{password}\n"))?;
    }
    let is_open =
        |line: &Frame| line.as_text().is_some_and(|line| line.starts_with(b"user default on nopass"));
    if matches!(ask(&["ACL", "LIST"])?, Frame::Array(lines) if lines.iter().any(is_open)) {
        complain(
            "clients can still connect without a password. To stop that, log in and run: ACL SETUSER default off",
        );
    }
    Ok(())
}

/// The data directory of the only server in the settings of this machine.
fn installed_data() -> Result<PathBuf, Failed> {
    let Some(config) = installation::settings() else {
        let text = "--data is missing: name the data directory of a server that runs on this machine";
        return Err(Failed { text: text.to_owned(), code: EXIT_USAGE });
    };
    let own = Own::find(&config)?;
    if own.stored_map().count_groups(own.settings.groups) > 1 {
        return Err(Failed::not_executed(format!(
            "each group of a sharded cluster has its own users. Run this for each group on one of its machines, with the \
             same --password-file, and with --data {} and so on",
            shell_word(&own.data_of(1))
        )));
    }
    Ok(own.data_of(1))
}

/// Reads the password in the file that this flag names.
pub(super) fn read_password(flag: &str, path: &Path) -> anyhow::Result<String> {
    let password = match path.to_str() {
        Some("-") => {
            let mut bytes = Vec::new();
            let read =
                std::io::stdin().lock().read_to_end(&mut bytes).and_then(|_| text_file::password(bytes));
            if let Some(doubt) = read.as_deref().ok().and_then(password_doubt) {
                complain(&format!("warning: on standard input, {doubt}"));
            }
            read
        }
        Some(_) | None => text_file::read_password(path),
    }
    .with_context(|| format!("{flag} {}", path.display()))?;
    if password.is_empty() {
        bail!("there is no password in {}", path.display());
    }
    Ok(password)
}
