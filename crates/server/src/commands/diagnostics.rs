//! `LATENCY`, `MEMORY`, `MODULE LIST` and `LOLWUT`: the diagnostic commands that Redis tools send.

use quorate_replica::cluster::members::quorum;

use super::{Call, CommandError, Outcome, is_word};
use crate::figures::latencies::LIMITS_US;
use crate::figures::slow_commands::SlowCommand;
use crate::server::Server;
use crate::system_memory::resident_bytes;
use crate::watch::diagnosis::diagnose;

/// The only event of `LATENCY`: a command that `SLOWLOG` contains.
const EVENT: &str = "command";

fn slow_commands(call: &Call<'_>) -> Vec<SlowCommand> {
    call.server.figures.slow_commands.latest(usize::MAX)
}

/// `LATENCY LATEST`: for each event, its name, the time and duration of its latest occurrence, and its
/// longest duration.
pub(super) fn latest(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let slow = slow_commands(call);
    let longest_us = slow.iter().map(|command| command.took_us).max().unwrap_or(0);
    let mut reply = call.reply();
    reply.array(slow.len().min(1));
    if let Some(last) = slow.first() {
        reply.array(4);
        reply.bulk(EVENT.as_bytes());
        reply.integer(last.unix_s);
        reply.integer(last.took_us / 1_000);
        reply.integer(longest_us / 1_000);
    }
    Ok(Outcome::Answered)
}

/// `LATENCY HISTORY event`: the time and duration of each occurrence, the oldest first.
pub(super) fn history(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let slow = if is_word(call.argument(2), EVENT) { slow_commands(call) } else { Vec::new() };
    let mut reply = call.reply();
    reply.array(slow.len());
    for command in slow.iter().rev() {
        reply.array(2);
        reply.integer(command.unix_s);
        reply.integer(command.took_us / 1_000);
    }
    Ok(Outcome::Answered)
}

/// `LATENCY RESET [event …]`.
pub(super) fn reset(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let events = &call.arguments[2..];
    let is_meant = events.is_empty() || events.iter().any(|event| is_word(event, EVENT));
    let is_reset = is_meant && !slow_commands(call).is_empty();
    if is_reset {
        call.server.figures.slow_commands.clear();
    }
    call.reply().integer(is_reset.into());
    Ok(Outcome::Answered)
}

/// `LATENCY HISTOGRAM [command …]`: for each command, the number of calls and a cumulative histogram of their
/// durations.
pub(super) fn histogram(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let wanted = &call.arguments[2..];
    let mut all = call.server.figures.latencies.latest();
    all.retain(|name, _| wanted.is_empty() || wanted.iter().any(|wanted| is_word(wanted, name)));
    let mut reply = call.reply();
    reply.map(all.len());
    for (name, latency) in all {
        reply.bulk(name.as_bytes());
        reply.map(2);
        reply.bulk(b"calls");
        reply.integer(i64::try_from(latency.count()).unwrap_or(i64::MAX));
        reply.bulk(b"histogram_usec");
        let mut sum = 0;
        let limits = LIMITS_US.into_iter().chain([i64::MAX as u64]).zip(latency.buckets);
        let steps: Vec<(u64, u64)> = limits
            .filter(|(_, count)| *count > 0)
            .map(|(limit, count)| {
                sum += count;
                (limit, sum)
            })
            .collect();
        reply.map(steps.len());
        for number in steps.into_iter().flat_map(|(limit, sum)| [limit, sum]) {
            reply.integer(i64::try_from(number).unwrap_or(i64::MAX));
        }
    }
    Ok(Outcome::Answered)
}

/// `LATENCY DOCTOR` and `MEMORY DOCTOR`: the problems that this server knows.
pub(super) fn doctor(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let problems = diagnose(call.server, &call.server.replica.status());
    let texts: Vec<&str> = problems.iter().map(|problem| &*problem.text).collect();
    let text =
        if texts.is_empty() { "This server knows of no problem.".to_owned() } else { texts.join("\n") };
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Outcome::Answered)
}

/// `MEMORY STATS`.
pub(super) fn memory_stats(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let facts = memory_facts(call.server);
    let mut reply = call.reply();
    reply.map(facts.len());
    for (name, fact) in facts {
        reply.bulk(name.as_bytes());
        match fact {
            Ok(number) => reply.integer(i64::try_from(number).unwrap_or(i64::MAX)),
            Err(part) => reply.double(part),
        }
    }
    Ok(Outcome::Answered)
}

/// The fields of `MEMORY STATS`, with the names of Redis. `Ok` is an integer, and `Err` is a ratio or a
/// percentage.
fn memory_facts(server: &Server) -> Vec<(&'static str, Result<u64, f64>)> {
    let status = server.replica.status();
    let (used, data, keys) = (server.used_bytes(&status), status.memory.data_bytes, status.keys);
    let peak = server.figures.counters.peak_bytes.get();
    let resident = resident_bytes();
    let clients = server.clients.connections.memory_bytes(&server.clients.states()) as u64;
    // As in `INFO`, include the memory that the process needs without data.
    let expected = used + status.log_memory_bytes + server.process.resident_at_start;
    let percent = |one: u64, of: u64| Err(one as f64 * 100.0 / of.max(1) as f64);
    vec![
        ("peak.allocated", Ok(peak)),
        ("total.allocated", Ok(used)),
        ("startup.allocated", Ok(server.process.resident_at_start)),
        ("replication.backlog", Ok(status.log_memory_bytes)),
        ("clients.slaves", Ok(0)),
        ("clients.normal", Ok(clients)),
        ("overhead.total", Ok(used - data)),
        ("keys.count", Ok(keys)),
        ("keys.bytes-per-key", Ok(used / keys.max(1))),
        ("dataset.bytes", Ok(data)),
        ("dataset.percentage", percent(data, used)),
        ("peak.percentage", percent(used, peak)),
        ("fragmentation", Err(resident as f64 / expected.max(1) as f64)),
        ("fragmentation.bytes", Ok(resident.saturating_sub(expected))),
    ]
}

/// `MEMORY PURGE`: does nothing, because freed memory returns to the system by itself.
pub(super) fn memory_purge(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.ok()
}

/// `MODULE LIST`: there are no modules, but some libraries look for these two before they search.
pub(super) fn modules(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let modules = [("ReJSON", 20_803), ("search", 21_005)];
    let mut reply = call.reply();
    reply.array(modules.len());
    for (name, version) in modules {
        reply.map(2);
        ["name", name, "ver"].iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.integer(version);
    }
    Ok(Outcome::Answered)
}

/// `LOLWUT [VERSION version]`: draws the servers, and marks a majority.
pub(super) fn lolwut(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let members = call.server.replica.status().members.len().max(1);
    let majority = quorum(members);
    let row: Vec<&str> = (0..members).map(|place| if place < majority { "(#)" } else { "( )" }).collect();
    let text = format!(
        "\n    {}\n\n{majority} of {members} must agree.\nQuorate ver. {}\n",
        row.join("---"),
        env!("CARGO_PKG_VERSION")
    );
    call.reply().verbatim(*b"txt", text.as_bytes());
    Ok(Outcome::Answered)
}
