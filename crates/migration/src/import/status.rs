//! `quorate import --status`: shows the progress of a migration, and whether the operator must act.

use quorate_basis::wording::utc;
use quorate_cutover::Phase;
use quorate_replica::machine::migrations::RUN_IDLE_MS_MAX;

use super::follow::databases_in;
use super::live_migration::LiveMigration;
use super::source_control::SourceControl;
use super::steps::Known;
use super::writer::Writer;
use crate::{Failed, print, table};

impl LiveMigration<'_> {
    pub(super) fn status(&self) -> Result<(), Failed> {
        let writer = Writer::open(self.groups, self.timeout())?;
        let source = self.names();
        let moves = writer.step(0, &["LOOK"]).map_err(|trouble| trouble.why)?;
        let Some(known) = moves.into_iter().rfind(|known| known.it.is_from(&source)) else {
            return Ok(print(format!("nothing of {} was copied\n", self.source))?);
        };
        let Known { it, idle_ms, .. } = &known;
        let databases = databases_in(it.databases).map(|database| database.to_string());
        let databases = databases.collect::<Vec<_>>().join(", ");
        let old = SourceControl::connect(&self.source, self.timeout(), "quorate-status", (self.scans, false));
        let accepts = old.as_ref().map_err(|why| format!("{why:#}")).map(|old| old.check_open().is_ok());
        let lives = known.lives();
        let mut rows = vec![
            ("phase", format!("{} since {}", it.phase.name(), utc(it.since_ms))),
            ("databases", databases),
            (
                "last command",
                format!(
                    "{}, {}, heard {} s ago",
                    it.by,
                    if lives { "runs" } else { "has ended" },
                    idle_ms / 1_000
                ),
            ),
            (
                "source",
                match &accepts {
                    Ok(true) => "accepts writes".to_owned(),
                    Ok(false) => "refuses writes".to_owned(),
                    Err(why) => why.clone(),
                },
            ),
        ];
        if let (Phase::Following, Ok(old), false) = (it.phase, &old, self.is_quorate) {
            writer.settle(it.home)?;
            let record = writer.record()?;
            let end = old.info("replication")?.number("master_repl_offset");
            let behind = end.saturating_sub(record.map_or(0, |record| record.to));
            rows.push(("behind", format!("{behind} bytes")));
        }
        let is_open = it.phase == Phase::TakenOver;
        let problem = match (is_open, accepts) {
            (true, Ok(true)) => Some("both sides accept writes: stop the source"),
            (false, Ok(false)) => Some("both sides refuse writes: repeat the last command, or use --abort"),
            (false, _) if !lives && *idle_ms > RUN_IDLE_MS_MAX && it.phase != Phase::GivenBack => {
                Some("nothing follows the source: start the import again")
            }
            _ => None,
        };
        rows.extend(problem.map(|problem| ("problem", problem.to_owned())));
        let rows: Vec<_> = rows.into_iter().map(|(name, text)| vec![name.to_owned(), text]).collect();
        Ok(print(table(&rows))?)
    }
}
