//! Rules for the text of the repository. This crate contains only tests and what they need.
//!
//! | module | checks |
//! |---|---|
//! | `prose` | the manual and the comments use no retired phrase, and comments are wrapped |
//! | `names` | the identifiers use no retired word |
//! | `links` | every link leads to a file and a heading, in the repository and in the installed manual |
//! | `reference` | the reference names every setting, metric, `INFO` field and error class |
//! | `determinism` | every deterministic crate has a `clippy.toml` that rejects clocks and random orders |
//! | `layers` | the modules of the server, the migration and the keyspace use only those below them |
//! | `fixtures` | each released version has stored data that the tests open |
//! | `levels` | only the state machine names the format levels of earlier releases |
//! | `checks` | `./check` installs nothing unasked, and never a service |
//! | this file | the length of source files, and version numbers |

#![forbid(unsafe_code)]

use std::fs;
use std::path::{Path, PathBuf};

/// Extensions of the files that people read.
const TEXT: [&str; 10] = ["cjs", "html", "js", "md", "ts", "py", "rs", "sh", "toml", "txt"];

/// Directories with files that tools write, and this crate, which quotes what it rejects.
const SKIPPED: [&str; 5] = ["build", "corpus", "node_modules", "target", "tidy"];

/// A text file of the repository.
pub struct TextFile {
    /// The file's path, relative to the root of the repository.
    pub path: PathBuf,
    /// The file's content.
    pub text: String,
}

/// All text files of the repository, sorted by path.
pub fn text_files() -> Vec<TextFile> {
    let root = root();
    let mut files = Vec::new();
    for name in ["README.md", "CONTRIBUTING.md", "CHANGELOG.md", "SECURITY.md"]
        .into_iter()
        .chain(["checks", "clients", "crates", "docs", "fuzz", "scripts"])
    {
        collect(&root, &root.join(name), &mut files);
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn collect(root: &Path, path: &Path, files: &mut Vec<TextFile>) {
    if path.is_dir() {
        if path.file_name().is_some_and(|name| SKIPPED.iter().any(|skipped| name == *skipped)) {
            return;
        }
        for entry in fs::read_dir(path).expect("the folder is readable") {
            collect(root, &entry.expect("the entry is readable").path(), files);
        }
        return;
    }
    // The scripts of goldenscript and of the shell have no extension.
    let is_text = path.extension().is_none_or(|extension| TEXT.iter().any(|known| extension == *known));
    if is_text && let Ok(text) = fs::read_to_string(path) {
        let path = path.strip_prefix(root).expect("it is below the root").to_path_buf();
        files.push(TextFile { path, text });
    }
}

#[cfg(test)]
mod checks;
#[cfg(test)]
mod determinism;
#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod layers;
#[cfg(test)]
mod levels;
#[cfg(test)]
mod links;
#[cfg(test)]
mod names;
#[cfg(test)]
mod prose;
#[cfg(test)]
mod reference;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_file_has_at_most_600_lines_without_its_tests() {
        let is_long = |file: &TextFile| {
            let lines = file.text.lines().take_while(|line| *line != "#[cfg(test)]").count();
            file.path.components().any(|part| part.as_os_str() == "src") && lines > 600
        };
        let long: Vec<_> = text_files().into_iter().filter(is_long).map(|file| file.path).collect();
        assert!(long.is_empty(), "split these files: {long:?}");
    }

    /// Each version with the newest format level that it writes. A row never changes after its version is
    /// released. (Two different binaries were released as 0.2.0, with the format levels 10 and 11. That also
    /// happened with 0.1.0.)
    pub(crate) const LEVELS_OF_VERSIONS: [(&str, u16); 6] =
        [("0.1.0", 9), ("0.2.0", 11), ("0.3.0", 12), ("0.4.0", 13), ("0.5.0", 14), ("0.6.0", 15)];

    #[test]
    fn a_new_level_comes_with_a_new_version() {
        let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
        let source = read("crates/keyspace/src/cluster/levels.rs");
        let (version, level) = LEVELS_OF_VERSIONS[LEVELS_OF_VERSIONS.len() - 1];
        assert!(
            version == env!("CARGO_PKG_VERSION")
                && source.contains(&format!("pub const LEVEL_MAX: u16 = {level};")),
            "version {version} has level {level}: for a new level, raise the version and add a row to LEVELS_OF_VERSIONS"
        );
        assert!(LEVELS_OF_VERSIONS.is_sorted_by(|a, b| a.0 != b.0 && a.1 <= b.1));
        let (previous, served_min) = LEVELS_OF_VERSIONS[LEVELS_OF_VERSIONS.len() - 2];
        assert!(
            source.contains(&format!("pub const LEVEL_SERVED_MIN: u16 = {served_min};"))
                && read("crates/server/src/peers/versions.rs").contains(&format!("&str = \"{previous}\";")),
            "LEVEL_SERVED_MIN and PREVIOUS_RELEASE must be those of version {previous}"
        );
        let changelog = read("CHANGELOG.md");
        let newest = changelog.split("\n## ").nth(1).expect("a version");
        assert!(
            newest.contains(&format!("level {level} (")),
            "the changelog must name the level of {version}"
        );
    }

    /// A chart cannot read files outside of its directory.
    #[test]
    fn the_chart_has_a_current_copy_of_the_alerts() {
        let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
        let (original, copy) = ("deploy/alerts.yml", "deploy/helm/files/alerts.yml");
        assert!(read(original) == read(copy), "copy {original} to {copy}");
    }

    /// `quorate upgrade` tells binaries apart by their versions, so a released version must not be used
    /// again.
    #[test]
    fn everything_has_the_version_that_the_changelog_describes_first() {
        let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
        let changelog = read("CHANGELOG.md");
        let versions: Vec<&str> = changelog.lines().filter_map(|line| line.strip_prefix("## ")).collect();
        let (newest, released) = versions.split_first().expect("a version");
        let version = newest.trim_end_matches(" (unreleased)");
        assert_eq!(version, env!("CARGO_PKG_VERSION"));
        assert!(!released.is_empty() && !released.contains(&version), "{versions:?}");
        let places = [
            ("clients/python/pyproject.toml", format!("version = \"{version}\"")),
            ("clients/javascript/package.json", format!("\"version\": \"{version}\"")),
            ("package.json", format!("\"version\": \"{version}\"")),
            ("docs/guides/install.md", format!("quorate-{version}-linux-x86_64.tar.gz")),
            ("deploy/kubernetes.yaml", format!("image: quorate:{version}\n")),
            ("deploy/kubernetes-sidecar.yaml", format!("image: quorate:{version}\n")),
            ("deploy/helm/Chart.yaml", format!("version: {version}\nappVersion: \"{version}\"\n")),
        ];
        for (path, text) in places {
            assert!(read(path).contains(&text), "{path} lacks {text}");
        }
    }
}
