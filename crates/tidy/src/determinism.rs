//! Each deterministic crate has a `clippy.toml` that rejects what would make two runs differ.

use std::fs;

use super::root;

/// The crates that may read a clock. Every other crate counts as deterministic, so that a further crate
/// cannot be forgotten.
const WITH_CLOCK: [&str; 14] = [
    "backup",
    "basis",
    "bench",
    "faults",
    "harness",
    "http",
    "migration",
    "proxy",
    "quorate",
    "server",
    "sockets",
    "supervisor",
    "tidy",
    "tool",
];

/// What every deterministic crate must reject: either the whole type, or its function `now`.
const REJECTED: [&str; 4] =
    ["std::time::Instant", "std::time::SystemTime", "std::collections::HashMap", "std::collections::HashSet"];

/// The name of each crate, with the lines of its `clippy.toml` that are no comments, if it has that file.
fn crates() -> Vec<(String, Option<String>)> {
    let directories = fs::read_dir(root().join("crates")).unwrap().map(|entry| entry.unwrap().path());
    let without_comments = |text: String| {
        text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with('#')).collect()
    };
    directories
        .filter(|directory| directory.join("Cargo.toml").exists())
        .map(|directory| {
            let name = directory.file_name().unwrap().to_string_lossy().into_owned();
            (name, fs::read_to_string(directory.join("clippy.toml")).ok().map(without_comments))
        })
        .collect()
}

#[test]
fn every_deterministic_crate_rejects_clocks_and_random_orders() {
    for (name, settings) in crates().into_iter().filter(|(name, _)| !WITH_CLOCK.contains(&name.as_str())) {
        let settings = settings.unwrap_or_default();
        for path in REJECTED {
            assert!(
                ["", "::now"].iter().any(|end| settings.contains(&format!("path = \"{path}{end}\""))),
                "crates/{name}/clippy.toml must reject {path}. If the crate is not deterministic, add it to \
                 WITH_CLOCK"
            );
        }
    }
}

/// Clippy reads only the nearest file.
#[test]
fn every_clippy_toml_repeats_the_settings_of_the_root() {
    let common = fs::read_to_string(root().join("clippy.toml")).unwrap();
    for (name, settings) in crates() {
        let Some(settings) = settings else { continue };
        for setting in common.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            assert!(settings.lines().any(|own| own == setting), "crates/{name}/clippy.toml lacks {setting}");
        }
    }
}
