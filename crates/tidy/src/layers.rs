//! The modules of the server, of the migration and of the keyspace use only the modules below them. A table
//! in the comment of their parent gives the order, so the map for the reader cannot go out of date.

use std::path::Path;

use regex::Regex;

use super::{TextFile, text_files};

const KEYSPACE: &str = "crates/keyspace/src";

/// The files of the keyspace that may use a higher layer, each with that layer.
const UPWARD_IN_KEYSPACE: [&str; 3] = [
    // A stored error has only the number of its command, and its text needs the name from the command table.
    "basics/error.rs: commands",
    // A search reads the trees of an index, which are private to `indexes`. Like any command, it needs a
    // `View` for its estimate of work, and for hashes whose fields have expired.
    "databases/indexes/planner.rs: execution",
    // A client names a command, and the log stores its number. Only the command table has the row for both.
    "execution/command.rs: commands",
];

/// The code of a file without its tests.
fn code(file: &TextFile) -> &str {
    file.text.split("\n#[cfg(test)]\nmod tests").next().expect("at least one piece")
}

/// The modules in the table of `parent`, from the highest to the lowest.
fn modules<'a>(files: &'a [TextFile], parent: &str) -> Vec<&'a str> {
    let table = &files.iter().find(|file| file.path == Path::new(parent)).expect("the parent").text;
    table.lines().filter_map(|line| line.strip_prefix("//! | ")?.split('`').nth(1)).collect()
}

/// The imports of a higher module among the modules of `parent`, which is a `lib.rs` or a file beside it. The
/// table in `parent` lists the modules from the highest to the lowest.
fn upward_imports(files: &[TextFile], parent: &str) -> Vec<String> {
    let modules = modules(files, parent);
    let place = |module: &str| modules.iter().position(|known| *known == module);
    let is_root = parent.ends_with("/lib.rs");
    let directory = parent.trim_end_matches("/lib.rs").trim_end_matches(".rs");
    let own_name = directory.rsplit('/').next().expect("a name");
    let absolute = if is_root { "crate".to_owned() } else { format!("crate::{own_name}") };
    let name = Regex::new(r"(?:^|,)\s*(\w+)").expect("a valid pattern");
    let mut upward = Vec::new();
    for file in files.iter().filter(|file| file.path != Path::new(parent)) {
        let Ok(inside) = file.path.strip_prefix(directory) else { continue };
        let path = file.path.display();
        let first = inside.components().next().expect("a file").as_os_str().to_string_lossy();
        let own = place(first.trim_end_matches(".rs"));
        let own = own.unwrap_or_else(|| panic!("{path}: add this module to the table in {parent}"));
        let relative = "super::".repeat(inside.components().count());
        assert!(!is_root || !code(file).contains(&relative), "{path}: name other parts with crate::");
        let import = format!(r"(?:{absolute}::|[^:]{relative})(?:(\w+)|\{{([^;]*)\}})");
        for found in Regex::new(&import).expect("a valid pattern").captures_iter(code(file)) {
            let list = found.get(1).or(found.get(2)).expect("one of both").as_str();
            let others = name.captures_iter(list).filter_map(|name| place(&name[1]));
            upward.extend(
                others.filter(|other| *other < own).map(|other| format!("{path}: {}", modules[other])),
            );
        }
    }
    upward
}

/// The paths in this code that begin with `crate::`, and do not continue with one of these modules. Such a
/// path leads through an export of `lib.rs`, which would hide an import of a higher module.
fn paths_without_module<'a>(code: &'a str, modules: &[&str]) -> Vec<&'a str> {
    let path = Regex::new(r"\bcrate::(\w*)").expect("a valid pattern");
    let others = path.captures_iter(code).filter(|found| !modules.contains(&&found[1]));
    others.map(|found| found.get(0).expect("the whole match").as_str()).collect()
}

#[test]
fn the_layers_of_the_keyspace_use_only_those_below() {
    let parent = format!("{KEYSPACE}/lib.rs");
    // Tests may run whole commands, and a comment may link to a higher layer.
    let is_test = |path: &Path| path.iter().any(|part| part == "tests" || part == "tests.rs");
    let mut files = text_files();
    files.retain(|file| file.path.starts_with(KEYSPACE) && !is_test(&file.path));
    let is_layer = |file: &TextFile| file.path != Path::new(&parent);
    for file in files.iter_mut().filter(|file| is_layer(file)) {
        let lines = file.text.split_inclusive('\n');
        file.text = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    }
    let layers = modules(&files, &parent);
    for file in files.iter().filter(|file| is_layer(file)) {
        let hidden = paths_without_module(code(file), &layers);
        assert!(hidden.is_empty(), "{}: name the layer in {hidden:?}", file.path.display());
    }
    let mut upward = upward_imports(&files, &parent);
    upward.sort();
    upward.dedup();
    let allowed = UPWARD_IN_KEYSPACE.map(|import| format!("{KEYSPACE}/{import}"));
    assert_eq!(upward, allowed, "the imports of a higher layer differ from UPWARD_IN_KEYSPACE");
}

#[test]
fn the_parts_of_the_server_use_only_those_below() {
    let files = text_files();
    let upward = upward_imports(&files, "crates/server/src/lib.rs");
    assert!(upward.is_empty(), "these files import a higher part: {upward:#?}");
    // An `impl Server` block would let a part use a higher part without an import that names it.
    for file in files.iter().filter(|file| file.path.starts_with("crates/server/src")) {
        let is_home = file.path == Path::new("crates/server/src/server.rs");
        assert!(is_home || !code(file).contains("impl Server {"), "{}: use functions", file.path.display());
    }
}

#[test]
fn the_modules_of_the_migration_use_only_those_below() {
    let files = text_files();
    for parent in ["lib", "export", "import", "steps", "cluster", "source"] {
        let upward = upward_imports(&files, &format!("crates/migration/src/{parent}.rs"));
        assert!(upward.is_empty(), "these files import a higher module: {upward:#?}");
    }
}

#[test]
fn an_import_of_a_higher_module_is_found() {
    let table = "//! | module | contents |\n//! | [`high`] | |\n//! | `low` | |\n";
    let count = |parent: &str, path: &str, text: &str| {
        let files = [(parent, table), (path, text)];
        upward_imports(&files.map(|(path, text)| TextFile { path: path.into(), text: text.into() }), parent)
            .len()
    };
    assert_eq!(count("src/lib.rs", "src/high.rs", "use crate::low::Low;"), 0);
    assert_eq!(count("src/lib.rs", "src/low/inner.rs", "use crate::{Other, high::High};"), 1);
    assert_eq!(count("src/part.rs", "src/part/low.rs", "use super::high::High;"), 1);
    assert_eq!(count("src/part.rs", "src/part/low/inner.rs", "use super::high::Own;"), 0);
    assert_eq!(count("src/part.rs", "src/part/low/inner.rs", "use crate::part::high::High;"), 1);
}

#[test]
fn a_path_through_an_export_of_the_crate_is_found() {
    let code = "use crate::low::Low; use crate::High; use crate::{low, High}; crate::exported::run();";
    assert_eq!(paths_without_module(code, &["low"]), ["crate::High", "crate::", "crate::exported"]);
}
