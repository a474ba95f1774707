//! `quorate import redis://…`: runs a command of a live migration, and explains its outcome to the user.
//! [`quorate_cutover`] decides the order of the steps.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quorate_basis::address::Address;
use quorate_basis::wording::{plural, utc};
use quorate_cutover::{Command, Ending, Migration, Phase, Run};
use quorate_replica::machine::migrations::TEXT_BYTES_MAX;

use super::compare::Comparison;
use super::copying::Spooled;
use super::executor::Executor;
use super::follow::{bit, databases_in};
use super::migrate_back::Exporter;
use super::record::RECORD;
use super::sentinels::{NotWatched, Sentinels};
use super::source::{Questions, Source};
use super::source_control::{self, Closing, SourceControl};
use super::steps::{Trouble, host_name};
use super::topology::{Topology, at_once, try_at_once};
use super::transaction::OVERTAKEN;
use super::writer::{OUTAGE_MAX, Writer};
use crate::server_connection::{Info, ServerConnection};
use crate::{Failed, Target, ask_info, complain, print};

/// Marks the id of a node or a group among the names of a source.
const ID: &str = "id=";
/// The most bytes of the ids, and of the addresses, among the names of a source.
const NAMES_BYTES: usize = TEXT_BYTES_MAX * 3 / 8;
/// The end of an error that does not apply if the import continues by itself.
const AGAIN: &str = ". Run the same command again";

/// The source, the cluster and the options of a live migration.
pub(super) struct LiveMigration<'a> {
    pub(super) source: Source,
    /// Each group of the cluster.
    pub(super) groups: &'a [Target],
    /// The directory for the files that buffer the data of the source.
    pub(super) spool: PathBuf,
    pub(super) copies_users: bool,
    /// Existing keys of the cluster are deleted first, unless applications may have written them after an
    /// earlier migration.
    pub(super) replaces: bool,
    /// The cluster may take over although keys differ.
    pub(super) accepts_differences: bool,
    /// The import scans the keys and follows notifications, because the source sends no replication stream.
    pub(super) scans: bool,
    /// The source is a Quorate cluster.
    pub(super) is_quorate: bool,
    /// The operator has stopped the applications, because the source cannot pause their writes.
    pub(super) is_stopped: bool,
    /// The nodes of a Redis Cluster that will not come back.
    pub(super) lost: Vec<String>,
    /// A Sentinel through which applications find their server.
    pub(super) sentinel: Option<Source>,
    /// When migrating back: the address from which the source replicates the cluster.
    pub(super) exporter: Option<Exporter>,
}

/// Why a run of `quorate import` has failed, and the source as that run had found it.
struct Interruption {
    why: String,
    topology: Topology,
    /// The number of the run, if it has joined the migration.
    run: Option<u64>,
    streams: Vec<Spooled>,
}

impl LiveMigration<'_> {
    /// The group whose log decides the phase of the migration.
    pub(super) fn first(&self) -> &Target {
        &self.groups[0]
    }

    pub(super) fn timeout(&self) -> Duration {
        self.first().timeout
    }

    /// Runs a command until it ends. An import of a sharded source continues in a new run after slots have
    /// moved or a server has failed.
    pub(super) fn run(&self, command: Command) -> Result<(), Failed> {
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
        let ending = loop {
            match run.next_act() {
                Err(ending) => break ending,
                Ok(act) => match sides.perform(&run, act) {
                    Ok(answer) => run.answered(answer),
                    Err(Trouble { why, is_open }) => run.failed(format!("{why:#}"), is_open),
                },
            }
        };
        let result = self.say(command, &ending, run.state(), &mut sides);
        let (Command::Import, Ending::Failed(why), Some(nodes)) = (command, ending, sides.nodes.take())
        else {
            return Ok((result, None));
        };
        let run = run.state().map(|now| now.run).filter(|own| *own == run.number());
        let is_overtaken = why.contains(OVERTAKEN);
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
        ending: &Ending,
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
            Ending::Failed(why) => {
                let copy = now.filter(|_| !matches!(command, Command::Abort { .. }));
                no(format!("{why}. {source} continues as before{}", self.left_closed(why, copy, sides.run)))
            }
            Ending::Closed(why) => Err(Failed::unknown(format!(
                "{why}. Perhaps neither side accepts writes now: run the same command again"
            ))),
        }
    }

    /// Says that the cluster has no migration of this source. A source that is down is known only by the
    /// address that the import has used, so the message names the `others`.
    pub(super) fn not_copied(&self, others: &[String]) -> String {
        let text = format!("nothing of {} was copied", self.source);
        if others.is_empty() {
            text
        } else {
            format!("{text}. The cluster knows the sources {}", others.join(", "))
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

    /// Whether keys differ and `--accept-differences` allows that. Fails if keys differ without that flag.
    pub(super) fn accepts(&self, comparison: &Comparison<'_>) -> anyhow::Result<bool> {
        let Some(differences) = comparison.differences() else { return Ok(false) };
        if !self.accepts_differences {
            bail!(
                "{differences}. Change or delete them in {}, and run the same command again. To take over without them, add \
                 --accept-differences",
                self.source
            );
        }
        Ok(true)
    }

    /// Fails if the source is a replica, because pausing a replica does not pause the writes of its master.
    pub(super) fn check_role(&self, info: &Info) -> anyhow::Result<()> {
        source_control::check_role(&self.source, info)
    }

    /// The names that identify the source: its replication ids and its run id if it answers, and its address.
    pub(super) fn names(&self) -> String {
        let info = Questions::open_to_any(&self.source).and_then(|mut questions| questions.info("all")).ok();
        let topology = info.as_ref().and_then(|_| Topology::find(&self.source, &[], &[]).ok());
        self.names_of(topology.as_ref(), info.as_ref())
    }

    /// A sharded source also has the ids and the addresses of its servers as names, so that any of those
    /// addresses leads to the same migration.
    pub(super) fn names_of(&self, topology: Option<&Topology>, info: Option<&Info>) -> String {
        let fields = ["master_replid", "master_replid2", "run_id", "quorate_cluster"];
        let own = info.into_iter().flat_map(|info| fields.map(|field| info.text(field).to_owned()));
        // `master_replid2` has only zeros if the source has no previous replication id.
        let mut names: Vec<String> = own.filter(|id| id.bytes().any(|byte| byte != b'0')).collect();
        if let Some(Topology { ids, addresses, .. }) = topology {
            names.extend(within_budget(ids.iter().map(|id| format!("{ID}{id}"))));
            names.extend(within_budget(addresses.iter().map(name_of)));
        }
        names.push(name_of(&self.source.address));
        names.join(" ")
    }

    /// The `INFO` of the first group.
    pub(super) fn info(&self) -> anyhow::Result<Info> {
        ask_any(self.first(), |server| ask_info(server, self.timeout()))
    }

    /// The number of keys in all groups.
    pub(super) fn keys(&self) -> anyhow::Result<u64> {
        self.groups
            .iter()
            .map(|group| Ok(ask_any(group, |server| ask_info(server, self.timeout()))?.keys()))
            .sum()
    }

    /// The `INFO` of each group, from a server that has applied every write that was acknowledged before this
    /// call.
    pub(super) fn current_infos(&self) -> anyhow::Result<Vec<Info>> {
        let wait = self.timeout();
        let ask = |server: &Address| {
            let mut connection = ServerConnection::open(server, wait)?;
            // A linearizable read waits until those writes are applied.
            connection.call(&["GET", RECORD], wait)?;
            connection.info(wait)
        };
        try_at_once(self.groups, |group| ask_any(group, ask))
    }

    /// Whether a migration can probably begin in these databases: they are empty, or `--replace` is given. In
    /// a sharded cluster, this function fails if keys exist. The group with the keys would refuse the import
    /// too, but by then the first group could already refuse the writes of applications to those databases.
    pub(super) fn has_room(&self, databases: u16) -> anyhow::Result<bool> {
        if self.replaces {
            return Ok(true);
        }
        let infos = self.current_infos()?;
        for database in databases_in(databases) {
            match infos.iter().map(|info| sizes(info, database).0).sum::<u64>() {
                0 => {}
                _ if self.groups.len() == 1 => return Ok(false),
                keys => bail!(
                    "database {database} of the cluster has {} already. With --replace, the database is \
                     emptied first",
                    plural(keys, "key")
                ),
            }
        }
        Ok(true)
    }

    /// The text that tells the user which databases still refuse writes after a failed import, and how to
    /// open them. Empty if there are no such databases.
    fn left_closed(&self, why: &str, now: Option<&Migration>, run: u64) -> String {
        // If another run has superseded this run, this run no longer knows the phase.
        let is_overtaken = why.contains(OVERTAKEN) || why.contains("SESSIONEXPIRED");
        let is_left = |now: &&Migration| now.run == run && now.phase < Phase::TakenOver && !is_overtaken;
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

    /// Fails if the server of the source with this `INFO` belongs to the cluster.
    pub(super) fn refuse_itself(&self, old: &Info) -> anyhow::Result<()> {
        let group =
            self.groups.get(old.number("quorate_group").saturating_sub(1) as usize).unwrap_or(self.first());
        if ask_any(group, |server| ask_info(server, self.timeout()))?.text("quorate_cluster")
            == old.text("quorate_cluster")
        {
            bail!(
                "{} belongs to the cluster of --servers: give --servers the addresses of the new cluster",
                self.source
            );
        }
        Ok(())
    }
}

/// An address as a name of the source. A loopback address gets the host name appended, because it means a
/// different server on each machine.
fn name_of(address: &Address) -> String {
    if address.is_loopback() { format!("{address}@{}", host_name()) } else { address.to_string() }
}

/// As many names as fit into [`NAMES_BYTES`].
fn within_budget(names: impl Iterator<Item = String>) -> impl Iterator<Item = String> {
    let mut bytes = 0;
    names.take_while(move |name| {
        bytes += name.len() + 1;
        bytes <= NAMES_BYTES
    })
}

/// The ids and the addresses of the servers among the names of a sharded source. Both lists are empty for any
/// other source.
pub(super) fn servers_in(names: &str) -> (Vec<String>, Vec<Address>) {
    let ids: Vec<String> =
        names.split(' ').filter_map(|name| name.strip_prefix(ID)).map(str::to_owned).collect();
    let address =
        |name: &str| name.split('@').next()?.parse().ok().filter(|address| name_of(address) == name);
    let addresses = names.split(' ').filter(|_| !ids.is_empty()).filter_map(address).collect();
    (ids, addresses)
}

/// Formats a set of databases for a message, such as "database 0" or "databases 0, 3".
fn named(databases: u16) -> String {
    let numbers: Vec<String> = databases_in(databases).map(|database| database.to_string()).collect();
    format!("database{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
}

/// Asks one server of a group after the other until one answers.
pub(super) fn ask_any(group: &Target, ask: impl Fn(&Address) -> io::Result<Info>) -> anyhow::Result<Info> {
    let mut last = None;
    for server in &group.access.servers {
        match ask(server) {
            Ok(info) => return Ok(info),
            Err(error) => last = Some(anyhow::Error::from(error).context(server.to_string())),
        }
    }
    Err(last.context("no server was given")?)
}

/// The number of keys in a database, and the number of its keys with a TTL.
pub(super) fn sizes(info: &Info, database: u8) -> (u64, u64) {
    let text = info.text(&format!("db{database}")).to_owned();
    let number =
        |name: &str| text.split(',').find_map(|part| part.strip_prefix(name)?.parse().ok()).unwrap_or(0);
    (number("keys="), number("expires="))
}
