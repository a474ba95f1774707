//! The report of `quorate serve --check` and `quorate proxy --check`.

mod machine;

use std::io;
use std::path::Path;

use quorate::ServeConfig;
use quorate_basis::settings::Notes;
use quorate_layout::GROUPS_MAX;
use quorate_supervisor::own::Own;

use super::{Failed, ServerConnection, print};

/// Prints a line for each check of a server. Fails if a check fails.
pub(crate) fn check(config: &ServeConfig) -> Result<(), Failed> {
    let mut report = CheckReport::begin(&config.notes)?;
    report.environment(true)?;
    report.is_running = is_running(config);
    let first_server = config.is_whole_machine().then(|| machine::check(config, &mut report)).transpose()?;
    let config = first_server.as_ref().unwrap_or(config);
    report.warnings("addresses", &config.port_warnings())?;
    report.warnings("certificates", &config.client_ca_warnings())?;
    for (name, result) in quorate::check(config) {
        report.result(name, result)?;
    }
    report.finish(config.strict)
}

/// Whether a server runs with the data directory of these settings.
fn is_running(config: &ServeConfig) -> bool {
    let answers = |data: &Path| ServerConnection::open_as_owner(data).is_ok();
    match config.is_whole_machine() {
        true => Own::find(config).is_ok_and(|own| (1..=GROUPS_MAX).any(|group| answers(&own.data_of(group)))),
        false => answers(&config.of_machine().data),
    }
}

/// Prints results as they come, and counts failures and warnings.
pub(super) struct CheckReport<'a> {
    notes: &'a Notes,
    failures: usize,
    warnings: usize,
    /// The server runs already, so a port in use is no failure.
    is_running: bool,
}

impl<'a> CheckReport<'a> {
    /// Begins the report with the line `settings`: "ok", or a warning for each doubtful value.
    pub(super) fn begin(notes: &'a Notes) -> io::Result<Self> {
        let mut report = Self { notes, failures: 0, warnings: 0, is_running: false };
        if notes.doubts.is_empty() {
            print("settings       ok\n")?;
        }
        report.warnings("settings", &notes.doubts)?;
        Ok(report)
    }

    /// Reports unknown environment variables. With `fails_on_misspelling`, a misspelled setting is a failure
    /// instead of a warning.
    pub(super) fn environment(&mut self, fails_on_misspelling: bool) -> io::Result<()> {
        const NAME: &str = "environment";
        if self.notes.unknown_variables.is_empty() {
            return self.result(NAME, Ok("no misspelled setting".to_owned()));
        }
        for variable in &self.notes.unknown_variables {
            match variable.is_misspelled && fails_on_misspelling {
                true => self.result(NAME, Err(anyhow::Error::msg(variable.warning.clone())))?,
                false => self.warnings(NAME, std::slice::from_ref(&variable.warning))?,
            }
        }
        Ok(())
    }

    pub(super) fn warnings(&mut self, name: &str, warnings: &[String]) -> io::Result<()> {
        self.warnings += warnings.len();
        warnings.iter().try_for_each(|warning| print(format!("{name:14} WARNING: {warning}\n")))
    }

    pub(super) fn result(&mut self, name: &str, result: anyhow::Result<String>) -> io::Result<()> {
        let is_port_in_use = |error: &anyhow::Error| {
            error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::AddrInUse)
        };
        if self.is_running && result.as_ref().is_err_and(is_port_in_use) {
            return print(format!("{name:14} not tested, because the server runs\n"));
        }
        self.failures += usize::from(result.is_err());
        print(match result {
            Ok(text) => format!("{name:14} ok: {text}\n"),
            Err(problem) => format!("{name:14} FAILED: {}\n", self.notes.locate(&format!("{problem:#}"))),
        })
    }

    /// Fails if a check has failed. With `is_strict`, a warning is enough.
    pub(super) fn finish(self, is_strict: bool) -> Result<(), Failed> {
        match (self.failures, self.warnings) {
            (0, warnings) if warnings == 0 || !is_strict => Ok(()),
            (0, warnings) => Err(Failed::not_executed(format!(
                "--strict allows no warning, and the checks found {warnings}"
            ))),
            (failures, _) => Err(Failed::not_executed(format!("{failures} of the checks failed"))),
        }
    }
}
