//! A run as an HTML page: leaders, faults, and the clients' operations over time. The page needs no other
//! file. This module collects the data, and `page.html` draws it.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::checks::history::{Action, Operation, Outcome};
use crate::report::timeline::{Band, Mark};
use crate::run::Report;
use crate::run::options::Options;
use crate::run::overrides::leaves;

const PAGE: &str = include_str!("page.html");

/// Marks the place of the data in the page.
const PLACE: &str = "/*DATA*/";

pub fn write(to: &mut impl io::Write, case: &str, options: &Options, report: &Report) -> io::Result<()> {
    // Only the sequence `</` could end the script element that contains the data.
    let data = data(case, options, report).to_string().replace("</", "<\\/");
    let (before, after) = PAGE.split_once(PLACE).expect("the page has a place for the data");
    to.write_all(before.as_bytes())?;
    to.write_all(data.as_bytes())?;
    to.write_all(after.as_bytes())
}

fn data(case: &str, options: &Options, report: &Report) -> Value {
    let mut keys: BTreeMap<&Bytes, Vec<Value>> = BTreeMap::new();
    let core = report.explanation.as_ref().map_or(&[][..], |explanation| &explanation.core);
    for (at, operation) in report.history.operations().iter().enumerate() {
        let role = core.iter().position(|id| id.0 == at).map(|place| place + 1);
        let is_culprit = report.explanation.as_ref().is_some_and(|explanation| explanation.culprit.0 == at);
        keys.entry(&operation.key).or_default().push(drawn(operation, role, is_culprit));
    }
    let keys: Vec<Value> = keys
        .into_iter()
        .map(|(key, operations)| json!({"key": key.escape_ascii().to_string(), "operations": operations}))
        .collect();
    let servers = options.hosts();
    let options: Vec<Value> = leaves(options).into_iter().map(|(path, value)| json!([path, value])).collect();
    json!({
        "command": format!("quorate-sim run {case}"),
        "seed": report.seed,
        "end": report.simulated,
        "violation": report.violation.as_ref().map(|violation| json!({
            "invariant": violation.invariant,
            "details": violation.details,
        })),
        "explanation": report.explanation.as_ref().map(|explanation| json!({
            "key": explanation.key.escape_ascii().to_string(),
            "why": explanation.why,
            "core": explanation.core.len(),
        })),
        "servers": servers,
        "bands": report.timeline.bands.iter().map(band).collect::<Vec<_>>(),
        "marks": report.timeline.marks.iter().map(mark).collect::<Vec<_>>(),
        "keys": keys,
        "options": options,
    })
}

fn band(band: &Band) -> Value {
    let Band { kind, host, text, from, to } = band;
    json!({"kind": kind.name(), "host": host, "text": text, "from": from, "to": to})
}

fn mark(mark: &Mark) -> Value {
    let Mark { host, text, at } = mark;
    json!({"host": host, "text": text, "at": at})
}

fn drawn(operation: &Operation, role: Option<usize>, is_culprit: bool) -> Value {
    let kind = match (&operation.action, &operation.outcome) {
        (_, Outcome::NotExecuted) => "refused",
        (Action::Get | Action::Length, _) => "read",
        (Action::Put { .. } | Action::Append { .. } | Action::Delete { .. }, _) => "write",
    };
    // The client number `u32::MAX` stands for the simulator itself, which reads all keys at the end.
    let client = (operation.client != u32::MAX).then_some(operation.client);
    let is_known = operation.returned.is_some() && operation.outcome != Outcome::Unknown;
    let mut drawn = json!({
        "c": client,
        "kind": kind,
        "from": operation.call_at,
        "to": operation.returned.map(|_| operation.returned_at),
        "did": operation.action.to_string(),
        "got": if is_known { operation.outcome.to_string() } else { "unknown".to_owned() },
    });
    if !is_known {
        drawn["unknown"] = json!(true);
    }
    if let Some(role) = role {
        drawn["role"] = json!(role);
    }
    if is_culprit {
        drawn["culprit"] = json!(true);
    }
    drawn
}
