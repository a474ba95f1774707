//! Only the state machine knows the format levels of earlier releases, because only it replays old entries.
//! All other code may assume `LEVEL_SERVED_MIN`.

use super::text_files;

const LEVELS: &str = "crates/keyspace/src/cluster/levels.rs";
const STATE_MACHINE: [&str; 5] = [
    "crates/json/",
    "crates/keyspace/",
    "crates/lua/",
    "crates/replica/src/machine",
    "crates/replica/tests/",
];

/// The name and the value of a line that defines a format level.
fn constant(line: &str) -> Option<(&str, u16)> {
    let (name, value) = line.strip_prefix("pub const ")?.strip_suffix(';')?.split_once(": u16 = ")?;
    Some((name, value.parse().ok()?))
}

#[test]
fn only_the_state_machine_names_an_old_level() {
    let files = text_files();
    let levels = files.iter().find(|file| file.path.ends_with(LEVELS)).expect("the file of the levels");
    let constants: Vec<(&str, u16)> = levels.text.lines().filter_map(constant).collect();
    let (_, served_min) =
        constants.iter().find(|(name, _)| *name == "LEVEL_SERVED_MIN").expect("the constant");
    let is_old = |(name, level): &&(&str, u16)| {
        (name.starts_with("LEVEL_OF_") || *name == "LEVEL_FIRST") && level <= served_min
    };
    let old: Vec<&str> = constants.iter().filter(is_old).map(|(name, _)| *name).collect();
    assert!(old.len() > 30, "only {old:?}");
    let mut found = Vec::new();
    for file in &files {
        let path = file.path.to_string_lossy();
        if path.ends_with(".rs") && !STATE_MACHINE.iter().any(|start| path.starts_with(start)) {
            found.extend(
                old.iter().filter(|name| file.text.contains(*name)).map(|name| format!("{path}: {name}")),
            );
        }
    }
    assert!(found.is_empty(), "no cluster serves below these levels, so delete the conditions: {found:#?}");
}
