//! Warns about passwords and certificates with characters that their owner probably does not know about. No
//! warning shows a part of a secret.

use std::path::{Path, PathBuf};

use clap::Arg;

use super::values::inside_quotes;
use crate::certificates::{AUTHORITIES_FILE, CERTIFICATE_FILE};
use crate::text_file;

/// The size of the largest file that is inspected. The certificates of all public authorities together are
/// smaller.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The start of each certificate and key in a PEM file.
const PEM_START: &str = "-----BEGIN ";

/// The password in this variable, without a trailing line end. An empty variable counts as not set.
pub fn password_variable(name: &str) -> Option<String> {
    let password = std::env::var(name).ok()?;
    Some(password.trim_end_matches(['\r', '\n']).to_owned()).filter(|password| !password.is_empty())
}

/// A warning if this password is probably not the one that its owner will type.
pub fn password_doubt(password: &str) -> Option<String> {
    let problem = if password.contains(['\n', '\r']) {
        "has more than one line, and all lines count"
    } else if password.trim() != password {
        "begins or ends with a space, which counts"
    } else if inside_quotes(password).is_some() {
        "has quotes around it, which count"
    } else if password.contains(|letter: char| letter.is_control() || letter == '\u{feff}') {
        "contains invisible characters, which count"
    } else {
        return None;
    };
    Some(format!("the password {problem} as a part of it"))
}

/// Warnings about the content of the file or directory that a setting names. The name of the flag says which
/// content to expect. Errors are left to the code that uses the file.
pub(super) fn file_doubts(setting: &Arg, path: &Path) -> Vec<String> {
    let long = setting.get_long().unwrap_or_default();
    if long.ends_with("password-file") {
        let password = text(path).and_then(|text| password_doubt(text.trim_end_matches(['\r', '\n'])));
        return password.map(|doubt| format!("in {}, {doubt}", path.display())).into_iter().collect();
    }
    let pem_files: Vec<PathBuf> = match long.rsplit('-').next() {
        Some("ca" | "key") => vec![path.to_owned()],
        Some("cert" | "certs") => vec![path.join(CERTIFICATE_FILE), path.join(AUTHORITIES_FILE)],
        _ => Vec::new(),
    };
    pem_files.iter().filter_map(|path| pem_doubt(path)).collect()
}

/// The text of a small regular file. A pipe, such as `<(command)`, can be read only once, so it is not
/// inspected.
fn text(path: &Path) -> Option<String> {
    path.metadata().ok().filter(|file| file.is_file() && file.len() <= FILE_BYTES_MAX)?;
    text_file::read(path).ok()
}

/// A warning if a PEM block does not begin at the start of a line, because a PEM parser skips such a block.
/// That happens if files with byte order marks are joined.
fn pem_doubt(path: &Path) -> Option<String> {
    let is_skipped =
        |line: &str| line.contains(PEM_START) && !line.starts_with(PEM_START) && !line.starts_with('#');
    let line = text(path)?.lines().position(is_skipped)? + 1;
    Some(format!(
        "the certificate or key in {}, line {line}, is ignored. Remove the spaces or the byte order mark before {}",
        path.display(),
        PEM_START.trim_end()
    ))
}
