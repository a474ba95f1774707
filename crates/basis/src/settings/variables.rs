//! The settings in the environment, and the variables that only look like settings.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::Path;

use clap::{Arg, Command};

use super::values::{self, ValueKind, unquoted};
use super::{Flag, Given, Notes, Origin, is_in_file, most_similar, redis_names, secrets};

/// The beginning of the names of all settings in the environment.
const PREFIX: &str = "QUORATE_";
/// The variables that belong to no flag, and that no help text mentions. A server sets `QUORATE_READY_SAID`
/// when it restarts itself.
const WITHOUT_FLAG: [&str; 3] = ["QUORATE_LOG", "QUORATE_S3_STYLE", "QUORATE_READY_SAID"];
/// The similarity, from 0 to 1, above which a known name is suggested for an unknown name.
const SIMILARITY_MIN: f64 = 0.8;
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A variable that looks like a setting, and has no effect.
#[derive(Clone, Debug)]
pub struct UnknownVariable {
    /// A warning that names the variable, and the setting that was probably meant.
    pub warning: String,
    /// Whether the name differs from a setting of this command only by a typing error.
    pub is_misspelled: bool,
}

/// The variable of a setting, if it is set. Deployment templates often leave unused variables empty, so an
/// empty variable counts as not set.
pub(super) fn given<'a>(
    setting: &'a Arg,
    in_file: Option<&Given<'_>>,
    doubts: &mut Vec<String>,
) -> Option<Given<'a>> {
    let name = setting.get_env()?;
    let text = std::env::var_os(name)?;
    let given = Given { setting, text, origin: Origin::Variable(name.to_string_lossy().into_owned()) };
    let kind = ValueKind::of(setting);
    let is_empty = given.text.to_str().is_some_and(|text| unquoted(text).is_empty());
    let is_path = kind == ValueKind::Path && Path::new(&given.text).exists();
    if !is_empty || is_path || values::needs_an_address(setting) {
        return Some(given);
    }
    // These settings name certificates, keys, passwords and data. Warn if such a variable is empty, because
    // the default is less safe.
    if in_file.is_none() && (kind == ValueKind::Path || setting.get_long() == Some("require-tls")) {
        let name = name.to_string_lossy();
        doubts.push(format!(
            "{name} is empty, so it counts as not set. Give it a value, or remove it if that is intended"
        ));
    }
    // For some settings, the empty list is a valid value, and so overrides the file.
    let is_value = matches!(kind, ValueKind::List(_)) && values::parse(setting, &given.text).is_ok();
    let hidden = in_file.filter(|_| is_value)?;
    doubts.push(format!("{given}: the list is empty, and replaces {hidden}. Remove one of them"));
    Some(given)
}

/// Looks at all variables of this process. `flags` are those of the command that was called.
pub(super) fn inspect(program: &Command, flags: &[Flag<'_>], notes: &mut Notes) {
    let settings: Vec<&Arg> = flags.iter().map(|(setting, _)| *setting).collect();
    if settings.iter().all(|setting| setting.get_env().is_none()) {
        return;
    }
    let mut known: BTreeSet<String> = WITHOUT_FLAG.map(str::to_owned).into();
    add_names(program, &mut known);
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if !known.contains(&*name) && !is_from_kubernetes(&name, &value.to_string_lossy()) {
            notes.unknown_variables.extend(unknown(&name, &known, &settings));
        }
    }
    notes.unknown_variables.extend(flags.iter().filter_map(|flag| meant_for_other_command(flag, &known)));
    for name in
        settings.iter().flat_map(|setting| names_in_help(setting)).filter(|name| name.ends_with("PASSWORD"))
    {
        let doubt = secrets::password_variable(&name).and_then(|password| secrets::password_doubt(&password));
        notes.doubts.extend(doubt.map(|doubt| format!("{name}: {doubt}")));
    }
    if settings.iter().any(|setting| setting.get_long() == Some("log-format")) {
        notes.doubts.extend(crate::log_output::levels().1);
    }
}

/// Collects the variables of a command and of all commands below it.
fn add_names(command: &Command, names: &mut BTreeSet<String>) {
    for setting in command.get_arguments() {
        names.extend(variable_of(setting).map(str::to_owned));
        names.extend(names_in_help(setting));
    }
    command.get_subcommands().for_each(|command| add_names(command, names));
}

fn variable_of(setting: &Arg) -> Option<&str> {
    setting.get_env().and_then(OsStr::to_str)
}

/// The environment variables that are mentioned in a setting's help text. A password has no flag, because
/// other users can read command lines. The help of the flag for the password file names the variable instead.
fn names_in_help(setting: &Arg) -> Vec<String> {
    let help = setting.get_help().map(ToString::to_string).unwrap_or_default();
    let words = help.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with(PREFIX)).map(str::to_owned).collect()
}

/// For a service whose name begins with `quorate`, Kubernetes sets variables such as
/// `QUORATE_PORT=tcp://10.0.0.1:6379`.
fn is_from_kubernetes(name: &str, value: &str) -> bool {
    let names_port =
        name.split("_PORT_").skip(1).any(|rest| rest.starts_with(|letter: char| letter.is_ascii_digit()));
    names_port
        || name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.ends_with("_PORT") && value.contains("://"))
}

/// The warning about an unknown variable. `None` if the name does not look like a setting of Quorate.
fn unknown(name: &str, known: &BTreeSet<String>, settings: &[&Arg]) -> Option<UnknownVariable> {
    if let Some(name) = name.strip_prefix(BYTE_ORDER_MARK) {
        let warning = format!(
            "{name} is ignored, because a byte order mark stands before its name. Save the file that sets it as UTF-8 without that mark"
        );
        return Some(UnknownVariable { warning, is_misspelled: false });
    }
    let usual = name.trim().to_ascii_uppercase().replace('-', "_");
    let rest = usual.strip_prefix(PREFIX)?;
    let spell = |setting: &Arg| variable_of(setting).map(str::to_owned);
    let of_redis = redis_names::advice(rest.strip_prefix("PROXY_").unwrap_or(rest), settings, &spell);
    let others = known.iter().filter_map(|other| other.strip_prefix(PREFIX));
    let advice = match (of_redis, most_similar(rest, others, SIMILARITY_MIN)) {
        (Some(advice), _) => format!("that is the name in Redis; {advice}"),
        (None, Some(other)) => format!("do you mean {PREFIX}{other}?"),
        (None, None) => "it is ignored. The help of each command lists its variables".to_owned(),
    };
    // A typing error affects at most two letters, and at most a quarter of the name.
    let is_near = |other: &str| strsim::damerau_levenshtein(rest, other) <= (other.len() / 4).min(2);
    let mut own =
        settings.iter().filter(|setting| is_in_file(setting)).filter_map(|setting| variable_of(setting));
    let is_misspelled =
        name.starts_with(PREFIX) && own.any(|other| other.strip_prefix(PREFIX).is_some_and(is_near));
    let shown = if name.trim() == name { name.to_owned() } else { format!("{name:?}") };
    Some(UnknownVariable { warning: format!("there is no setting {shown}: {advice}"), is_misspelled })
}

/// Warns about a variable of another command. For example, `QUORATE_LISTEN` belongs to the server, and has no
/// effect on `--listen` of a proxy.
fn meant_for_other_command((setting, typed): &Flag<'_>, known: &BTreeSet<String>) -> Option<UnknownVariable> {
    let own = variable_of(setting).filter(|own| typed.is_empty() && std::env::var_os(own).is_none())?;
    let other = format!("{PREFIX}{}", setting.get_long()?.to_ascii_uppercase().replace('-', "_"));
    let is_set = known.contains(&other) && std::env::var_os(&other).is_some_and(|value| !value.is_empty());
    let warning =
        format!("{other} is ignored, because it is a setting of another command: do you mean {own}?");
    is_set.then_some(UnknownVariable { warning, is_misspelled: false })
}
