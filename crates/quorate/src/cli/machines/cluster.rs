//! The connections of `quorate machines` to the supervisors. Beginning with the machines in the settings, it
//! finds all machines that any supervisor knows.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};
use std::path::Path;

use anyhow::Context as _;
use quorate::{MachineTls, PeerTls};
use quorate_basis::address::Address;
use quorate_basis::wording::list;
use quorate_layout::map::Map;
use quorate_resp::Frame;
use quorate_supervisor::Owner;
use quorate_supervisor::own::Own;
use quorate_supervisor::protocol::{Connection, MachineReport, Reply, Request};
use quorate_supervisor::view::View;
use tokio::task::{JoinHandle, spawn_local};

use super::patience::Patience;
use crate::cli::{Failed, installation};

/// A part of the standard library's error for a host name that has no address.
const LOOKUP_FAILED: &str = "failed to lookup address";

type Looked = io::Result<(Connection, MachineReport)>;

/// The supervisor at one address.
enum Contact {
    /// It has answered the latest request, or has not been asked yet.
    Open(Option<Connection>),
    /// It has not answered for this reason. The task tries again, so that a machine without power delays no
    /// look at the other machines.
    Failed(String, JoinHandle<Looked>),
}

/// Why a supervisor has not carried a request out.
pub(super) enum Setback {
    /// A later try may succeed.
    NotYet(String),
    /// The operator has to do something first.
    Refused(String),
}

pub(super) struct Cluster {
    pub(super) own: Own,
    pub(super) tls: PeerTls,
    /// The map that each look passes on to the machines.
    pub(super) map: Map,
    contacts: BTreeMap<Address, Contact>,
    /// The node id of the machine that has last answered at each address.
    ids: BTreeMap<Address, u64>,
}

impl Cluster {
    pub(super) fn new(settings: &Path) -> anyhow::Result<Self> {
        let advice = "run this command as root on a machine of the cluster";
        let config = installation::read(settings).context(advice)?;
        anyhow::ensure!(
            config.is_whole_machine(),
            "{} has no setting 'machines', so no supervisor runs. Add it on all machines and restart them one after \
             the other, or use the subcommand members",
            settings.display()
        );
        let own = Own::find(&config)?;
        let tls = MachineTls::read(&config.assigned(own.assignment(1)).map_err(anyhow::Error::msg)?)
            .context(advice)?
            .peers;
        let mut first = own.supervisors(&own.stored_map());
        first.insert(own.supervisor_at(&own.name));
        let contacts = first.into_iter().map(|address| (address, Contact::Open(None))).collect();
        Ok(Self { own, tls, map: Map::default(), contacts, ids: BTreeMap::new() })
    }

    /// Makes each look also ask these machines.
    pub(super) fn include<'a>(&mut self, hosts: impl IntoIterator<Item = &'a String>) {
        for host in hosts {
            self.contacts.entry(self.own.supervisor_at(host)).or_insert(Contact::Open(None));
        }
    }

    /// Collects a fresh report from every machine that answers.
    pub(super) async fn look(&mut self) -> Result<View, Failed> {
        let (mut asked, mut reports) = (BTreeSet::new(), Vec::<MachineReport>::new());
        loop {
            let tasks = self.begin_looks(&mut asked).await;
            if tasks.is_empty() {
                break;
            }
            for (address, task) in tasks {
                let Some(report) = self.end_look(address, task.await.expect("asking does not panic")) else {
                    continue;
                };
                let named = report.neighbours.iter().filter_map(|address| address.parse().ok());
                for address in named.chain(self.own.supervisors(&report.map)) {
                    self.contacts.entry(address).or_insert(Contact::Open(None));
                }
                // A machine can have two addresses.
                reports.retain(|other| other.address != report.address);
                reports.push(report);
            }
        }
        let mut names = BTreeMap::new();
        if let Some((one, other)) =
            reports.iter().find_map(|it| Some((names.insert(it.id, &it.address)?, it)))
        {
            let (id, other) = (other.id, &other.address);
            let text = format!(
                "the machines at {one} and {other} both have the node id {id}: give the newer one another --id"
            );
            return Err(Failed::not_executed(text));
        }
        // If the machines disagree about a cluster id, this machine's own map decides.
        reports.sort_by_key(|report| report.id != self.own.id);
        let view = View::new(self.own.settings.groups, reports);
        self.map.merge_trusted(&view.map);
        Ok(view)
    }

    /// Starts a request to each supervisor that has not been asked, unless it is known to be down.
    async fn begin_looks(&mut self, asked: &mut BTreeSet<Address>) -> Vec<(Address, JoinHandle<Looked>)> {
        let mut tasks = Vec::new();
        for (address, contact) in
            self.contacts.iter_mut().filter(|(address, _)| asked.insert((*address).clone()))
        {
            let connection = match contact {
                Contact::Open(connection) => connection.take(),
                Contact::Failed(_, retry) if !retry.is_finished() => continue,
                Contact::Failed(why, retry) => match (&mut *retry).await.expect("asking does not panic") {
                    Ok((connection, _)) => Some(connection),
                    Err(error) => {
                        (*why, *retry) = (
                            error.to_string(),
                            spawn_local(look(self.tls.clone(), address.clone(), None, Map::default())),
                        );
                        continue;
                    }
                },
            };
            // A machine gets the map only once it has shown that it has the right sharding.
            let map = if self.ids.contains_key(address) { self.map.clone() } else { Map::default() };
            tasks.push((
                address.clone(),
                spawn_local(look(self.tls.clone(), address.clone(), connection, map)),
            ));
        }
        tasks
    }

    fn end_look(&mut self, address: Address, looked: Looked) -> Option<MachineReport> {
        let groups = self.own.settings.groups;
        let why = match looked {
            Ok((connection, report)) if report.has_sharding_of(&self.own.settings) => {
                self.ids.insert(address.clone(), report.id);
                self.contacts.insert(address, Contact::Open(Some(connection)));
                return Some(report);
            }
            Ok((_, report)) if report.groups == groups => format!(
                "its settings have whole-database-0 = {}, unlike those of this machine",
                report.has_whole_database_0
            ),
            Ok((_, report)) => {
                format!("its settings have {} groups, and those of this machine {groups}", report.groups)
            }
            Err(error) => error.to_string(),
        };
        let retry = spawn_local(look(self.tls.clone(), address.clone(), None, Map::default()));
        self.contacts.insert(address, Contact::Failed(why, retry));
        None
    }

    /// Like [`Self::look`], but fails if no machine answers.
    pub(super) async fn look_at_some(&mut self) -> Result<View, Failed> {
        let view = self.look().await?;
        match view.machines.is_empty() {
            true => {
                Err(Failed::not_executed(format!("no machine answers. {}", self.why_silent(&self.own.name))))
            }
            false => Ok(view),
        }
    }

    /// Looks until all these machines answer. Returns the view, and their node ids.
    pub(super) async fn wait_for(
        &mut self,
        hosts: &[String],
        patience: &mut Patience,
    ) -> Result<(View, Vec<u64>), Failed> {
        self.include(hosts);
        loop {
            let view = self.look().await?;
            let answering = |host: &String| {
                self.find(&view, host).ok().flatten().filter(|id| view.machine(*id).is_some())
            };
            hosts.iter().try_for_each(|host| self.find(&view, host).map(drop))?;
            let Some(silent) = hosts.iter().find(|host| answering(host).is_none()) else {
                let ids = hosts.iter().filter_map(answering).collect();
                return Ok((view, ids));
            };
            // A person has probably mistyped an unknown name. A script may have just created the machine.
            if self.is_unknown(silent) && io::stdin().is_terminal() {
                return Err(patience.fail(&self.why_silent(silent)));
            }
            patience.wait(&self.why_silent(silent)).await?;
        }
    }

    /// The node id of the machine that has this name, address or id, if it answers or holds a group.
    pub(super) fn find(&self, view: &View, host: &str) -> Result<Option<u64>, Failed> {
        let rows = view.rows();
        let named =
            rows.iter().filter(|row| row.name.eq_ignore_ascii_case(host) || row.id.to_string() == host);
        match named.map(|row| row.id).collect::<Vec<_>>()[..] {
            [] => Ok(self.ids.get(&self.own.supervisor_at(host)).copied()),
            [id] => Ok(Some(id)),
            ref ids => Err(Failed::not_executed(format!(
                "several machines are named {host}: name one of them by its node id ({})",
                list(ids)
            ))),
        }
    }

    /// Whether the latest lookup of this name has failed.
    fn is_unknown(&self, host: &str) -> bool {
        let contact = self.contacts.get(&self.own.supervisor_at(host));
        matches!(contact, Some(Contact::Failed(why, _)) if why.contains(LOOKUP_FAILED))
    }

    /// A sentence about why this machine does not answer.
    pub(super) fn why_silent(&self, host: &str) -> String {
        let address = self.own.supervisor_at(host);
        if self.is_unknown(host) {
            return format!("the name {host} has no address: check its spelling, and the DNS");
        }
        let why = match self.contacts.get(&address) {
            Some(Contact::Failed(why, _)) => format!(" at {address} ({why})"),
            Some(Contact::Open(_)) | None => String::new(),
        };
        format!("{host} does not answer{why}: start its service, with the same files as on this machine")
    }

    /// The host at which this machine has answered an earlier look.
    pub(super) fn host_of(&self, id: u64) -> String {
        self.ids
            .iter()
            .find(|(_, other)| **other == id)
            .map(|(address, _)| address.host.clone())
            .unwrap_or_default()
    }

    /// The address at which this machine has answered the latest look.
    pub(super) fn address_of(&self, id: u64) -> Option<&Address> {
        let is_open = |address: &Address| matches!(self.contacts.get(address), Some(Contact::Open(_)));
        self.ids.iter().find(|(address, other)| **other == id && is_open(address)).map(|(address, _)| address)
    }

    /// Sends a request to these machines, one after the other, until each has carried it out.
    pub(super) async fn tell(
        &mut self,
        ids: &[u64],
        request: &Request,
        patience: &mut Patience,
    ) -> Result<(), Failed> {
        for id in ids {
            loop {
                let view = self.look().await?;
                match self.ask(&view, *id, request).await {
                    Ok(()) => break patience.progress(),
                    Err(setback) => patience.bear(setback).await?,
                }
            }
        }
        Ok(())
    }

    /// Connects to a server of this group that has caught up, and prefers its leader.
    pub(super) async fn server_of(&self, view: &View, group: u8) -> Result<Owner, Setback> {
        let cluster = view.map.cluster_of(group);
        let current = view
            .servers(group)
            .filter(|(_, it)| it.report.has_caught_up && it.report.cluster.as_deref() == cluster);
        let address = current
            .max_by_key(|(_, it)| it.report.leads_in)
            .and_then(|(machine, _)| self.address_of(machine.id));
        let Some((address, cluster)) = address.zip(cluster) else {
            return Err(Setback::NotYet(format!("group {group} has no leader: see `quorate status`")));
        };
        let server = Owner::through(self.tls.clone(), address, group, cluster).await;
        server.map_err(|error| Setback::NotYet(format!("{}: {error}", address.host)))
    }

    /// Sends `GROUP SPLIT` with these further words to a group.
    pub(super) async fn take_split_step(&self, view: &View, group: u8, step: &str) -> Result<Frame, Setback> {
        let reply = self.server_of(view, group).await?.run(&format!("GROUP SPLIT {step}")).await;
        reply.map_err(|error| match error.kind() == io::ErrorKind::InvalidInput {
            true => Setback::Refused(format!("group {group}: {error}")),
            false => Setback::NotYet(format!("group {group}: {error}")),
        })
    }

    /// Like [`Self::request`], for a request whose reply says nothing more.
    pub(super) async fn ask(&mut self, view: &View, id: u64, request: &Request) -> Result<(), Setback> {
        self.request(view, id, request).await.map(drop)
    }

    /// Sends a request to a machine. The text of a setback begins with the machine's name.
    ///
    /// It uses the connection of the latest look, and opens no other. A machine that has restarted since,
    /// perhaps without its disk, must not get a request that was planned from its earlier report.
    pub(super) async fn request(
        &mut self,
        view: &View,
        id: u64,
        request: &Request,
    ) -> Result<Reply, Setback> {
        let name = view.name(id);
        let address = self.address_of(id).cloned();
        let Some(Contact::Open(Some(connection))) = address.as_ref().and_then(|it| self.contacts.get_mut(it))
        else {
            return Err(Setback::NotYet(self.why_silent(&name)));
        };
        let reply = connection.ask(request).await;
        if let (Err(_), Some(address)) = (&reply, address) {
            self.contacts.insert(address, Contact::Open(None));
        }
        outcome(&name, reply)
    }
}

/// Turns the reply of the machine with this name into a result.
pub(super) fn outcome(name: &str, reply: io::Result<Reply>) -> Result<Reply, Setback> {
    match reply {
        Ok(Reply::NotYet(why)) => Err(Setback::NotYet(format!("{name}: {why}"))),
        Ok(Reply::Refused(why)) => Err(Setback::Refused(format!("{name}: {why}"))),
        Ok(reply) => Ok(reply),
        Err(error) => Err(Setback::NotYet(format!("{name} does not answer: {error}"))),
    }
}

/// Asks one supervisor for its report. A kept connection may be closed, for example because the supervisor
/// has restarted, so a new connection is tried then.
async fn look(tls: PeerTls, address: Address, kept: Option<Connection>, map: Map) -> Looked {
    let request = Request::Look(map);
    let ask = async |mut connection: Connection| {
        let Reply::Report(report) = connection.ask(&request).await? else {
            return Err(io::Error::other("it sends no report"));
        };
        Ok((connection, *report))
    };
    if let Some(connection) = kept {
        match ask(connection).await {
            Err(error) if error.kind() != io::ErrorKind::TimedOut => {}
            looked => return looked,
        }
    }
    ask(Connection::open(tls, &address).await?).await
}
