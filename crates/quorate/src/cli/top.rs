//! `quorate top`: what causes the work of the cluster, and who waits.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_basis::top::{Row, Top, time};
use quorate_basis::wording::{Bytes, list};
use quorate_resp::Frame;

use super::status::{CLEAR, WATCH_EVERY};
use super::{Failed, STATUS_WAIT_MAX, Target, print, table, wait};

/// How long the first screen waits for the figures of all servers. They need up to two seconds.
const FIRST_WAIT: Duration = Duration::from_secs(4);
const FIRST_ASK_EVERY: Duration = Duration::from_millis(250);

/// The arguments of `quorate top`.
#[derive(Args, Debug)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    target: Target,
    /// Shows the figures again every second, until Ctrl-C. That is the default for tables on a terminal
    #[arg(long, conflicts_with = "once")]
    watch: bool,
    /// Shows the figures once
    #[arg(long)]
    once: bool,
    /// Prints one JSON object instead of tables, with all rows
    #[arg(long)]
    json: bool,
    /// The number of users, clients, commands, scripts and keys that are shown, up to 16
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=16))]
    rows: u8,
}

pub(crate) fn top(args: &TopArgs) -> Result<(), Failed> {
    args.target.read_secrets()?;
    let is_live = !args.json && !args.once && io::stdout().is_terminal();
    let began = Instant::now();
    let mut top = of_cluster(&args.target)?;
    while !top.missing.is_empty() && began.elapsed() < FIRST_WAIT {
        wait(FIRST_ASK_EVERY);
        top = of_cluster(&args.target)?;
    }
    loop {
        let text =
            if args.json { format!("{}\n", serde_json::json!(top)) } else { describe(top, args.rows.into()) };
        print(if is_live { CLEAR.to_owned() + &text } else { text })?;
        if !is_live && !args.watch {
            return Ok(());
        }
        wait(WATCH_EVERY);
        top =
            of_cluster(&args.target).unwrap_or_else(|why| Top { missing: vec![why.text], ..Top::default() });
    }
}

/// Fails only if no group answers. The groups are looked up each time, because a split may add one.
fn of_cluster(target: &Target) -> Result<Top, Failed> {
    let groups = target.coverage()?.targets;
    let answers = std::thread::scope(|scope| {
        let asked = Vec::from_iter(groups.iter().map(|group| scope.spawn(|| of_group(group))));
        Vec::from_iter(asked.into_iter().map(|asked| asked.join().expect("asking does not panic")))
    });
    if let (true, Some(Err(why))) = (answers.iter().all(Result::is_err), answers.first()) {
        return Err(Failed::not_executed(why));
    }
    let mut all = Top::default();
    for (number, answer) in (1..).zip(answers) {
        let mut top = answer
            .unwrap_or_else(|why| Top { missing: vec![format!("group {number} ({why})")], ..Top::default() });
        if groups.len() > 1 {
            top.causes.iter_mut().for_each(|cause| *cause = format!("Group {number}: {cause}"));
        }
        all.add(top);
    }
    Ok(all)
}

/// Any server answers for its whole group.
fn of_group(group: &Target) -> Result<Top, String> {
    let mut reasons = Vec::new();
    for server in &group.access.servers {
        let why = match quorate_tool::ask(server, &["LATENCY", "TOP"], group.timeout.min(STATUS_WAIT_MAX)) {
            Ok(Frame::Bulk(json)) if let Ok(top) = serde_json::from_slice(&json) => return Ok(top),
            Ok(Frame::Error(text)) if !text.starts_with(b"ERR unknown") => {
                return Err(format!("{server}: {}", String::from_utf8_lossy(&text)));
            }
            Ok(_) => "its version cannot show this; upgrade it".to_owned(),
            Err(error) => error.to_string(),
        };
        reasons.push(format!("{server}: {why}"));
    }
    Err(reasons.join("; "))
}

fn describe(mut top: Top, rows_max: usize) -> String {
    top.truncate(rows_max);
    let mut lines = top.causes.clone();
    if !top.missing.is_empty() {
        lines.push(format!("No figures from {}.", list(&top.missing)));
    } else if lines.is_empty() {
        lines.push("Nothing stands out.".to_owned());
    }
    let mut text = format!("{}\n\n{}\n{}", lines.join("\n"), describe_work(&top), describe_servers(&top));
    // A terminal would interpret control characters, and the server may be anyone's.
    text.retain(|letter| letter == '\n' || !letter.is_control());
    text
}

fn describe_work(top: &Top) -> String {
    let titles = ["", "WORK", "COMMANDS/S", "LATENCY", "SIZE", "DB", "NAME"];
    let mut rows = vec![titles.map(str::to_owned).to_vec()];
    let Top { databases, users, clients, commands, scripts, keys, .. } = top;
    let kinds = ["database", "user", "client", "command", "script", "key"];
    for (kind, of_kind) in kinds.into_iter().zip([databases, users, clients, commands, scripts, keys]) {
        let cells = |(place, row): (usize, &Row)| {
            vec![
                if place == 0 { kind.to_owned() } else { String::new() },
                format!("{} %", top.percent(row)),
                row.commands.to_string(),
                time(row.mean(row.latency_us)),
                Bytes(row.mean(row.bytes)).to_string(),
                row.database.map(|number| number.to_string()).unwrap_or_default(),
                if kind == kinds[0] { String::new() } else { row.name.clone() },
            ]
        };
        rows.extend(of_kind.iter().enumerate().map(cells));
    }
    if databases.is_empty() { "No commands in the last second.\n".to_owned() } else { table(&rows) }
}

fn describe_servers(top: &Top) -> String {
    let titles = ["SERVER", "PROCESSOR", "SYNC", "CONNECTIONS", "NEW/S", "WAITING"];
    let rows = top.servers.iter().map(|server| {
        vec![
            server.address.clone(),
            format!("{} %", server.processor_percent),
            if server.sync_us == 0 { "-".to_owned() } else { time(server.sync_us) },
            server.connections.to_string(),
            server.new_connections.to_string(),
            server.waiting.to_string(),
        ]
    });
    table(&Vec::from_iter([titles.map(str::to_owned).to_vec()].into_iter().chain(rows)))
}
