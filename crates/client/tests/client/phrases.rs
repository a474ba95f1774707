//! The relays of all three languages recognise the same replies.

use std::fs;
use std::path::Path;

use quorate_resp::phrases;

#[test]
fn the_libraries_for_python_and_javascript_have_each_phrase_of_the_table() {
    for (directory, extension) in [("python/src/quorate", "py"), ("javascript", "js")] {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../clients").join(directory);
        let files = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
        let sources = files.filter(|path| path.extension().is_some_and(|own| own == extension));
        let code: String = sources.map(|path| fs::read_to_string(path).unwrap()).collect();
        for phrase in phrases::ALL {
            // The phrase is a whole string or regular expression, or is followed by a number.
            let ends = ["\"", "/", "(\\d"];
            let is_whole =
                |start: &&str| ends.iter().any(|end| code.contains(&format!("{start}{phrase}{end}")));
            assert!(["\"", "/", "^"].iter().any(is_whole), "{} lacks {phrase:?}", directory.display());
        }
    }
}
