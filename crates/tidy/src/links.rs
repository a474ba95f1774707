//! Every link in a Markdown file leads to a file, and to a heading if it names one.

use std::fs;
use std::path::Path;

use regex::Regex;

use super::{TextFile, root, text_files};

/// The anchors of a document's headings.
fn anchors(text: &str) -> Vec<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let titles = headings.map(|line| line.trim_start_matches('#').trim().to_lowercase());
    let is_kept = |letter: &char| letter.is_alphanumeric() || [' ', '-', '_'].contains(letter);
    titles.map(|title| title.chars().filter(is_kept).collect::<String>().replace(' ', "-")).collect()
}

/// The links that lead nowhere. The paths of the files are relative to `base`.
fn dead_links(base: &Path, files: &[TextFile]) -> Vec<String> {
    let link = Regex::new(r"\]\(([^)#:\s]*)(?:#([^)]*))?\)").expect("a valid pattern");
    let mut dead = Vec::new();
    for file in files.iter().filter(|file| file.path.extension().is_some_and(|end| end == "md")) {
        let directory = base.join(file.path.parent().expect("a file is in a directory"));
        for target in link.captures_iter(&file.text) {
            let page = if target[1].is_empty() { base.join(&file.path) } else { directory.join(&target[1]) };
            let leads = match target.get(2) {
                None => page.exists(),
                Some(anchor) => fs::read_to_string(page)
                    .is_ok_and(|text| anchors(&text).iter().any(|heading| heading == anchor.as_str())),
            };
            if !leads {
                dead.push(format!("{}: {}", file.path.display(), &target[0]));
            }
        }
    }
    dead
}

#[test]
fn no_link_is_dead_in_the_repository() {
    let dead = dead_links(&root(), &text_files());
    assert!(dead.is_empty(), "links that lead nowhere: {dead:#?}");
}

#[test]
#[cfg(feature = "other-programs")]
fn no_link_is_dead_in_the_manual_of_the_debian_package() {
    let installed = tempfile::tempdir().unwrap();
    let mut copy = std::process::Command::new(root().join("scripts/manual"));
    assert!(copy.arg(installed.path()).status().unwrap().success());
    let mut files = Vec::new();
    super::collect(installed.path(), installed.path(), &mut files);
    let readme = files.iter().find(|file| file.path == Path::new("README.md")).expect("the README");
    assert!(readme.text.contains("](docs/start/tutorial.md"), "links between pages must stay");
    let dead = dead_links(installed.path(), &files);
    assert!(dead.is_empty(), "links that lead nowhere: {dead:#?}");
}
