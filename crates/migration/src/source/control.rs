//! The connection over which a run *closes* the source (makes it refuse writes) and *opens* it again. No
//! other connection changes the source. A run never reconnects: if this connection ends, so does the run.
//! That fences superseded runs, because each run first kills the connections of earlier runs.
//!
//! A *run* is one execution of `quorate import` or `quorate export`.

mod cluster;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, bail};
use cluster::Exit;
use quorate_basis::address::Address;
use quorate_resp::Frame;
use serde::{Deserialize, Serialize};

use super::server::{Questions, SCHEME, Source, text};
use crate::complain;
use crate::error_reply::{ErrorClass, ErrorReply};
use crate::server_connection::{Info, ServerConnection};

/// The longest time for which the source pauses writes (`CLIENT PAUSE`). After that, writes get errors.
pub(crate) const PAUSE: Duration = Duration::from_secs(20);
/// How long the source pauses writes if it cannot refuse all of them.
const LONG_PAUSE: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// A `min-replicas-to-write` that the source never reaches, so that it refuses writes.
const REPLICAS_NEVER: &str = "99";
/// The value for `min-replicas-max-lag`. With 0, the source would ignore `min-replicas-to-write`.
const LAG: &str = "10";
/// From this version of Redis on, `min-replicas-to-write` also refuses the writes of scripts.
const VERSION_OF_REFUSED_SCRIPTS: u32 = 7;
/// The time between pings, because the source may close an idle connection.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);
/// A source that does not answer a write within this time counts as paused.
const OPEN_WAIT: Duration = Duration::from_secs(1);
/// A key that does not exist.
const MISSING: &str = "quorate:import:missing";
/// The most levels of chained replicas (replicas of replicas) that are searched.
const DEPTH_MAX: usize = 4;

/// The settings with which the source accepts writes again. The cluster stores them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) min_replicas_to_write: String,
    pub(crate) min_replicas_max_lag: String,
    /// The original settings of the source's replicas.
    #[serde(default)]
    pub(crate) replicas: Vec<OfReplica>,
    /// In a Redis Cluster: the nodes whose settings differ from those above, by their addresses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) nodes: BTreeMap<String, [String; 2]>,
}

impl Settings {
    /// Combines the settings of the nodes of a Redis Cluster. The first node must accept writes.
    pub(super) fn of_nodes<'a>(mut nodes: impl Iterator<Item = (&'a Address, Self)>) -> Self {
        let mut all = nodes.next().map(|(_, first)| first).unwrap_or_default();
        for (address, own) in nodes {
            // A node that an earlier cutover has left closed no longer has its original settings.
            if own != all.of_node(address) && own.min_replicas_to_write != REPLICAS_NEVER {
                all.nodes.insert(address.to_string(), [own.min_replicas_to_write, own.min_replicas_max_lag]);
            }
        }
        all
    }

    /// The settings of one node of a Redis Cluster.
    pub(super) fn of_node(&self, address: &Address) -> Self {
        let usual = || [self.min_replicas_to_write.clone(), self.min_replicas_max_lag.clone()];
        let [min_replicas_to_write, min_replicas_max_lag] =
            self.nodes.get(&address.to_string()).cloned().unwrap_or_else(usual);
        Self { min_replicas_to_write, min_replicas_max_lag, ..Self::default() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OfReplica {
    host: String,
    port: u16,
    settings: Settings,
    priority: String,
}

/// How the source is kept from accepting writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    /// A setting makes the source refuse writes, also after a restart.
    Refuses,
    /// All writes are paused until the source stops. This is needed if the source has no setting that refuses
    /// writes, or lets scripts write despite that setting.
    Waits,
    /// The operator has stopped the applications.
    IsStopped,
}

/// The control connection to the source, or to one of its replicas.
pub(crate) struct SourceControl {
    pub(crate) source: Source,
    wait: Duration,
    connection: Arc<Mutex<Option<ServerConnection>>>,
    run_id: String,
    pub(crate) closing: Closing,
    /// Whether `CONFIG` can be used on this server. A managed service may refuse that command.
    has_settings: bool,
    /// Why the connection has no name, by which a later run could end it.
    nameless: Option<String>,
    /// Set if the source is a Quorate cluster.
    exit: Option<Exit>,
}

fn lock(connection: &Mutex<Option<ServerConnection>>) -> MutexGuard<'_, Option<ServerConnection>> {
    connection.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SourceControl {
    /// Connects, and names the connection. `name` begins with the prefix that all runs of this cluster share.
    pub(crate) fn connect(
        source: &Source,
        wait: Duration,
        name: &str,
        (scans, is_stopped): (bool, bool),
    ) -> anyhow::Result<Self> {
        let connection =
            ServerConnection::open_to(&source.address, source.login.as_ref(), source.tls.as_ref(), wait);
        let connection = Arc::new(Mutex::new(Some(connection.with_context(|| source.to_string())?)));
        let mut old = Self {
            source: source.clone(),
            wait,
            connection,
            run_id: String::new(),
            closing: Closing::Refuses,
            has_settings: true,
            nameless: None,
            exit: None,
        };
        if let Frame::Error(why) = old.call(&["CLIENT", "SETNAME", name])? {
            let refusal = format!("{source} refuses CLIENT SETNAME: {}", String::from_utf8_lossy(&why));
            // Some managed services forbid the command. On any other source, the operator can allow it.
            let is_forbidden = why.starts_with(b"NOPERM") || why.starts_with(b"ERR");
            if !scans || !is_forbidden {
                bail!(refusal);
            }
            old.nameless = Some(refusal);
        }
        let info = old.info("server")?;
        info.text("run_id").clone_into(&mut old.run_id);
        let version = info.text("redis_version").split('.').next().and_then(|number| number.parse().ok());
        let refuses_scripts = version.is_none_or(|version: u32| version >= VERSION_OF_REFUSED_SCRIPTS);
        old.closing = match () {
            () if is_stopped => Closing::IsStopped,
            () if scans || !refuses_scripts => Closing::Waits,
            () => Closing::Refuses,
        };
        old.has_settings = !scans || old.settings_of().is_ok();
        old.stay();
        Ok(old)
    }

    /// Starts a thread that pings the source, so that the idle connection stays open.
    fn stay(&self) {
        let (connection, wait) = (Arc::downgrade(&self.connection), self.wait);
        thread::spawn(move || {
            while let Some(connection) = connection.upgrade() {
                let mut open = lock(&connection);
                let has_ended = open.as_mut().is_none_or(|open| open.call(&["PING"], wait).is_err());
                if has_ended {
                    *open = None;
                    return;
                }
                drop(open);
                drop(connection);
                thread::park_timeout(KEEPALIVE_EVERY);
            }
        });
    }

    /// Sends one command, and turns an error reply into an error.
    pub(crate) fn ask(&self, command: &[&str]) -> anyhow::Result<Frame> {
        let answer = self.call(command)?;
        let Frame::Error(why) = &answer else { return Ok(answer) };
        // The later arguments may contain a password.
        let command = command.iter().take(3).copied().collect::<Vec<_>>().join(" ");
        Err(ErrorReply::new(&self.source, &command, why).into())
    }

    fn call(&self, command: &[&str]) -> anyhow::Result<Frame> {
        let mut connection = lock(&self.connection);
        let Some(open) = connection.as_mut() else {
            bail!(
                "the connection to {} has ended. Perhaps another command has taken the place of this one",
                self.source
            )
        };
        match open.call(command, self.wait) {
            Ok(answer) => Ok(answer),
            Err(error) => {
                *connection = None;
                Err(error).with_context(|| self.source.to_string())
            }
        }
    }

    pub(crate) fn info(&self, section: &str) -> anyhow::Result<Info> {
        Ok(Info::parse(&self.ask(&["INFO", section])?)?)
    }

    /// Ends the connections of all other runs of this cluster.
    pub(crate) fn end_others(&self, prefix: &str, name: &str) -> anyhow::Result<()> {
        if let Some(exit) = &self.exit {
            return exit.claim(self);
        }
        let list = self.ask(&["CLIENT", "LIST"]).map(|list| text(&list)).map_err(|why| format!("{why:#}"));
        if let Some(why) = self.nameless.as_ref().or(list.as_ref().err()) {
            complain(&format!("{why}. Make sure that no other import of it runs"));
        }
        for line in list.unwrap_or_default().lines() {
            let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name));
            let is_other = field("name=").is_some_and(|it| it.starts_with(prefix) && it != name);
            if let (true, Some(id)) = (is_other, field("id=")) {
                // The connection may have just ended by itself.
                self.ask(&["CLIENT", "KILL", "ID", id])?;
            }
        }
        Ok(())
    }

    /// Fails if the source does not accept writes, for example because another cluster has taken over. The
    /// probe uses a separate connection, because the control connection must not be paused.
    pub(crate) fn check_open(&self) -> anyhow::Result<()> {
        let Source { address, login, tls, .. } = &self.source;
        let mut probe = ServerConnection::open_to(address, login.as_ref(), tls.as_ref(), self.wait)
            .with_context(|| self.source.to_string())?;
        // A closed Quorate refuses writes, and never pauses them. But an open one may be electing a leader.
        let wait = if self.exit.is_some() { self.wait } else { OPEN_WAIT };
        if let database @ 1.. = self.source.share.first_database() {
            probe.call(&["SELECT", &database.to_string()], wait).with_context(|| self.source.to_string())?;
        }
        match probe.call(&["DEL", &self.source.share.key_like(MISSING)], wait) {
            Err(_) => bail!(
                "{} lets writes wait, so applications do not use it. Has it been migrated already?",
                self.source
            ),
            Ok(Frame::Error(why)) if is_closed(&why) => bail!(
                "{} refuses writes, so applications do not use it. Has it been migrated already? {}",
                self.source,
                String::from_utf8_lossy(&why)
            ),
            Ok(_) => Ok(()),
        }
    }

    pub(crate) fn setting(&self, name: &str) -> anyhow::Result<String> {
        let answer = self.ask(&["CONFIG", "GET", name])?;
        let pair = if let Frame::Array(pair) = &answer { &pair[..] } else { &[] };
        pair.get(1).map(text).with_context(|| format!("{} has no setting {name}", self.source))
    }

    fn settings_of(&self) -> anyhow::Result<Settings> {
        Ok(Settings {
            min_replicas_to_write: self.setting("min-replicas-to-write")?,
            min_replicas_max_lag: self.setting("min-replicas-max-lag")?,
            ..Settings::default()
        })
    }

    /// The settings of this server alone, without those of its replicas.
    pub(super) fn own_settings(&self) -> anyhow::Result<Settings> {
        if self.has_settings { self.settings_of() } else { Ok(Settings::default()) }
    }

    /// Reads the settings that [`Self::open`] restores later. With `must_answer`, every replica must be
    /// reachable, because Sentinels could promote it.
    pub(crate) fn settings(&self, must_answer: bool) -> anyhow::Result<Settings> {
        if !self.has_settings {
            return Ok(Settings::default());
        }
        let mut settings = self.settings_of()?;
        let mut found = replicas(&self.info("replication")?);
        for _ in 0..DEPTH_MAX {
            let mut next = Vec::new();
            for address in found {
                match self.of_replica(&address) {
                    Ok((one, others)) => {
                        settings.replicas.push(one);
                        next.extend(others);
                    }
                    Err(why) if must_answer => {
                        return Err(why.context(format!(
                            "a Sentinel could promote the replica {address}, and it must refuse writes then. Start it, or remove it with SENTINEL RESET"
                        )));
                    }
                    Err(why) => complain(&format!(
                        "the replica {address} of the source does not answer, so it would accept writes if \
                         someone promoted it: {why:#}"
                    )),
                }
            }
            found = next;
        }
        Ok(settings)
    }

    fn replica(&self, address: &Address) -> anyhow::Result<Self> {
        let source = self.source.at(address);
        let connection =
            ServerConnection::open_to(address, source.login.as_ref(), source.tls.as_ref(), self.wait);
        let connection = Arc::new(Mutex::new(Some(connection.with_context(|| source.to_string())?)));
        let (wait, run_id, closing) = (self.wait, String::new(), self.closing);
        Ok(Self { source, wait, connection, run_id, closing, has_settings: true, nameless: None, exit: None })
    }

    fn of_replica(&self, address: &Address) -> anyhow::Result<(OfReplica, Vec<Address>)> {
        let replica = self.replica(address)?;
        let (settings, priority) = (replica.settings_of()?, replica.setting("replica-priority")?);
        let (host, port) = (address.host.clone(), address.port);
        Ok((OfReplica { host, port, settings, priority }, replicas(&replica.info("replication")?)))
    }

    /// Makes the source stop accepting writes, also after a restart if its settings can be stored.
    pub(crate) fn close(&self, pause: Duration) -> anyhow::Result<()> {
        if let Some(exit) = &self.exit {
            return exit.set(self, true);
        }
        let pause = match self.closing {
            Closing::IsStopped => return Ok(()),
            Closing::Refuses => pause,
            Closing::Waits => LONG_PAUSE,
        };
        if let Frame::Error(why) = self.call(&["CLIENT", "PAUSE", &pause.as_millis().to_string(), "WRITE"])? {
            bail!(
                "{} refuses CLIENT PAUSE ({}), so its writes cannot be paused. Stop the applications, and run the same \
                 command with --writes-stopped",
                self.source,
                String::from_utf8_lossy(&why)
            );
        }
        if self.has_settings {
            self.refuse_writes()?;
            self.store_settings()?;
        }
        Ok(())
    }

    /// Closes a node of a Redis Cluster that has no slots, because it could be promoted or get slots. The
    /// node is paused only if no setting suffices, because a paused replica applies nothing.
    pub(super) fn close_without_slots(&self) -> anyhow::Result<()> {
        if self.closing != Closing::Refuses {
            return self.close(LONG_PAUSE);
        }
        self.refuse_writes()?;
        self.store_settings()
    }

    fn store_settings(&self) -> anyhow::Result<()> {
        self.ask(&["CONFIG", "REWRITE"])
            .context("the source would accept writes again after a restart")
            .map(drop)
    }

    fn refuse_writes(&self) -> anyhow::Result<()> {
        self.ask(&["CONFIG", "SET", "min-replicas-max-lag", LAG])?;
        self.ask(&["CONFIG", "SET", "min-replicas-to-write", REPLICAS_NEVER]).map(drop)
    }

    /// Makes the replicas refuse writes, because one of them could be promoted. Replicas are not paused,
    /// because a paused replica applies nothing.
    pub(crate) fn close_replicas(&self, settings: &Settings) -> anyhow::Result<()> {
        if self.closing == Closing::IsStopped {
            return Ok(());
        }
        for OfReplica { host, port, .. } in &settings.replicas {
            let replica = self.replica(&Address { host: host.clone(), port: *port })?;
            replica.refuse_writes()?;
            if self.closing == Closing::Waits {
                // Scripts could still write after a promotion, so forbid the promotion.
                replica.ask(&["CONFIG", "SET", "replica-priority", "0"])?;
            }
            replica.rewrite()?;
        }
        Ok(())
    }

    /// Fails if the source may have accepted writes since it was closed.
    pub(crate) fn check_closed(&self) -> anyhow::Result<()> {
        if let Some(exit) = &self.exit {
            return exit.check_closed(self);
        }
        let info = self.info("all")?;
        if info.text("run_id") != self.run_id {
            bail!("{} has restarted meanwhile", self.source);
        }
        let is_open = self.closing != Closing::IsStopped
            && self.has_settings
            && self.setting("min-replicas-to-write")? != REPLICAS_NEVER;
        if is_open || info.text("role") == "slave" && !self.source.share.is_empty() {
            bail!("something has changed the role or the settings of {} meanwhile", self.source);
        }
        Ok(())
    }

    /// Ends the pause, so that waiting writes get an error. Does nothing if only the pause keeps the source
    /// from writing.
    pub(crate) fn end_pause(&self) -> anyhow::Result<()> {
        if self.closing == Closing::Refuses && self.exit.is_none() { self.unpause() } else { Ok(()) }
    }

    pub(crate) fn unpause(&self) -> anyhow::Result<()> {
        self.ask(&["CLIENT", "UNPAUSE"]).map(drop)
    }

    /// Makes the source accept writes again, and restores the settings of its replicas.
    pub(crate) fn open(&self, settings: &Settings) -> anyhow::Result<()> {
        if let Some(exit) = &self.exit {
            return exit.set(self, false);
        }
        if self.closing == Closing::IsStopped {
            return Ok(());
        }
        self.open_alone(settings)?;
        // After a failover, `settings` may not list all replicas that still refuse writes.
        let own = Settings { replicas: Vec::new(), ..settings.clone() };
        for address in replicas(&self.info("replication")?) {
            let is_known =
                settings.replicas.iter().any(|it| (&it.host, it.port) == (&address.host, address.port));
            if !is_known
                && let Ok(replica) = self.replica(&address)
                && replica.is_left_closed()
            {
                replica.restore(&own)?;
            }
        }
        for OfReplica { host, port, settings, priority } in &settings.replicas {
            let address = Address { host: host.clone(), port: *port };
            let restored = self.replica(&address).and_then(|replica| {
                replica.ask(&["CONFIG", "SET", "replica-priority", priority])?;
                replica.restore(settings)
            });
            if let Err(why) = restored {
                complain(&format!(
                    "if the replica {address} is promoted, it refuses writes until you run CONFIG SET min-replicas-to-write {} there: {why:#}",
                    settings.min_replicas_to_write
                ));
            }
        }
        Ok(())
    }

    /// Makes this server accept writes again, but not its replicas.
    pub(super) fn open_alone(&self, settings: &Settings) -> anyhow::Result<()> {
        if self.closing == Closing::IsStopped {
            return Ok(());
        }
        if self.has_settings && !settings.min_replicas_to_write.is_empty() {
            self.restore(settings)?;
        }
        // A source that refuses this command has not been paused either.
        self.call(&["CLIENT", "UNPAUSE"]).map(drop)
    }

    fn restore(&self, settings: &Settings) -> anyhow::Result<()> {
        self.ask(&["CONFIG", "SET", "min-replicas-to-write", &settings.min_replicas_to_write])?;
        self.ask(&["CONFIG", "SET", "min-replicas-max-lag", &settings.min_replicas_max_lag])?;
        if let Err(why) = self.rewrite() {
            complain(&format!("after a restart, {} would perhaps refuse writes: {why:#}", self.source));
        }
        Ok(())
    }

    fn rewrite(&self) -> anyhow::Result<()> {
        match self.ask(&["CONFIG", "REWRITE"]) {
            // This is harmless: without a configuration file, a restart cannot load outdated settings.
            Err(error) if ErrorClass::of(&error) == Some(ErrorClass::NoConfigFile) => Ok(()),
            done => done.map(drop),
        }
    }

    /// Promotes the source to master, unless it is a node of a Redis Cluster. It still refuses writes.
    pub(crate) fn promote(&self) -> anyhow::Result<()> {
        match self.info("replication")?.text("role") {
            "slave" if !self.source.is_node => self.ask(&["REPLICAOF", "NO", "ONE"]).map(drop),
            _ => Ok(()),
        }
    }

    /// Whether the source still has the setting with which a cutover closes it.
    pub(crate) fn is_left_closed(&self) -> bool {
        self.has_settings && self.setting("min-replicas-to-write").is_ok_and(|value| value == REPLICAS_NEVER)
    }
}

/// Whether this error means that the source accepts no writes.
fn is_closed(why: &[u8]) -> bool {
    ["NOREPLICAS", "READONLY", "MISCONF"].iter().any(|class| why.starts_with(class.as_bytes()))
}

/// The addresses of the source's replicas. The import is not among them, because it announces no port.
fn replicas(info: &Info) -> Vec<Address> {
    let field = |text: &str, name: &str| {
        text.split(',').find_map(|part| part.strip_prefix(name).map(str::to_owned)).unwrap_or_default()
    };
    let all = info.fields_after("slave").filter(|(rest, _)| rest.parse::<u32>().is_ok());
    let address = |(_, text): (&str, &str)| {
        let port = field(text, "port=").parse::<u16>().ok().filter(|port| *port > 0)?;
        Some(Address { host: field(text, "ip="), port })
    };
    all.filter_map(address).collect()
}

/// A warning if the source requires replicas for writes (`min-replicas-to-write`), because it counts the
/// import as a replica.
pub(crate) fn counted_as_replica(old: &mut Questions) -> Option<String> {
    let needed = old.setting("min-replicas-to-write").ok()?;
    if ["0", REPLICAS_NEVER].contains(&&*needed) || old.setting("min-replicas-max-lag").ok()? == "0" {
        return None;
    }
    let more = needed.parse::<u32>().ok()?.saturating_add(1);
    Some(format!(
        "the source has min-replicas-to-write {needed}, and counts the import as a replica, so it accepts \
         writes with one real replica fewer. To keep the protection, set it to {more} while the import runs, \
         and back to {needed} before the import ends"
    ))
}

/// Fails if the source is a replica, because pausing a replica does not pause the writes of its master.
pub(crate) fn check_role(source: &Source, info: &Info) -> anyhow::Result<()> {
    if info.text("role") != "slave" {
        return Ok(());
    }
    let (host, port) = (info.text("master_host"), info.text("master_port"));
    bail!(
        "{source} is a replica, and applications write to {SCHEME}{host}:{port}: use that server as the \
         source"
    )
}
