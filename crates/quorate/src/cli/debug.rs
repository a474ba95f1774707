//! `quorate debug bundle`: everything that helps to understand a problem, without keys, values and passwords.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use quorate_basis::address::Address;
use quorate_basis::json::to_json;
use quorate_resp::Frame;
use serde_json::{Value, json};

use super::server_connection::{Info, ServerConnection};
use super::{Failed, Target, complain};

/// How long each answer may take.
const WAIT: Duration = Duration::from_secs(5);
/// The commands to send to each server, each with the name under which the file stores the reply.
const QUESTIONS: [(&str, &[&str]); 6] = [
    ("info", &["INFO"]),
    ("settings", &["CONFIG", "GET", "*"]),
    ("servers", &["SERVERS"]),
    ("members", &["MEMBERS", "LIST"]),
    ("history", &["HISTORY"]),
    ("log", &["LOG"]),
];

#[derive(Args, Debug)]
pub(crate) struct DebugArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Writes a file for a bug report, with the state, the settings, the latest log lines and the last hour's
    /// history of every server in every group. The file contains no keys, values or passwords, but it has
    /// user names and client addresses
    Bundle(BundleArgs),
}

#[derive(Args, Debug)]
struct BundleArgs {
    /// The file to create
    #[arg(long, value_name = "FILE", default_value = "quorate-debug.json")]
    out: PathBuf,
    #[command(flatten)]
    target: Target,
}

pub(crate) fn debug(args: DebugArgs) -> Result<(), Failed> {
    let Action::Bundle(BundleArgs { out, target }) = args.action;
    target.read_secrets()?;
    let groups = target.named_groups()?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&out)
        .with_context(|| format!("--out {}", out.display()))?;
    let mut servers: BTreeMap<String, Value> = BTreeMap::new();
    let mut waiting: Vec<Address> = groups.into_iter().flat_map(|group| group.access.servers).collect();
    while let Some(server) = waiting.pop() {
        if servers.contains_key(&server.to_string()) {
            continue;
        }
        let (answers, others) = collect(&server, target.timeout.min(WAIT));
        servers.insert(server.to_string(), answers);
        waiting.extend(others);
    }
    let count = servers.values().filter(|answers| answers.get("error").is_none()).count();
    let bundle = json!({ "quorate": env!("CARGO_PKG_VERSION"), "servers": servers });
    serde_json::to_writer_pretty(&mut file, &bundle)?;
    file.write_all(b"\n")?;
    complain(&format!("{} contains the answers of {count} servers", out.display()));
    Ok(())
}

/// The replies of one server, and the addresses of the other servers that it knows.
fn collect(server: &Address, wait: Duration) -> (Value, Vec<Address>) {
    let mut connection = match ServerConnection::open(server, wait) {
        Ok(connection) => connection,
        Err(error) => return (json!({ "error": error.to_string() }), Vec::new()),
    };
    let mut others = Vec::new();
    let mut answers = BTreeMap::new();
    for (name, question) in QUESTIONS {
        let answer = match connection.call(question, wait) {
            Ok(answer) => answer,
            Err(error) => {
                answers.insert(name, json!({ "error": error.to_string() }));
                break;
            }
        };
        if name == "info"
            && let Ok(info) = Info::parse(&answer)
        {
            let addresses = info.text("quorate_client_addresses").split(',');
            others.extend(addresses.filter_map(|address| address.parse().ok()));
        }
        answers.insert(name, readable(&answer));
    }
    (json!(answers), others)
}

/// Converts a reply to JSON. A text with several lines becomes a list, and a text that is JSON is embedded as
/// JSON.
fn readable(answer: &Frame) -> Value {
    let value = to_json(answer);
    let Some(text) = value.as_str() else { return value };
    match serde_json::from_str(text) {
        Ok(inner) => inner,
        Err(_) if text.contains('\n') => text.lines().collect(),
        Err(_) => value,
    }
}
