//! Each released version has a fixture: data that its binary has written, with a report of what that binary
//! has said about the data. Without one, no test would notice if a later version read that data differently.

use std::fs;

use super::root;
use super::tests::LEVELS_OF_VERSIONS;

const DATA: &str = "crates/quorate/tests/data";
const TESTS: &str = "crates/quorate/tests/server/cluster/fixtures.rs";

/// The names of the fixtures, each with its report. A fixture without a report has an empty one.
fn fixtures() -> Vec<(String, String)> {
    let with_report = |entry: std::io::Result<fs::DirEntry>| {
        let file = entry.unwrap().file_name().into_string().unwrap();
        let name = file.strip_suffix(".tar.gz").or(file.strip_suffix(".snap"))?;
        let report = fs::read_to_string(root().join(DATA).join(format!("{name}.txt")));
        Some((name.to_owned(), report.unwrap_or_default()))
    };
    fs::read_dir(root().join(DATA)).unwrap().filter_map(with_report).collect()
}

/// The released versions for which none of the reports has this format level.
fn lacking<'a>(
    versions: &[(&'a str, u16)],
    current: &str,
    changelog: &str,
    reports: &[String],
) -> Vec<&'a str> {
    let is_unreleased = |version: &str| {
        version == current && changelog.lines().any(|line| line == format!("## {version} (unreleased)"))
    };
    let has_report = |version: &str, level: u16| {
        let head = format!("written by quorate {version} at format level {level}");
        reports.iter().any(|report| report.lines().any(|line| line == head))
    };
    let lacks = |(version, level): &&(&str, u16)| !is_unreleased(version) && !has_report(version, *level);
    versions.iter().filter(lacks).map(|(version, _)| *version).collect()
}

#[test]
fn each_released_version_has_a_fixture() {
    let changelog = fs::read_to_string(root().join("CHANGELOG.md")).unwrap();
    let reports = Vec::from_iter(fixtures().into_iter().map(|(_, report)| report));
    let lacking = lacking(&LEVELS_OF_VERSIONS, env!("CARGO_PKG_VERSION"), &changelog, &reports);
    assert!(
        lacking.is_empty(),
        "{lacking:?} need a fixture in {DATA}: CONTRIBUTING.md says how to write one"
    );
}

#[test]
fn each_fixture_has_a_report_and_a_test() {
    let tests = fs::read_to_string(root().join(TESTS)).unwrap();
    for (name, report) in fixtures() {
        assert!(!report.is_empty(), "{name} has no report: run {DATA}/record.py");
        assert!(tests.contains(&format!("check(\"{name}\");")), "{name} has no test in {TESTS}");
    }
}

#[test]
fn only_the_current_version_may_lack_a_fixture_while_it_is_unreleased() {
    let versions = [("1.0.0", 20), ("1.1.0", 21)];
    let lacking = |changelog, report: &str| lacking(&versions, "1.1.0", changelog, &[report.to_owned()]);
    let report = "written by quorate 1.0.0 at format level 20";
    assert_eq!(lacking("## 1.1.0 (unreleased)", report), [""; 0]);
    assert_eq!(lacking("## 1.1.0", report), ["1.1.0"]);
    assert_eq!(lacking("## 1.1.0 (unreleased)\n## 1.0.0 (unreleased)", ""), ["1.0.0"]);
    assert_eq!(lacking("## 1.1.0 (unreleased)", "written by quorate 1.0.0 at format level 2"), ["1.0.0"]);
}
