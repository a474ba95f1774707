//! Every command that a message suggests must work when it is copied. This test finds those commands in the
//! source code of all crates, and parses them as the binary would.

use std::path::{Path, PathBuf};

use crate::Cli;
use clap::CommandFactory as _;

/// A sample value for each placeholder of a format string.
fn sample(placeholder: &str) -> &'static str {
    match placeholder {
        "id" | "group" | "groups" | "old" | "new" | "node" | "into" | "parent" | "child" => "3",
        "address" | "client" | "join" => "h3:7",
        "host" | "former" | "name" => "h3",
        "data" => "folder",
        "archive" | "place" => "archive",
        "out" | "from" => "backup.snap",
        "source" => "redis://h1:6",
        "scan" => " --scan",
        "servers" | "flags" => " --servers h1:6",
        "config" => " --config quorate.toml",
        "key" => " --cluster-key cluster.key",
        other => panic!("a suggested command contains {{{other}}}: name it as the others do, or add it here"),
    }
}

/// All source files except those of tests and of tools for developers.
fn sources(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let is_skipped = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        ["tests", "tests.rs", "suggestions.rs", "sim", "bench", "target"].contains(&name)
    };
    let files = entries.filter(|path| !is_skipped(path)).flat_map(|path| match path.is_dir() {
        true => sources(&path),
        false => vec![path],
    });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

/// The code of a file without comments and tests, its string literals on one line each.
fn code(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap();
    let text = text.split("#[cfg(test)]").next().unwrap();
    let mut code = String::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        match line.strip_suffix('\\') {
            Some(begun) => code.push_str(begun),
            None => code.extend([line, "\n"]),
        }
    }
    code
}

/// The suggested commands in this code, their placeholders filled in.
fn suggested(code: &str) -> Vec<String> {
    let cli = Cli::command();
    let is_command = |text: &str| {
        let name = text.split([' ', '`', '"']).next().unwrap_or_default();
        cli.get_subcommands().any(|command| command.get_name() == name)
    };
    let mut commands = Vec::new();
    for (at, name) in code.match_indices("quorate ").filter(|(at, name)| is_command(&code[at + name.len()..]))
    {
        let quote = code[..at].chars().next_back().unwrap();
        let rest = &code[at..];
        assert!(
            ['`', '"'].contains(&quote),
            "put this command between back quotes: {}",
            rest.lines().next().unwrap()
        );
        let end = rest.find(quote).unwrap_or_else(|| panic!("no end of {name}: {rest}"));
        let mut parts = rest[..end].split(['{', '}']);
        let mut command = parts.next().unwrap().to_owned();
        while let (Some(placeholder), Some(text)) = (parts.next(), parts.next()) {
            command.extend([sample(placeholder), text]);
        }
        commands.push(command);
    }
    commands
}

#[test]
fn suggested_commands_work_when_copied() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let commands: Vec<String> = sources(crates).iter().flat_map(|path| suggested(&code(path))).collect();
    assert!(commands.len() >= 10, "{commands:#?}");
    for command in commands {
        if let Err(error) = crate::parse(command.split(' ').map(Into::into).collect()) {
            assert_eq!(error.kind(), clap::error::ErrorKind::DisplayHelp, "{command}: {error}");
        }
        let needs_servers = command.starts_with("quorate members ");
        assert!(!needs_servers || command.contains(" --servers "), "without --servers: {command}");
    }
}
