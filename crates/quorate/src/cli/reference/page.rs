//! Keeps the generated part of a page in `docs/reference` current. The tests with real servers use this file,
//! too.

const BEGIN: &str = "<!-- A test generates the text from here to the next comment. Do not edit it. -->\n";
const END: &str = "<!-- End of the generated text. -->\n";
const UPDATE: &str = "UPDATE_README=1 cargo test --workspace the_page_of";

/// Fails if the generated part of the page differs from `text`. With `UPDATE_README`, rewrites that part.
pub(crate) fn assert_current(name: &str, text: &str) {
    let path = format!("{}/../../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(BEGIN).expect("the comment before the generated text");
    let (stored, after) = rest.split_once(END).expect("the comment after the generated text");
    let text = format!("\n{}\n\n", text.trim());
    if std::env::var_os("UPDATE_README").is_some() {
        std::fs::write(path, [before, BEGIN, &text, END, after].concat()).unwrap();
        return;
    }
    let changed = text.lines().zip(stored.lines()).find(|(new, old)| new != old);
    assert!(stored == text, "docs/reference/{name} is outdated: {changed:#?}\nrun: {UPDATE}");
}

/// A table with these column titles. A `|` in a cell is escaped.
pub(crate) fn table(titles: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = format!("| {} |\n|{}\n", titles.join(" | "), "---|".repeat(titles.len()));
    for row in rows {
        let cells: Vec<String> = row.iter().map(|cell| cell.replace('|', "\\|")).collect();
        table.extend(["| ", &cells.join(" | "), " |\n"]);
    }
    table
}

/// A help text as Markdown on one line, with a full stop at its end.
pub(crate) fn sentence(help: &str) -> String {
    let text = markdown(help);
    if text.ends_with(['.', '…']) { text } else { text + "." }
}

/// Puts flags into backticks, except in quotations, and escapes the characters that Markdown would interpret.
pub(crate) fn markdown(text: &str) -> String {
    let (mut is_code, mut is_quoted) = (false, false);
    let word = |word: &str| {
        let is_plain = !is_code && !word.contains('`');
        is_code ^= !word.matches('`').count().is_multiple_of(2);
        is_quoted ^= !word.matches('"').count().is_multiple_of(2);
        let bare = word.trim_start_matches('(').trim_end_matches(['.', ',', ':', ';', ')']);
        match is_plain {
            true if bare.starts_with("--") && !is_quoted => word.replacen(bare, &format!("`{bare}`"), 1),
            true => word.replace('<', "\\<").replace('*', "\\*"),
            false => word.to_owned(),
        }
    };
    text.split_whitespace().map(word).collect::<Vec<_>>().join(" ")
}
