//! The pages in `docs/reference` name everything that the source code defines. These tests read the source
//! text, so they need no server, and they also find what a server shows only in rare states.

use std::collections::BTreeSet;
use std::fs;

use regex::Regex;

use super::{root, text_files};

const UPDATE: &str = "UPDATE_README=1 cargo test --workspace the_page_of";

fn page(name: &str) -> String {
    fs::read_to_string(root().join("docs/reference").join(name)).unwrap()
}

/// The Rust code whose path below `crates` begins with one of these prefixes, without tests and comments.
fn code(prefixes: &[&str]) -> String {
    let mut code = String::new();
    for file in text_files() {
        let path = file.path.to_string_lossy();
        let Some(path) = path.strip_prefix("crates/") else { continue };
        let is_code = path.contains("/src/") && file.path.extension().is_some_and(|end| end == "rs");
        if is_code && !path.contains("/tests") && prefixes.iter().any(|prefix| path.starts_with(prefix)) {
            let lines = file.text.split("\n#[cfg(test)]\nmod tests {").next().unwrap().lines();
            code.extend(
                lines.filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| [line, "\n"]),
            );
        }
    }
    code
}

/// The first group of each match. Fails without a match, because then the pattern no longer fits the text.
fn matches(pattern: &str, text: &str) -> BTreeSet<String> {
    let regex = Regex::new(pattern).expect("a valid pattern");
    let found: BTreeSet<String> = regex.captures_iter(text).map(|found| found[1].to_owned()).collect();
    assert!(!found.is_empty(), "nothing matches {pattern}");
    found
}

/// The flags that `--help` shows, and the environment variables, of this code.
fn settings(code: &str) -> BTreeSet<String> {
    let field = Regex::new(r"(?s)#\[arg\((.*?)\)\]\s*(?:pub\S* )?(\w+):").expect("a valid pattern");
    let long = Regex::new(r#"\blong\b(?: = "([^"]+)")?"#).expect("a valid pattern");
    let shown = field.captures_iter(code).filter(|field| !field[1].contains("hide = true"));
    let mut names: BTreeSet<String> = shown
        .filter_map(|field| {
            let name = long.captures(&field[1])?.get(1).map_or(&field[2], |name| name.as_str());
            Some(format!("--{}", name.replace('_', "-")))
        })
        .collect();
    assert!(!names.is_empty(), "no field has #[arg(long)]");
    names.extend(matches(r#""((?:QUORATE|AWS|XDG)_[A-Z0-9_]+)""#, code));
    names
}

/// The flags and variables in the rows of a page, without the last cell: a mention in the meaning of another
/// setting does not count.
fn listed_settings(page: &str) -> BTreeSet<String> {
    let cells: Vec<&str> = page.lines().filter_map(|row| Some(row.rsplit_once(" | ")?.0)).collect();
    matches(r"(?:\| |`, )`(--[a-z0-9-]+|[A-Z0-9_]+)", &cells.join("\n"))
}

#[test]
fn the_reference_has_every_setting() {
    let services = settings(&code(&["server/", "basis/", "quorate/src/cli/proxy"]));
    let mut listed = listed_settings(&page("settings.md"));
    let missing: Vec<_> = services.difference(&listed).collect();
    assert!(missing.is_empty(), "docs/reference/settings.md lacks {missing:?}. Run: {UPDATE}");

    let tools = settings(&code(&["quorate/", "tool/", "backup/", "migration/"]));
    listed.extend(listed_settings(&page("cli.md")));
    let missing: Vec<_> = tools.difference(&listed).collect();
    assert!(missing.is_empty(), "docs/reference/cli.md lacks {missing:?}. Run: {UPDATE}");
}

#[test]
fn the_reference_has_every_metric() {
    let server = matches(r#"(?:\bone\(|\bgauge\(|\bname:)\s*"(\w+)""#, &code(&["server/src/watch/metrics"]));
    let proxy = matches(r#"\.register\(\s*"(\w+)""#, &code(&["proxy/"]));
    let machine = matches(r#"\.register\(\s*"(\w+)""#, &code(&["supervisor/"]));
    let of_proxy = proxy.iter().map(|name| format!("proxy_{name}"));
    let defined = server
        .into_iter()
        .chain(of_proxy)
        .chain(machine.iter().map(|name| format!("machine_{name}")))
        .collect();
    let listed =
        matches(r"(?m)^\| `quorate_(\w+?)(?:_total)?` \| (?:counter|gauge|histogram) ", &page("metrics.md"));
    let different: Vec<_> = listed.symmetric_difference(&defined).collect();
    assert!(
        different.is_empty(),
        "only the code or only docs/reference/metrics.md has {different:?}. Run: {UPDATE}. If a metric exists \
         only in some states, the generator must reach such a state"
    );
}

#[test]
fn the_reference_has_every_field_of_info() {
    // Both patterns end before the variable part of a name, such as that of `db<number>`.
    let defined = matches(r#"\bline\(\s*text,\s*(?:&format!\()?"(\w+)"#, &code(&["server/src/commands"]));
    let listed = matches(r"(?m)^\| `(\w+)", &page("info.md"));
    let different: Vec<_> = listed.symmetric_difference(&defined).collect();
    assert!(different.is_empty(), "only the code or only docs/reference/info.md has {different:?}");
}

/// Words in capitals that begin a string in the code, and are neither a command nor an error class.
const NO_CLASSES: [&str; 2] = ["BCAST", "NOT"];

#[test]
fn the_reference_has_every_error_class() {
    let answering = [
        "client/src/relay",
        "forwarding/",
        "frontend/",
        "keyspace/",
        "migration/src/export/serve",
        "proxy/",
        "replica/",
        "routing/",
        "server/",
    ];
    let first_words = matches(r#""-?([A-Z]{3,}) [a-zA-Z0-9{]"#, &code(&answering));
    let listed = matches(r"(?m)^\| `([A-Z]+)` \|", &page("errors.md"));
    let commands = matches(r"`([A-Z]+)[ `]", &page("commands.md"));
    let is_class = |word: &&String| !commands.contains(*word) && !NO_CLASSES.contains(&word.as_str());
    let missing: Vec<_> = first_words.difference(&listed).filter(is_class).collect();
    assert!(missing.is_empty(), "docs/reference/errors.md lacks {missing:?}; or add the word to NO_CLASSES");
    let unused: Vec<_> = listed.difference(&first_words).collect();
    assert!(unused.is_empty(), "docs/reference/errors.md has {unused:?}, but the code does not");
}
