//! `put`, `append`, `get` and `del`. The Clerk retries, and says whether a write may have been executed.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_client::blocking::Clerk;
use quorate_client::{Cause, Failure, Why};
use quorate_tool::{CERTIFICATE_ADVICE, TLS};

use super::{Failed, Target, complain, installation, print};

/// How long to wait for the session to close after the command.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(1);
/// Exit code of `get`: the key does not exist.
const EXIT_NO_KEY: u8 = 4;

/// `put KEY VALUE` and `append KEY VALUE`.
#[derive(Args, Debug)]
pub(crate) struct WriteArgs {
    /// The key to write
    key: String,
    /// The value; `-` reads it from standard input
    #[arg(allow_negative_numbers = true)]
    value: String,
    #[command(flatten)]
    target: Target,
}

/// `get KEY` and `del KEY`.
#[derive(Args, Debug)]
pub(crate) struct KeyArgs {
    /// The name of the key
    key: String,
    #[command(flatten)]
    target: Target,
}

pub(crate) fn put(args: WriteArgs) -> Result<(), Failed> {
    let (key, value, target) = read_value(args)?;
    write(&target, |clerk| clerk.put(key, value, target.timeout).map(|()| "OK".to_owned()))
}

pub(crate) fn append(args: WriteArgs) -> Result<(), Failed> {
    let (key, value, target) = read_value(args)?;
    write(&target, |clerk| clerk.append(key, value, target.timeout).map(|length| length.to_string()))
}

pub(crate) fn del(args: KeyArgs) -> Result<(), Failed> {
    let KeyArgs { key, target } = args;
    write(&target, |clerk| clerk.delete(key, target.timeout).map(|existed| u8::from(existed).to_string()))
}

pub(crate) fn get(args: KeyArgs) -> Result<(), Failed> {
    let KeyArgs { key, target } = args;
    match clerk(&target)?.get(key.clone(), target.timeout).map_err(failed)? {
        Some(value) => Ok(print([&value[..], b"\n"].concat())?),
        None => Err(Failed { text: format!("the key '{key}' does not exist"), code: EXIT_NO_KEY }),
    }
}

fn read_value(args: WriteArgs) -> io::Result<(String, Bytes, Target)> {
    let WriteArgs { key, value, target } = args;
    if value != "-" {
        return Ok((key, value.into(), target));
    }
    let mut value = Vec::new();
    io::stdin().lock().read_to_end(&mut value)?;
    Ok((key, value.into(), target))
}

fn write(target: &Target, call: impl FnOnce(&Clerk) -> Result<String, Failure>) -> Result<(), Failed> {
    let clerk = clerk(target)?;
    let answer = call(&clerk).map_err(failed)?;
    // An unclosed session would stay on the servers for an hour. The write has taken effect even if closing
    // fails.
    let _ = clerk.close(CLOSE_WAIT_MAX);
    if let Err(error) = print(format!("{answer}\n")) {
        // The write has succeeded. With a failing exit code, a script would repeat it.
        complain(&format!("done, but the answer {answer} could not be written: {error}"));
    }
    Ok(())
}

fn clerk(target: &Target) -> anyhow::Result<Clerk> {
    target.read_secrets()?;
    let mut config = target.access.client_config();
    config.waits_for_lone_server = false;
    Ok(Clerk::with_config(config)?)
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn failed(failure: Failure) -> Failed {
    // If all servers refuse connections, most likely none was started.
    let is_refused = match failure.why() {
        Why::ConnectionRefused { .. } => true,
        Why::Timeout { causes } => matches!(causes.best(), Some(Cause::ConnectionRefused { .. })),
        Why::Refused { .. } | Why::TooManyCalls { .. } | Why::Closed => false,
    };
    // A server that refuses a client without a certificate closes the connection after the handshake.
    let is_lost =
        matches!(failure.why(), Why::Timeout { causes } if matches!(causes.best(), Some(Cause::Lost { .. })));
    let advice = if is_refused && installation::settings().is_some() {
        "\nIs the service running? A new cluster serves only after `quorate machines bootstrap`".to_owned()
    } else if is_refused {
        "\nIs a server running there? To start a cluster of three on this machine: `quorate demo`".to_owned()
    } else if is_lost && TLS.get().is_some() {
        format!("\nIf the servers demand a client certificate, {CERTIFICATE_ADVICE}")
    } else {
        String::new()
    };
    let text = format!("{failure}{advice}");
    match failure {
        Failure::NotExecuted { .. } => Failed::not_executed(text),
        Failure::InDoubt { .. } => Failed::unknown(text),
    }
}
