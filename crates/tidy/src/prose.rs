//! The manual and the comments use the terms of `docs/reference/glossary.md`, in plain English.

use regex::Regex;

use super::{TextFile, text_files};

/// The width of the code, as in `rustfmt.toml`.
const COMMENT_COLUMNS_MAX: usize = 110;

/// Retired phrases, which the text must not use, and what to write instead. Letter case counts only inside
/// `(?-i:…)`.
const RETIRED: &[(&str, &str)] = &[
    (r"\bsee the module\b", "the fact itself"),
    (r"^(?-i:The same)( for| with| in| as|[.,:])", "the fact itself"),
    (r"\bsigns? of life\b", "keepalive"),
    (r"\b(in|its|their) office\b", "leadership"),
    (r"\bdata folders?\b", "data directory"),
    (r"\bold servers?\b", "source, or server of an older version"),
    (r"\bthe way back\b", "migrating back"),
    (r"\bany second\b", "point in time"),
    (r"\bsteady clocks?\b", "monotonic clock"),
    (r"\blifetimes?\b", "TTL"),
    (r"\b(fuses?|fuel)\b", "budget"),
    (r"\bheld writes?\b", "quarantined write"),
    (r"\bailments?\b", "degraded server"),
    (r"\b(is|are|was|were|or|nor) doubled\b", "duplicated"),
    (r"\banew\b", "again"),
    (r"\b(has|have) got\b", "has received"),
    (r"\bfor ever\b", "forever"),
    (r"\b(nobody|somebody|whoever|whomever)\b", "the name of the thing"),
    (r"\b(is to be had|(is|are) no matter|aloud|so many|(says|tells) so)\b", "plain words"),
    (r"\bbut for (the|what|its|those|that)\b", "except"),
    (r", where (it|there|that|one|they|this|these|no|all) \w+", "if, when or because"),
    (r"(^|[.:;] )(?-i:Where) (it|there|that|one|they|a|an|the|no) \w+[^?]*$", "if or when"),
    (
        r"(^|[.:;] )(?-i:Who|What) (has|is|does|was|waits|comes|asks|holds|leads|writes|reads|needs)\b[^?]*$",
        "the name of the thing",
    ),
];

/// The kind of text in triple quotes that a line of Python continues.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quoted {
    Nothing,
    Docstring,
    Data,
}

/// The prose in this line of a source file, if it has any.
fn comment_in<'a>(line: &'a str, extension: &str, quoted: &mut Quoted) -> Option<&'a str> {
    if extension != "py" {
        let is_block = extension != "rs" && (line.starts_with("/*") || line.starts_with('*'));
        return (line.starts_with("//") || is_block).then(|| line.trim_start_matches(['/', '!', '*']));
    }
    let begins_prose = *quoted == Quoted::Nothing && (line.starts_with("\"\"\"") || line.starts_with('#'));
    let is_prose = begins_prose || *quoted == Quoted::Docstring;
    if line.matches("\"\"\"").count() == 1 {
        *quoted = match *quoted {
            Quoted::Nothing if begins_prose => Quoted::Docstring,
            Quoted::Nothing => Quoted::Data,
            Quoted::Docstring | Quoted::Data => Quoted::Nothing,
        };
    }
    is_prose.then(|| line.trim_start_matches(['"', '#']))
}

/// The paragraphs of the manual or of the comments, without fenced code, each with its first line number.
fn paragraphs(file: &TextFile) -> Vec<(usize, String)> {
    let extension = file.path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    let (mut paragraphs, mut continues) = (Vec::<(usize, String)>::new(), false);
    let (mut is_in_fence, mut quoted) = (false, Quoted::Nothing);
    for (number, line) in (1..).zip(file.text.lines().map(str::trim)) {
        let text = match extension {
            "md" => Some(line),
            "rs" | "js" | "cjs" | "ts" | "py" => comment_in(line, extension, &mut quoted),
            _ => None,
        };
        let text = text.unwrap_or_default().trim();
        is_in_fence ^= text.starts_with("```");
        let is_prose = !is_in_fence && !text.is_empty() && !text.starts_with("```");
        match paragraphs.last_mut() {
            Some((_, last)) if is_prose && continues && !text.starts_with(['|', '-']) => {
                last.extend([" ", text]);
            }
            _ if is_prose => paragraphs.push((number, text.trim_start_matches(['#', '-', '|', ' ']).into())),
            _ => {}
        }
        continues = is_prose;
    }
    paragraphs
}

/// The retired phrases in these files. Code spans and the targets of links are no prose.
fn retired_in(files: &[TextFile]) -> Vec<String> {
    let compile = |pattern: &str| Regex::new(&format!("(?i){pattern}")).expect("a valid pattern");
    // Word boundaries of ASCII are many times faster than those of Unicode.
    let retired =
        RETIRED.iter().map(|(phrase, better)| (compile(&phrase.replace(r"\b", r"(?-u:\b)")), better));
    let (retired, code): (Vec<_>, _) = (retired.collect(), compile(r"`[^`]*`|\]\([^)]*\)"));
    let mut found = Vec::new();
    for file in files {
        for (number, paragraph) in paragraphs(file) {
            let prose = code.replace_all(&paragraph, "…");
            for (phrase, better) in retired.iter().filter_map(|(it, better)| Some((it.find(&prose)?, better)))
            {
                let phrase: String = phrase.as_str().chars().take(40).collect();
                found.push(format!("{}:{number}: {phrase:?}: write {better}", file.path.display()));
            }
        }
    }
    found
}

#[test]
fn no_retired_phrase_returns() {
    let is_script = |file: &TextFile| file.path.starts_with("scripts") && !file.path.ends_with("README.md");
    let files: Vec<_> = text_files().into_iter().filter(|file| !is_script(file)).collect();
    let found = retired_in(&files);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn a_retired_phrase_is_found_in_prose_and_not_in_code() {
    let count =
        |path: &str, text: &str| retired_in(&[TextFile { path: path.into(), text: text.into() }]).len();
    assert_eq!(count("a.md", "It opens the data\nfolder."), 1);
    assert_eq!(count("a.md", "`fuel` and [a link](fuse.md)\n```text\nold server\n```"), 0);
    assert_eq!(count("a.rs", "/// See the module.\nlet fuel = \"old server\";\n// The same for reads."), 2);
    assert_eq!(count("a.py", "\"\"\"A\nsign of life.\n\"\"\"\nfuel = 1\n# The lifetime."), 2);
    assert_eq!(count("a.py", "script = \"\"\"\nreturn 1\n\"\"\"\nfuel = 1"), 0);
    assert_eq!(count("a.js", "/** The steady clock. */\nconst fuel = 1;"), 1);
}

#[test]
fn comments_are_wrapped_like_the_code() {
    let mut long = Vec::new();
    for file in text_files().iter().filter(|file| file.path.extension().is_some_and(|end| end == "rs")) {
        let mut is_in_fence = false;
        for (number, line) in (1..).zip(file.text.lines()) {
            let text = comment_in(line.trim(), "rs", &mut Quoted::Nothing).unwrap_or_default().trim();
            is_in_fence ^= text.starts_with("```");
            let can_wrap = !is_in_fence && !text.is_empty() && !text.starts_with('|');
            if can_wrap && line.chars().count() > COMMENT_COLUMNS_MAX {
                long.push(format!("{}:{number}", file.path.display()));
            }
        }
    }
    assert!(long.is_empty(), "wrap these comments at {COMMENT_COLUMNS_MAX} columns: {long:#?}");
}
