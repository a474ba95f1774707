//! Stored data opens whole: today's binary says about each fixture what the binary that wrote it has said.
//!
//! A *fixture* is a file in `tests/data` that an older binary has written. Its *report* is the text file
//! beside it, in which `record.py` has stored questions with that binary's answers:
//!
//! | line of a report | meaning |
//! |---|---|
//! | `clock SECONDS` | All processes run at this time, so no TTL and no session of the fixture ever ends. |
//! | `groups N` | The fixture has one server for each of these groups. |
//! | `decrypt COMMAND` | The archive is encrypted. |
//! | `$ ARGUMENTS` | Runs a tool. The next line has the digests that it prints. |
//! | `[directory]`, `[backup]`, `[archive]`, `[set-aside]` | The next questions go to a cluster that has this data. |
//! | `connect MACHINE GROUP` | Opens a connection. Group 0 is the port of the settings. |
//! | `> COMMAND` | A question. The next line has its answer, in the form of `answers`. |
//! | `finished` | The remaining answers hold only after `quorate upgrade finish`. |
//!
//! A restored cluster gets its questions after `quorate upgrade finish`. A data directory gets them twice:
//! after its start, and after that command and a restart.
//!
//! If one of these tests fails, do not edit the report: users have data like this.

mod answers;
mod opened;

use quorate_harness::{Client, SOON, try_for};
use serde_json::{Value, json};

use answers::answer;
use opened::{Fixture, Opened};

/// The lines of a report without comments, each with its number.
type Lines<'a> = [(usize, &'a str)];

/// The answer that follows the line at this place.
fn recorded(lines: &Lines<'_>, at: usize) -> Value {
    serde_json::from_str(lines[at + 1].1).unwrap()
}

fn check_digests(fixture: &Fixture, head: &Lines<'_>) {
    for (at, (number, line)) in head.iter().enumerate() {
        let Some(arguments) = line.strip_prefix("$ ") else { continue };
        let said = fixture.succeeds(&Vec::from_iter(arguments.split(' ')));
        let is_digest = |word: &&str| word.bytes().all(|byte| byte.is_ascii_hexdigit());
        let digests = said.split("digest ").skip(1).filter_map(|rest| rest.get(..16).filter(is_digest));
        assert_eq!(json!(Vec::from_iter(digests)), recorded(head, at), "line {number}: {line}\n{said}");
    }
}

/// Asks all questions, and fails with all answers that differ.
fn ask(cluster: &Opened<'_>, lines: &Lines<'_>, is_finished: bool) {
    let mut client: Option<Client> = None;
    let mut may_lag = false;
    let mut differences = Vec::new();
    for (at, (number, line)) in lines.iter().enumerate() {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("connect", place) => {
                let (machine, group) = place.split_once(' ').unwrap();
                client = Some(cluster.connect(machine.parse().unwrap(), group.parse().unwrap()));
            }
            ("finished", _) if !is_finished => break,
            // A new format level revises the indexes in the background.
            ("finished", _) => may_lag = true,
            (">", question) => {
                let expected = recorded(lines, at);
                let mut compare = || {
                    let found = answer(client.as_mut().expect("a connection"), question);
                    if found == expected { Ok(()) } else { Err(found) }
                };
                let waits = may_lag && differences.is_empty();
                if let Err(found) = if waits { try_for(SOON, compare) } else { compare() } {
                    differences.push(format!("line {number}: {question}\n   was {expected}\n   is  {found}"));
                }
            }
            _ => assert!(lines[at - 1].1.starts_with("> "), "line {number} is not understood: {line}"),
        }
    }
    let when = if is_finished { "after" } else { "before" };
    assert!(differences.is_empty(), "{when} `upgrade finish`:\n{}", differences.join("\n"));
}

fn check(name: &str) {
    let report = std::fs::read_to_string(opened::data().join(format!("{name}.txt"))).unwrap();
    let is_content = |(_, line): &(usize, &str)| !line.is_empty() && !line.starts_with('#');
    let lines = Vec::from_iter((1..).zip(report.lines()).filter(is_content));
    let is_heading = |line: &str| ["[directory]", "[backup]", "[archive]", "[set-aside]"].contains(&line);
    let mut parts = lines.chunk_by(|_, (_, next)| !is_heading(next));
    let head = parts.next().unwrap();
    let setting = |name: &str| head.iter().find_map(|(_, line)| line.strip_prefix(name)?.strip_prefix(' '));
    let unpack = || Fixture::unpack(name, setting("clock").unwrap().parse().unwrap(), setting("decrypt"));
    check_digests(&unpack(), head);

    let sections = Vec::from_iter(parts);
    assert!(!sections.is_empty(), "the report of {name} has no questions");
    for section in sections {
        let (source, questions) = (section[0].1.trim_matches(['[', ']']), &section[1..]);
        let group = questions[0].1.rsplit(' ').next().unwrap();
        let fixture = unpack();
        let mut cluster = fixture.open(source, setting("groups").map(|groups| [groups, group]));
        if source == "directory" {
            ask(&cluster, questions, false);
            cluster.finish_upgrade();
            cluster.restart();
        } else {
            cluster.finish_upgrade();
        }
        ask(&cluster, questions, true);
    }
}

#[test]
fn a_backup_of_8ad3ecf_is_whole_needs_preloading() {
    check("8ad3ecf");
}

#[test]
fn the_data_of_766b211_is_whole_needs_preloading() {
    check("766b211");
}

/// The report lacks the data directory, because that binary never finishes the last entry of its log.
#[test]
fn the_backup_of_186eaae_is_whole_needs_preloading() {
    check("186eaae");
}

/// Commit 2e22b25f has written it.
#[test]
fn the_data_with_an_archive_of_format_1_is_whole_needs_preloading() {
    check("archive-format-1");
}

#[test]
fn the_data_of_bcc8f6d5_is_whole_needs_preloading() {
    check("bcc8f6d5");
}

#[test]
fn the_open_import_of_bcc8f6d5_is_whole_needs_preloading() {
    check("bcc8f6d5-import");
}

#[test]
fn the_cache_of_bcc8f6d5_is_whole_needs_preloading() {
    check("bcc8f6d5-cache");
}

#[test]
fn the_data_of_4d840e8c_is_whole_needs_preloading() {
    check("4d840e8c");
}

#[test]
fn the_groups_of_4d840e8c_are_whole_needs_preloading() {
    check("4d840e8c-groups");
}

#[test]
fn the_data_of_0c807959_is_whole_needs_preloading() {
    check("0c807959");
}

#[test]
fn the_data_of_01815a7e_is_whole_needs_preloading() {
    check("01815a7e");
}

/// One group was split into two. Format level 14 changes what two of the indexes find.
#[test]
fn the_machines_of_01815a7e_are_whole_needs_preloading() {
    check("01815a7e-machines");
}

/// Two groups were split into three.
#[test]
fn the_machines_of_491173f4_are_whole_needs_preloading() {
    check("491173f4");
}

/// The cluster began with 01815a7e, and keeps database 0 whole. Its logs and its encrypted archive contain
/// the change of the format level.
#[test]
fn the_machines_that_were_upgraded_to_491173f4_are_whole_needs_preloading() {
    check("491173f4-upgraded");
}
