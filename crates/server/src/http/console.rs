//! The files of the console. They are embedded in the binary, and load nothing from elsewhere.

use quorate_http::{Answer, StatusCode};

use super::with_type;

/// Path, type and content.
const FILES: [(&str, &str, &str); 4] = [
    ("/", "text/html; charset=utf-8", include_str!("../../console/index.html")),
    ("/console.css", "text/css; charset=utf-8", include_str!("../../console/console.css")),
    ("/console.js", "text/javascript; charset=utf-8", include_str!("../../console/console.js")),
    ("/icon.svg", "image/svg+xml", include_str!("../../console/icon.svg")),
];

pub(super) fn file(path: &str) -> Option<Answer> {
    let (_, content_type, content) = FILES.iter().find(|(known, ..)| *known == path)?;
    Some(with_type(StatusCode::OK, content_type, *content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_console_is_small_and_loads_nothing_from_elsewhere() {
        let bytes: usize = FILES.iter().map(|(.., content)| content.len()).sum();
        assert!(bytes < 150_000, "{bytes} bytes");
        for (path, _, content) in FILES {
            let allowed = content.replace("http://www.w3.org/2000/svg", "");
            assert!(!allowed.contains("http://") && !allowed.contains("https://"), "{path}");
        }
    }
}
