//! Formats lists, times, sizes and paths for messages and suggested commands.

use std::fmt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// The end of the year 9999, in milliseconds since 1970.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Formats milliseconds since 1970 as `2026-11-22T23:59:03.120Z`.
pub fn utc(ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_millis(time).to_string()
}

/// Names servers by their ids: `server 3`, `servers 2 and 3`, or `servers 1, 2 and 3`.
pub fn servers(ids: impl IntoIterator<Item = u64>) -> String {
    let mut ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    match (ids.pop(), ids.is_empty()) {
        (None, _) => "no server".to_owned(),
        (Some(only), true) => format!("server {only}"),
        (Some(last), false) => format!("servers {} and {last}", ids.join(", ")),
    }
}

/// The items, separated by commas.
pub fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// The text as it must stand in HTML, also inside an attribute.
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// A number with its noun: `1 key`, or `2 keys`.
pub fn plural(count: u64, word: &str) -> String {
    format!("{count} {word}{}", if count == 1 { "" } else { "s" })
}

/// A path as a word of a shell command: quoted if it needs to be.
pub fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+,:=@%".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// A number of bytes as Redis shows it: `1.50M`.
pub struct Bytes(pub u64);

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [char; 4] = ['K', 'M', 'G', 'T'];
        if self.0 < 1 << 10 {
            return write!(f, "{}B", self.0);
        }
        let unit = (1..UNITS.len()).rev().find(|unit| self.0 >> (10 * (unit + 1)) > 0).unwrap_or(0);
        write!(f, "{:.2}{}", self.0 as f64 / (1_u64 << (10 * (unit + 1))) as f64, UNITS[unit])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_in_time_is_shown_in_utc() {
        assert_eq!(utc(1_795_391_943_120), "2026-11-22T23:59:03.120Z");
        assert_eq!(utc(u64::MAX), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn a_list_of_servers_reads_like_a_sentence() {
        assert_eq!(servers([3]), "server 3");
        assert_eq!(servers([2, 3]), "servers 2 and 3");
        assert_eq!(servers([1, 2, 3]), "servers 1, 2 and 3");
    }

    #[test]
    fn a_path_is_quoted_only_if_a_shell_needs_it() {
        assert_eq!(shell_word(Path::new("/usr/bin/quorate")), "/usr/bin/quorate");
        assert_eq!(shell_word(Path::new("dir/a b/it's")), r"'dir/a b/it'\''s'");
    }

    #[test]
    fn sizes_have_the_short_form_of_redis() {
        for (bytes, text) in [
            (0, "0B"),
            (1_023, "1023B"),
            (1_024, "1.00K"),
            (1_572_864, "1.50M"),
            (1 << 30, "1.00G"),
            (1 << 50, "1024.00T"),
        ] {
            assert_eq!(Bytes(bytes).to_string(), text);
        }
    }
}
