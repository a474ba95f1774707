//! Reads the settings of the server, the proxy and the tools. A flag overrides an environment variable, which
//! overrides the file of `--config`.
//!
//! This module takes all settings from the clap definitions of the commands, so adding a setting needs no
//! entry in this module. The name of a setting's value in the help, such as `DURATION` or `DIR`, decides how
//! the value is read (`values.rs`).
//!
//! A configuration that works today must keep working in later versions. So a value that is valid, but
//! probably a mistake, causes a warning and no error.

mod file;
mod redis_names;
mod secrets;
mod values;
mod variables;

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::{Path, PathBuf};

use clap::builder::ValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, Error};

pub use secrets::{password_doubt, password_variable};
use values::ValueKind;
pub use values::unquoted;
pub use variables::UnknownVariable;

/// The id of the flag that names a file with settings.
const FILE_FLAG: &str = "config";

/// Adds `switch = DEFAULT` to what `#[arg]` accepts.
pub trait Switch {
    /// Makes this a setting that is on or off. `--flag` alone means `--flag=true`. Unlike a plain flag, it
    /// can also turn off what a variable or the file has turned on.
    #[must_use]
    fn switch(self, default: bool) -> Self;
}

impl Switch for Arg {
    fn switch(self, default: bool) -> Self {
        self.value_name("true|false")
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_value(if default { "true" } else { "false" })
            .default_missing_value("true")
    }
}

/// The place in which a setting was given.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Origin {
    Flag,
    Variable(String),
    /// A file and a line. The first line is 1.
    File(PathBuf, usize),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag => f.write_str("the command line"),
            Self::Variable(name) => f.write_str(name),
            Self::File(path, line) => write!(f, "{}, line {line}", path.display()),
        }
    }
}

/// A value as it was typed.
struct Given<'a> {
    setting: &'a Arg,
    text: OsString,
    origin: Origin,
}

/// How a warning names the setting.
impl fmt::Display for Given<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.origin, self.setting.get_long()) {
            (Origin::Variable(name), _) => f.write_str(name),
            (Origin::Flag, Some(long)) => write!(f, "--{long}"),
            (Origin::File(..), Some(long)) => write!(f, "{long} ({})", self.origin),
            (_, None) => f.write_str("the argument"),
        }
    }
}

/// The origins of the settings, and the warnings about them.
#[derive(Clone, Debug, Default)]
pub struct Notes {
    /// Warnings about values that probably do not mean what the user thinks.
    pub doubts: Vec<String>,
    /// Variables that look like settings, and have no effect.
    pub unknown_variables: Vec<UnknownVariable>,
    /// The settings that come from a variable or the file, each with the name of its flag.
    origins: Vec<(String, Origin)>,
}

impl Notes {
    /// All warnings.
    pub fn warnings(&self) -> impl Iterator<Item = &str> {
        let unknown = self.unknown_variables.iter().map(|variable| &variable.warning);
        unknown.chain(&self.doubts).map(String::as_str)
    }

    /// Adds to a message the origin of each setting that the message names by its flag: the variable, or the
    /// file and the line.
    pub fn locate(&self, message: &str) -> String {
        let words = || message.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
        let named = self.origins.iter().filter(|(flag, _)| words().any(|word| word == flag));
        let places: Vec<String> = named.map(|(flag, origin)| format!("{flag} is set in {origin}")).collect();
        if places.is_empty() { message.to_owned() } else { format!("{message} ({})", places.join("; ")) }
    }

    /// Adds the warnings to an error. A misspelled variable is often the reason why a setting is missing.
    pub fn add_warnings(&self, error: Error) -> Error {
        let warnings: String = self.warnings().map(|warning| format!("warning: {warning}\n")).collect();
        if warnings.is_empty() {
            return error;
        }
        Error::raw(error.kind(), format!("{}\n\n{warnings}", message(&error).trim_end()))
    }
}

/// Parses a command line of this binary, together with the environment and the file of `--config`.
///
/// # Errors
/// A setting is missing, unknown or invalid, or the user asks for help.
pub fn read(program: &Command, arguments: Vec<OsString>) -> Result<(ArgMatches, Notes), Error> {
    let as_text = |setting: Arg| match setting.get_action().takes_values() {
        true => setting.env(None).value_delimiter(None).value_parser(ValueParser::os_string()),
        false => setting.env(None),
    };
    let typed = change_all(program.clone(), &as_text).ignore_errors(true).try_get_matches_from(&arguments);
    // Only a request for the help or the version ends this first pass.
    let Ok(typed) = typed else {
        return Ok((program.clone().try_get_matches_from(arguments)?, Notes::default()));
    };
    let flags = flags_of_command(program, &typed);
    let settings: Vec<&Arg> = flags.iter().map(|(setting, _)| *setting).collect();
    let mut reader = Reader { arguments, replaced_variables: Vec::new(), notes: Notes::default() };
    variables::inspect(program, &flags, &mut reader.notes);
    let matches = reader.read_all(&flags).and_then(|()| {
        let without_variable = |setting: Arg| {
            let is_replaced = reader.replaced_variables.iter().any(|name| setting.get_env() == Some(name));
            if is_replaced { setting.env(None) } else { setting }
        };
        let matches = change_all(program.clone(), &without_variable).try_get_matches_from(&reader.arguments);
        matches.map_err(|error| explain(error, &settings, &reader.notes))
    });
    match matches {
        Ok(matches) => Ok((matches, reader.notes)),
        Err(error) => Err(reader.notes.add_warnings(error)),
    }
}

/// Whether this flag can also stand in the file of `--config`.
pub fn is_in_file(setting: &Arg) -> bool {
    setting.get_env().is_some() && setting.get_id() != FILE_FLAG
}

/// An argument of a command, and its values on the command line.
type Flag<'a> = (&'a Arg, Vec<&'a OsStr>);

/// All arguments of the command that was called, including those of the commands above it.
fn flags_of_command<'a>(command: &'a Command, typed: &'a ArgMatches) -> Vec<Flag<'a>> {
    let with_values = |setting: &'a Arg| {
        let id = setting.get_id().as_str();
        let values = typed.get_raw(id).filter(|_| typed.value_source(id) == Some(ValueSource::CommandLine));
        (setting, values.into_iter().flatten().collect())
    };
    let mut flags: Vec<Flag<'a>> = command.get_arguments().map(with_values).collect();
    if let Some((name, typed)) = typed.subcommand()
        && let Some(command) = command.find_subcommand(name)
    {
        flags.extend(flags_of_command(command, typed));
    }
    flags
}

/// Changes each argument of a command and of all commands below it.
fn change_all(command: Command, change: &dyn Fn(Arg) -> Arg) -> Command {
    command.mut_args(change).mut_subcommands(|command| change_all(command, change))
}

/// Prepares the command line that clap finally parses. Values from the file, and variables that needed
/// cleaning, become flags in it.
struct Reader {
    arguments: Vec<OsString>,
    /// The variables that clap must not read itself.
    replaced_variables: Vec<OsString>,
    notes: Notes,
}

impl Reader {
    fn read_all(&mut self, flags: &[Flag<'_>]) -> Result<(), Error> {
        let mut from_file = Vec::new();
        if let Some((setting, typed)) = flags.iter().find(|(setting, _)| setting.get_id() == FILE_FLAG)
            && let Some(path) = self.read_one(setting, typed, None)?
        {
            let settings: Vec<&Arg> = flags.iter().map(|(setting, _)| *setting).collect();
            from_file = file::read(Path::new(&path), &settings, &mut self.notes.doubts)?;
        }
        for (setting, typed) in flags.iter().filter(|(setting, _)| setting.get_id() != FILE_FLAG) {
            let in_file = from_file.iter().find(|given| given.setting.get_id() == setting.get_id());
            self.read_one(setting, typed, in_file)?;
        }
        Ok(())
    }

    /// Reads a setting from the origin with the highest priority, and returns its value.
    fn read_one(
        &mut self,
        setting: &Arg,
        typed: &[&OsStr],
        in_file: Option<&Given<'_>>,
    ) -> Result<Option<OsString>, Error> {
        let variable = variables::given(setting, in_file, &mut self.notes.doubts);
        // clap parses the variable of a global flag even if the flag is given. So an overridden variable is
        // hidden from clap. The variable of a path is not hidden: a path always parses, and another setting
        // may require the path to be set.
        let is_overridden = !typed.is_empty() && ValueKind::of(setting) != ValueKind::Path;
        if variable.is_none() || is_overridden {
            self.replaced_variables.extend(setting.get_env().map(OsStr::to_owned));
        }
        for text in typed {
            let given = Given { setting, text: text.into(), origin: Origin::Flag };
            // For a flag, clap reports an invalid value itself.
            if let Ok(value) = values::read(&given, &mut self.notes.doubts)
                && value.as_deref() != Some(text)
            {
                self.replace_flag(&given, value.as_deref());
            }
        }
        let Some(given) = variable.as_ref().or(in_file).filter(|_| typed.is_empty()) else {
            return Ok(typed.last().map(Into::into));
        };
        let value = values::read(given, &mut self.notes.doubts).map_err(|error| invalid(given, &error))?;
        let flag = format!("--{}", setting.get_long().unwrap_or_default());
        if variable.is_none() || value.as_ref() != Some(&given.text) {
            self.replaced_variables.extend(setting.get_env().map(OsStr::to_owned));
            let end = self.end_of_flags();
            self.arguments.splice(end..end, value.as_deref().map(|value| with_value(&flag, value)));
        }
        self.notes.origins.push((flag, given.origin.clone()));
        Ok(value)
    }

    /// Gives a flag on the command line another value, or removes it.
    fn replace_flag(&mut self, given: &Given<'_>, value: Option<&OsStr>) {
        let Some(flag) = given.setting.get_long().map(|long| format!("--{long}")) else { return };
        let (one_word, two_words) = ([with_value(&flag, &given.text)], [(&flag).into(), given.text.clone()]);
        for words in [&one_word[..], &two_words] {
            let flags = &self.arguments[..self.end_of_flags()];
            if let Some(at) = flags.windows(words.len()).position(|found| found == words) {
                self.arguments.splice(at..at + words.len(), value.map(|value| with_value(&flag, value)));
                return;
            }
        }
    }

    fn end_of_flags(&self) -> usize {
        self.arguments.iter().position(|word| word == "--").unwrap_or(self.arguments.len())
    }
}

fn with_value(flag: &str, value: &OsStr) -> OsString {
    [OsStr::new(flag), value].join(OsStr::new("="))
}

/// The text of an error, without the word with which clap begins it.
fn message(error: &Error) -> String {
    let text = error.to_string();
    text.strip_prefix("error: ").unwrap_or(&text).to_owned()
}

/// The error for an invalid value in a variable or in the file.
fn invalid(given: &Given<'_>, error: &Error) -> Error {
    // A URL can contain a password, so it must not be shown.
    let problem = match given.text.as_encoded_bytes().contains(&b'@') {
        true => format!(
            "invalid value for '--{}': write it without a user and a password, and not as a URL",
            given.setting.get_long().unwrap_or_default()
        ),
        false => message(error).trim_end().replace('\r', "\\r"),
    };
    Error::raw(error.kind(), format!("{}: {problem}\n", given.origin))
}

/// Adds to an error of clap what only this module knows: our name for a flag of Redis, and the origins of
/// settings that conflict.
fn explain(error: Error, settings: &[&Arg], notes: &Notes) -> Error {
    let text = message(&error);
    let Some((first, rest)) = text.split_once('\n') else { return error };
    let better = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(flag))) => {
            let spell = |setting: &Arg| Some(format!("--{}", setting.get_long()?));
            let advice = flag.strip_prefix("--").and_then(|name| redis_names::advice(name, settings, &spell));
            advice.map(|advice| format!("{flag} is a setting of Redis: {advice}\n"))
        }
        (ErrorKind::ArgumentConflict, _) => Some(format!("{}\n{rest}", notes.locate(first))),
        _ => None,
    };
    let kind = error.kind();
    better.filter(|better| *better != text).map_or(error, |better| Error::raw(kind, better))
}

/// The name that is most like `name`, if its similarity (from 0 to 1) is above `similarity_min`.
fn most_similar<'a>(
    name: &str,
    names: impl Iterator<Item = &'a str>,
    similarity_min: f64,
) -> Option<&'a str> {
    let rated = names.map(|other| (strsim::jaro(name, other), other));
    let best = rated.max_by(|(one, _), (other, _)| one.total_cmp(other))?;
    (best.0 > similarity_min).then_some(best.1)
}
