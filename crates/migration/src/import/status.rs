//! `quorate import --status`: shows the progress of a migration, and whether the operator must act.

use quorate_basis::wording::utc;
use quorate_cutover::Phase;
use quorate_replica::machine::migrations::RUN_IDLE_MS_MAX;

use crate::cluster::migrations::Known;
use crate::cluster::writer::Writer;
use crate::databases::databases_in;
use crate::source::at_once::{at_once, try_at_once};
use crate::source::control::SourceControl;
use crate::source::server::Source;
use crate::source::topology::Topology;
use crate::steps::live_migration::{LiveMigration, servers_in};
use crate::{Failed, print, table};

impl LiveMigration<'_> {
    pub(super) fn status(&self) -> Result<(), Failed> {
        let writer = Writer::open(self.groups, self.timeout())?;
        let source = self.names();
        let moves = writer.step(0, &["LOOK"]).map_err(|trouble| trouble.why)?;
        let others: Vec<String> = moves.iter().map(|known| known.it.address().to_owned()).collect();
        let Some(known) = moves.into_iter().rfind(|known| known.it.is_from(&source)) else {
            return Ok(print(format!("{}\n", self.not_copied(&others)))?);
        };
        let Known { it, idle_ms, .. } = &known;
        let databases = databases_in(it.databases).map(|database| database.to_string());
        let databases = databases.collect::<Vec<_>>().join(", ");
        let (ids, addresses) = servers_in(&it.source);
        let connect = |shard: &Source| {
            SourceControl::connect(shard, self.timeout(), "quorate-status", (self.scans, false))
        };
        let shards = Topology::find(&self.source, &addresses, &ids)
            .and_then(|topology| try_at_once(topology.without(&self.lost)?.shards()?, connect));
        let open = shards.as_ref().map_err(|why| format!("{why:#}"));
        let open = open.map(|shards| at_once(shards, |shard| shard.check_open().is_ok()));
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
                match &open {
                    Ok(open) if !open.contains(&false) => "accepts writes".to_owned(),
                    Ok(open) if !open.contains(&true) => "refuses writes".to_owned(),
                    Ok(_) => "refuses writes to some of its keys".to_owned(),
                    Err(why) => why.clone(),
                },
            ),
        ];
        if let (Phase::Following, Ok(shards), false) = (it.phase, &shards, self.is_quorate) {
            writer.settle(it.home)?;
            let mut behind = 0;
            for shard in shards {
                let record = writer.record(&shard.source.share)?;
                let end = shard.info("replication")?.number("master_repl_offset");
                behind += end.saturating_sub(record.map_or(0, |record| record.to));
            }
            rows.push(("behind", format!("{behind} bytes")));
        }
        let is_open = it.phase == Phase::TakenOver;
        // One shard in the wrong state is enough for a problem.
        let accepts = open.map(|open| if is_open { open.contains(&true) } else { !open.contains(&false) });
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
