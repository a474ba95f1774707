//! Generates `docs/reference/settings.md` and `cli.md` from the definitions that also produce `--help`.

mod page;

use clap::builder::PossibleValue;
use clap::{Arg, Args as _, Command, CommandFactory as _};
use quorate_basis::settings::is_in_file;
use quorate_tool::Target;

use crate::Cli;
use page::{assert_current, markdown, sentence, table};

/// The subcommands whose options are in `settings.md`, each with its heading there.
const SERVICES: [(&str, &str); 2] = [("serve", "Server"), ("proxy", "Proxy")];

/// Completes a definition with what clap derives, such as the names of values and the usage.
fn built(mut command: Command) -> Command {
    command.build();
    command
}

/// The arguments that `--help` shows, in its order.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_shown = |argument: &&Arg| !argument.is_hide_set() && argument.get_id() != "help";
    let mut shown: Vec<&Arg> = command.get_arguments().filter(is_shown).collect();
    shown.sort_by_key(|argument| (!argument.is_positional(), argument.get_display_order()));
    shown.into_iter()
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// Splits the help into the meaning, and the default that the help describes as `[default: …]`. A default
/// that depends on the machine exists only in that form.
fn help(argument: &Arg) -> (String, Option<String>) {
    let help = argument.get_long_help().or(argument.get_help());
    let help = help.unwrap_or_else(|| panic!("{argument} has no help")).to_string();
    match help.split_once("[default:").and_then(|(before, rest)| Some((before, rest.split_once(']')?))) {
        Some((before, (default, after))) => {
            (format!("{}{after}", before.trim_end()), Some(markdown(default)))
        }
        None => (help, None),
    }
}

fn meaning(argument: &Arg) -> String {
    let meaning = sentence(&help(argument).0);
    let describe = |value: &PossibleValue| match value.get_help() {
        Some(help) => {
            format!("`{}` ({})", value.get_name(), markdown(&help.to_string()).trim_end_matches('.'))
        }
        None => format!("`{}`", value.get_name()),
    };
    let values: Vec<String> = argument.get_possible_values().iter().map(describe).collect();
    if values.is_empty() || values == ["`true`", "`false`"] {
        return meaning;
    }
    format!("{meaning} Values: {}.", values.join(", "))
}

fn default(argument: &Arg) -> String {
    let values: Vec<&str> = argument.get_default_values().iter().filter_map(|value| value.to_str()).collect();
    match (help(argument).1, values.join(",")) {
        (Some(described), _) => described,
        _ if argument.is_required_set() => "required".to_owned(),
        _ if !argument.get_action().takes_values() => "off".to_owned(),
        (None, value) if value.is_empty() => "none".to_owned(),
        (None, value) => format!("`{value}`"),
    }
}

/// The table row of an argument: its name, environment variable, default and meaning.
fn row(argument: &Arg) -> Vec<String> {
    let variable = argument.get_env().map(|name| format!("`{}`", name.display()));
    vec![format!("`{argument}`"), variable.unwrap_or_default(), default(argument), meaning(argument)]
}

fn settings(command: &Command) -> String {
    if !arguments(command).any(|argument| argument.get_id() == "config") {
        return table(&["flag", "variable", "default", "meaning"], arguments(command).map(row));
    }
    let with_key = |argument: &Arg| {
        let key = argument.get_long().filter(|_| is_in_file(argument)).map(|key| format!("`{key}`"));
        let mut row = row(argument);
        row.insert(1, key.unwrap_or_default());
        row
    };
    table(&["flag", "key in the file", "variable", "default", "meaning"], arguments(command).map(with_key))
}

#[test]
fn the_page_of_settings_is_current() {
    let cli = built(Cli::command());
    let sections = SERVICES
        .map(|(name, heading)| format!("## {heading}\n\n{}", settings(cli.find_subcommand(name).unwrap())));
    assert_current("settings.md", &sections.join("\n"));
}

fn about(command: &Command) -> String {
    sentence(&command.get_long_about().or(command.get_about()).expect("a description").to_string())
}

/// The options of a subcommand. The connection options in `shared`, and the options that the subcommand
/// inherits from `parent`, are only named.
fn options(command: &Command, parent: &Command, shared: &Command) -> String {
    let is_of = |other: &Command, argument: &Arg| arguments(other).any(|known| row(known) == row(argument));
    let (inherited, rest): (Vec<&Arg>, Vec<&Arg>) =
        arguments(command).partition(|argument| argument.is_global_set() && is_of(parent, argument));
    let (connecting, own): (Vec<&Arg>, Vec<&Arg>) =
        rest.into_iter().partition(|argument| is_of(shared, argument));
    let mut text = String::new();
    if !own.is_empty() {
        text.extend([
            &table(&["argument", "variable", "default", "meaning"], own.into_iter().map(row)),
            "\n",
        ]);
    }
    if !connecting.is_empty() {
        let flags: Vec<String> =
            connecting.iter().filter_map(|option| Some(format!("`--{}`", option.get_long()?))).collect();
        text.extend(["[Connection options](#connection-options): ", &flags.join(", "), ".\n\n"]);
    }
    if !inherited.is_empty() {
        text.extend(["The options of `", parent.get_bin_name().unwrap(), "` apply, too.\n\n"]);
    }
    text
}

/// The sections of a subcommand and of all subcommands below it.
fn section(command: &Command, parent: &Command, shared: &Command) -> String {
    let name = command.get_bin_name().unwrap();
    let level = "#".repeat(name.split(' ').count());
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let options = match SERVICES.iter().find(|(service, _)| *service == command.get_name()) {
        Some((_, heading)) => {
            format!("[Settings](settings.md#{}) lists the options.\n\n", heading.to_lowercase())
        }
        None => options(command, parent, shared),
    };
    let below: String = subcommands(command).map(|inner| section(inner, command, shared)).collect();
    format!("{level} {name}\n\n{}\n\n```text\n{}\n```\n\n{options}{below}", about(command), usage.join("\n"))
}

#[test]
fn the_page_of_subcommands_is_current() {
    let (cli, shared) = (built(Cli::command()), built(Target::augment_args(Command::new("shared"))));
    let overview = subcommands(&cli)
        .map(|command| vec![format!("[`{0}`](#quorate-{0})", command.get_name()), about(command)]);
    let text = format!(
        "{}\n## Connection options\n\nThe subcommands that connect to a cluster share these options.\n\n{}\n{}",
        table(&["subcommand", "purpose"], overview),
        table(&["option", "variable", "default", "meaning"], arguments(&shared).map(row)),
        subcommands(&cli).map(|command| section(command, &cli, &shared)).collect::<String>()
    );
    assert_current("cli.md", &text);
}
