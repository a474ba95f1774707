//! Runs a command of a live migration, and explains its outcome to the user. [`quorate_cutover`] decides the
//! order of the steps.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use std::collections::HashMap;

use anyhow::{Context as _, bail};
use quorate_basis::wording::utc;
use quorate_cutover::{Command, Ending, Migration, Phase, Run};

use super::executor::Executor;
use super::live_migration::{Exporter, LiveMigration, servers_in};
use super::receiving::Spooled;
use crate::cluster::groups::Runner;
use crate::cluster::migrations::Trouble;
use crate::cluster::writer::Writer;
use crate::databases::{bit, databases_in, named, sizes};
use crate::error_reply::ErrorClass;
use crate::source::at_once::at_once;
use crate::source::control::{Closing, SourceControl};
use crate::source::sentinels::{NotWatched, Sentinels};
use crate::source::server::{Connecting, Questions, Source};
use crate::source::topology::Topology;
use crate::{Failed, OUTAGE_MAX, Target, complain, print};

/// The end of an error that does not apply if the import continues by itself.
const AGAIN: &str = ". Run the same command again";

/// Why a run of `quorate import` has failed, and the source as that run had found it.
struct Interruption {
    why: String,
    topology: Topology,
    /// The number of the run, if it has joined the migration.
    run: Option<u64>,
    streams: Vec<Spooled>,
}

impl LiveMigration<'_> {
    /// Runs a command until it ends. An import of a sharded source continues in a new run after slots have
    /// moved or a server has failed.
    pub(crate) fn run(&self, command: Command) -> Result<(), Failed> {
        let (mut continues, mut spooled) = (None, Vec::new());
        loop {
            let (result, interruption) = self.run_once(command, continues, spooled)?;
            let Some(Interruption { why, topology, run, streams }) = interruption else { return result };
            if !topology.await_recovery((&self.source, &self.lost), &why) {
                return result;
            }
            complain(&format!(
                "the import continues after this interruption: {}",
                why.trim_end_matches(AGAIN)
            ));
            (continues, spooled) = (run.or(continues), streams);
        }
    }

    /// Performs one run. Returns the outcome of the command, and what is needed to continue after a failure.
    fn run_once(
        &self,
        command: Command,
        continues: Option<u64>,
        spooled: Vec<Spooled>,
    ) -> Result<(Result<(), Failed>, Option<Interruption>), Failed> {
        // Only a plain import can afford to wait long for a cluster that does not answer. The other commands
        // can hold up the writes of applications.
        let patience = match command {
            Command::Import => self.timeout().max(OUTAGE_MAX),
            Command::Switch { .. } | Command::Abort { .. } | Command::GiveBack => self.timeout(),
        };
        let writer = Writer::open(self.groups, patience)?;
        let mut sides = Executor::new(self, &writer, command);
        (sides.continues, sides.spooled) = (continues, spooled);
        if let Some(one) = &self.sentinel {
            let found = match command {
                Command::GiveBack => Sentinels::find_back(one, &self.source, self.first()),
                Command::Import | Command::Switch { .. } | Command::Abort { .. } => {
                    Sentinels::find(one, &mut Questions::open(&self.source)?, self.first())
                }
            };
            match found {
                Ok(found) => sides.sentinels = Some(found),
                // If this command has run before, the Sentinels may already name the other side.
                Err(why) if why.is::<NotWatched>() => sides.unwatched = Some(why),
                Err(why) => return Err(why.into()),
            }
        }
        let mut run = Run::new(command, getrandom::u64().context("no random numbers")? >> 1);
        let (ending, class) = perform_all(&mut run, &mut sides);
        let is_overtaken = class == Some(ErrorClass::Overtaken);
        let has_joined = sides.keepalive.is_some() || continues.is_some();
        if command == Command::Import && has_joined && !matches!(ending, Ending::TakenOver { .. }) {
            // The streams would be spooled for as long as the cutover takes.
            if is_overtaken {
                (sides.followers, sides.streams, sides.spooled) = Default::default();
            }
            sides.keepalive = None;
            let runner = Runner { run: run.number(), source: &sides.source, replaces: false, aborts: false };
            if let Some(result) = self.await_cutover(&runner) {
                return Ok((result, None));
            }
        }
        let result = self.say(command, (&ending, class), run.state(), &mut sides);
        let (Command::Import, Ending::Failed(why), Some(nodes)) = (command, ending, sides.nodes.take())
        else {
            return Ok((result, None));
        };
        let run = run.state().map(|now| now.run).filter(|own| *own == run.number());
        let mut streams = std::mem::take(&mut sides.spooled);
        streams.extend(sides.followers.drain(..).filter_map(Spooled::of));
        Ok((
            result,
            Some(Interruption { why, topology: nodes.topology, run, streams }).filter(|_| !is_overtaken),
        ))
    }

    fn say(
        &self,
        command: Command,
        (ending, class): (&Ending, Option<ErrorClass>),
        now: Option<&Migration>,
        sides: &mut Executor<'_>,
    ) -> Result<(), Failed> {
        let source = &self.source;
        let no = |text: String| Err(Failed::not_executed(text));
        match ending {
            Ending::TakenOver { is_new: true } => {
                let pause = sides.paused.map_or(0, |paused| paused.elapsed().as_millis());
                let then = match sides.closing() {
                    Some(Closing::Refuses) => format!("{source} refuses them from now on"),
                    Some(Closing::Waits) => format!("{source} lets them wait from now on, so stop it"),
                    Some(Closing::IsStopped) => format!("{source} would still accept them, so stop it"),
                    None => "It continues with the last copy".to_owned(),
                };
                print(format!(
                    "the cluster has taken over; writes were impossible for {pause} ms. {then}\n"
                ))?;
                Ok(std::mem::replace(&mut sides.unled, Ok(()))?)
            }
            Ending::TakenOver { is_new: false } if command == Command::Import => {
                self.check_still_closed(sides).unwrap_or_else(|why| complain(&why.to_string()));
                let since = now.map_or_else(String::new, |now| utc(now.since_ms));
                Ok(print(format!("the cluster has taken the place of {source} at {since}: nothing to do\n"))?)
            }
            Ending::TakenOver { is_new: false } => {
                self.check_still_closed(sides)?;
                // An earlier run may have ended before it redirected the Sentinels.
                if let Some(sentinels) = &sides.sentinels {
                    sentinels.switch(&mut Questions::open(source)?)?;
                }
                Ok(print("the cluster has taken over\n")?)
            }
            Ending::Aborted => Ok(print("the import has ended, and its databases are empty again\n")?),
            Ending::GivenBack => {
                let pause = sides.paused.map_or(0, |paused| paused.elapsed().as_millis());
                if let Some(sentinels) = &sides.sentinels {
                    sentinels.switch_back(self.first())?;
                }
                now.iter().for_each(|now| self.warn_of_open_databases(now));
                Ok(print(format!(
                    "{source} has taken over; writes were impossible for {pause} ms. The cluster refuses them from now on\n"
                ))?)
            }
            Ending::Unknown if matches!(command, Command::Abort { .. }) => {
                no("there is no import to abort".to_owned())
            }
            Ending::Unknown => no(self.not_copied(&sides.other_sources)),
            Ending::Incomplete => no(format!(
                "the copy of {source} was never complete, so the cluster cannot continue with it. To delete it, use --abort --source-lost"
            )),
            Ending::HasWrites => no(format!(
                "the cluster has taken over, and applications have written there. To migrate back without a \
                 loss: `quorate export --switch {source}`. To delete everything that was written since, add \
                 --discard-writes"
            )),
            Ending::Returns => no(format!(
                "{source} is about to take over again. Continue with `quorate export --switch {source}`"
            )),
            Ending::NotReplaced => no(format!("the cluster has not taken the place of {source}")),
            Ending::Overtaken => no("another command has taken the place of this one".to_owned()),
            // This run no longer knows the phase.
            Ending::Failed(why) if class == Some(ErrorClass::Overtaken) => {
                no(format!("{why}. The import with `--status` shows which side accepts writes"))
            }
            Ending::Failed(why) => {
                // Another run may have closed the session of this run, which then no longer knows the phase.
                let knows_phase = class != Some(ErrorClass::SessionExpired);
                let copy = now.filter(|_| knows_phase && !matches!(command, Command::Abort { .. }));
                no(format!("{why}. {source} continues as before{}", self.left_closed(copy, sides.run)))
            }
            Ending::Closed(why) => Err(Failed::unknown(format!(
                "{why}. Perhaps neither side accepts writes now: run the same command again"
            ))),
        }
    }

    /// After an earlier cutover: fails if a sharded source accepts writes again, for example after an export
    /// into it. The cluster does not have those writes.
    fn check_still_closed(&self, sides: &Executor<'_>) -> anyhow::Result<()> {
        let is_sharded = sides.now().is_some_and(|now| !servers_in(&now.source).0.is_empty());
        let Some(Ok(topology)) = (is_sharded && !self.is_stopped).then(|| sides.find_topology()) else {
            return Ok(());
        };
        let shards = topology.servers.iter().filter(|server| !server.share.is_empty());
        let open = at_once(&Vec::from_iter(shards), |shard| {
            let control =
                SourceControl::connect(shard, self.timeout(), "quorate-status", (self.scans, false));
            control.and_then(|control| control.check_open()).ok().map(|()| shard.to_string())
        });
        let Some(shard) = open.into_iter().flatten().next() else { return Ok(()) };
        bail!(
            "the cluster has taken over earlier, but {shard} accepts writes, and they do not reach the cluster. If \
             applications use the cluster, stop the source. If they use the source, delete the data of the cluster \
             with --abort --discard-writes, and migrate again"
        )
    }

    /// The text that tells the user which databases still refuse writes after a failed import, and how to
    /// open them. Empty if there are no such databases.
    fn left_closed(&self, now: Option<&Migration>, run: u64) -> String {
        let is_left = |now: &&Migration| now.run == run && now.phase < Phase::TakenOver;
        let Some(now) = now.filter(is_left) else { return String::new() };
        let scan = if self.scans && !self.is_quorate { " --scan" } else { "" };
        format!(
            ". The cluster refuses writes to {} until the import ends. To give it up, run `quorate import {source}{scan} --abort`",
            named(now.databases),
            source = self.source
        )
    }

    /// After migrating back: warns about databases with keys that still accept writes, because they do not
    /// belong to the migration.
    fn warn_of_open_databases(&self, now: &Migration) {
        let Ok(info) = self.info() else { return };
        let open = databases_in(!now.databases).filter(|database| sizes(&info, *database).0 > 0);
        if let open @ 1.. = open.fold(0, |all, database| all | bit(database)) {
            complain(&format!(
                "this migration has not closed {} of the cluster. {} has a copy of those keys, but receives \
                 no later changes: let the applications of those keys use only one side",
                named(open),
                self.source
            ));
        }
    }
}

/// Performs the acts of a run until it ends. If the run fails, also returns the class of that error.
fn perform_all(run: &mut Run, sides: &mut Executor<'_>) -> (Ending, Option<ErrorClass>) {
    // A run can overcome an error, or end with an earlier one. It names the error by its message.
    let mut classes = HashMap::new();
    loop {
        match run.next_act() {
            Err(Ending::Failed(why)) => {
                let class = classes.remove(&why).flatten();
                return (Ending::Failed(why), class);
            }
            Err(ending) => return (ending, None),
            Ok(act) => match sides.perform(run, act) {
                Ok(answer) => run.answered(answer),
                Err(Trouble { why, is_open }) => {
                    let message = format!("{why:#}");
                    classes.insert(message.clone(), ErrorClass::of(&why));
                    run.failed(message, is_open);
                }
            },
        }
    }
}

/// `export --switch`: migrates back, so that the source takes over from the cluster. `exporter` serves the
/// data if the source does not replicate the cluster yet.
pub(crate) fn give_back(
    url: &str,
    connecting: &Connecting,
    target: &Target,
    (exporter, sentinel): (Option<Exporter>, Option<&Source>),
) -> Result<(), Failed> {
    let mut source = connecting.source(url)?;
    source.timeout = target.timeout;
    let live = LiveMigration {
        source,
        check_rule: |_| Ok(()),
        groups: std::slice::from_ref(target),
        is_quorate: false,
        spool: std::env::temp_dir(),
        copies_users: false,
        replaces: false,
        accepts_differences: false,
        pause_max: None,
        // The source may be a managed service, which allows no replica.
        scans: true,
        is_stopped: false,
        lost: Vec::new(),
        sentinel: sentinel.map(|sentinel| connecting.sentinel(sentinel)).transpose()?,
        exporter,
    };
    live.run(Command::GiveBack)
}
