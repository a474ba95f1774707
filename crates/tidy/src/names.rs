//! The identifiers in Rust use the terms of `docs/reference/glossary.md`, like the prose.

use super::{TextFile, text_files};

/// Retired words, and what to write instead.
const RETIRED: [(&[&str], &str); 4] = [
    (&["folder", "folders"], "directory"),
    (&["lifetime", "lifetimes"], "TTL"),
    (&["moment", "moments"], "point in time, or instant"),
    (&["archivist", "archivists"], "archiver"),
];
/// Retired for the costs of commands. The shops in examples and tests really pay.
const OF_COSTS: (&[&str], &str) = (&["pay", "pays", "paid", "unpaid", "payment", "payments"], "charge");
const CRATES_WITH_COSTS: [&str; 4] = ["crates/json", "crates/keyspace", "crates/lua", "crates/replica"];
/// Retired in the files that name a type for group connections. Elsewhere, a line is a line of text.
const OF_CONNECTIONS: (&[&str], &str) = (&["line", "lines"], "group connection");

/// The name of a deliberate bug, which the simulator prints in its traces.
const ALLOWED: [&str; 1] = ["SkipsFolderSyncs"];

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// The length of the comment, literal, identifier or other character with which this code begins.
fn token_length(code: &str) -> usize {
    let through =
        |from: usize, end: &str| code[from..].find(end).map_or(code.len(), |at| from + at + end.len());
    let after_prefix = code.strip_prefix("br").or(code.strip_prefix('r'));
    if let Some(rest) = after_prefix.filter(|rest| rest.trim_start_matches('#').starts_with('"')) {
        let hashes = &rest[..rest.find('"').expect("a quote")];
        return through(code.len() - rest.len() + hashes.len() + 1, &format!("\"{hashes}"));
    }
    match code.as_bytes() {
        [b'/', b'/', ..] => through(2, "\n"),
        [b'/', b'*', ..] => through(2, "*/"),
        [b'\'', b'\\', ..] => through(3, "'"),
        [b'\'', _, b'\'', ..] => 3,
        [b'"', rest @ ..] => {
            let mut at = 0;
            while let Some(byte) = rest.get(at).filter(|byte| **byte != b'"') {
                at += if *byte == b'\\' { 2 } else { 1 };
            }
            code.len().min(at + 2)
        }
        _ if code.starts_with(is_in_name) => code.find(|next| !is_in_name(next)).unwrap_or(code.len()),
        _ => code.chars().next().map_or(0, char::len_utf8),
    }
}

/// The identifiers of this code, without the calls of `str::lines`.
fn identifiers(mut code: &str) -> Vec<&str> {
    let mut found = Vec::new();
    while !code.is_empty() {
        code = code.strip_prefix(".lines()").unwrap_or(code);
        let (token, rest) = code.split_at(token_length(code));
        if token.chars().all(is_in_name) {
            found.push(token);
        }
        code = rest;
    }
    found
}

/// The words of an identifier in lower case, such as `disk` and `error` for `DiskError`.
fn words(identifier: &str) -> Vec<String> {
    let (mut spaced, mut is_after_lower) = (String::new(), false);
    for character in identifier.chars() {
        if is_after_lower && character.is_ascii_uppercase() {
            spaced.push('_');
        }
        is_after_lower = character.is_ascii_lowercase();
        spaced.push(character.to_ascii_lowercase());
    }
    spaced.split(|character: char| !character.is_ascii_lowercase()).map(str::to_owned).collect()
}

fn retired_in(file: &TextFile) -> Vec<String> {
    let mut names = identifiers(&file.text);
    names.sort_unstable();
    names.dedup();
    let mut retired = RETIRED.to_vec();
    if CRATES_WITH_COSTS.iter().any(|directory| file.path.starts_with(directory)) {
        retired.push(OF_COSTS);
    }
    if names.contains(&"GroupConnection") || names.contains(&"ToGroups") {
        retired.push(OF_CONNECTIONS);
    }
    let complaint = |name: &str| {
        let words = words(name);
        let (_, better) = retired.iter().find(|(old, _)| words.iter().any(|word| old.contains(&&**word)))?;
        Some(format!("{}: {name}: write {better}", file.path.display()))
    };
    names.into_iter().filter(|name| !ALLOWED.contains(name)).filter_map(complaint).collect()
}

#[test]
fn no_retired_word_returns_in_an_identifier() {
    let is_rust = |file: &&TextFile| file.path.extension().is_some_and(|extension| extension == "rs");
    let found: Vec<_> = text_files().iter().filter(is_rust).flat_map(retired_in).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn a_retired_word_is_found_in_identifiers_and_not_in_texts() {
    let count = |path: &str, text: &str| retired_in(&TextFile { path: path.into(), text: text.into() }).len();
    assert_eq!(count("a.rs", "let (data_folder, OWN_FOLDER) = FolderLock::unfolded('\"', lifetime);"), 4);
    assert_eq!(count("a.rs", "// folder\nprint(\"a \\\" folder\", r#\"a \" folder\"#, '\\'');"), 0);
    assert_eq!(count("crates/keyspace/a.rs", "pay(payload)"), 1);
    assert_eq!(count("crates/client/a.rs", "pay(line)"), 0);
    assert_eq!(count("a.rs", "let line: GroupConnection = pipeline(text.lines());"), 1);
}
