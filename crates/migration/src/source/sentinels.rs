//! `--sentinel`: redirects the Redis Sentinels through which applications find their server, so that the
//! applications need no change. The cutover and migrating back use the same procedure.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quorate_basis::address::Address;
use quorate_client::Login;
use quorate_resp::Frame;
use rustls::ClientConfig;

use super::server::{Questions, Source, text};
use crate::server_connection::{ServerConnection, refusal};
use crate::{LOGIN, Target, ask_info};

/// The Sentinel settings that are copied from the previous master to the next master.
const SETTINGS: [&str; 3] = ["down-after-milliseconds", "failover-timeout", "parallel-syncs"];
/// The setting with the password that the Sentinels send to the master.
const PASSWORD: &str = "auth-pass";
/// The user that needs no name to log in.
const DEFAULT_USER: &str = "default";
/// Sentinels before this version log in without a user name.
const VERSION_OF_USERS: u32 = 6;
/// How Sentinels name their connections, and what they subscribe to.
const CONNECTION: &str = "name=sentinel-";
const CHANNEL: &str = "__sentinel__:hello";

/// All Sentinels that watch a server, and the server that they will watch instead.
pub(crate) struct Sentinels {
    all: Vec<Source>,
    /// The master name for which applications ask.
    name: String,
    /// `SENTINEL MONITOR` and `SENTINEL SET`.
    commands: [Vec<String>; 2],
}

impl Sentinels {
    /// Finds all Sentinels of the source through `one` of them, and prepares the commands that make them
    /// watch the cluster.
    pub(crate) fn find(one: &Source, old: &mut Questions, target: &Target) -> anyhow::Result<Self> {
        let run_id = old.info("server")?.text("run_id").to_owned();
        let watched = Watched::find(one, "the source", |master| master.text("runid") == run_id)?;
        let (mut masters, mut last) = (Vec::new(), None);
        for server in &target.access.servers {
            if let Err(error) = ask_info(server, target.timeout) {
                last = Some(anyhow::Error::from(error).context(server.to_string()));
                continue;
            }
            let address = watched.address(server)?;
            // Applications accept only a server whose role is master.
            if role(&address, one, target)? == "master" {
                masters.push(address);
            }
        }
        match (masters.first(), last) {
            (Some(next), _) => watched.give(next, LOGIN.get()),
            (None, Some(error)) => Err(error),
            (None, None) => {
                bail!("no server of the cluster is a master for applications: upgrade them first")
            }
        }
    }

    /// Finds all Sentinels of the cluster through `one` of them, and prepares the commands that make them
    /// watch the source.
    pub(crate) fn find_back(one: &Source, old: &Source, target: &Target) -> anyhow::Result<Self> {
        Questions::open(old)?.ask(&["PING"])?;
        let infos = target.access.servers.iter().filter_map(|server| ask_info(server, target.timeout).ok());
        let run_ids: BTreeSet<String> = infos.map(|info| info.text("run_id").to_owned()).collect();
        // The server that the Sentinels name may be down, and then reports no run id. So match addresses too.
        let addresses: BTreeSet<Address> =
            target.access.servers.iter().filter_map(|server| resolved(server).ok()).collect();
        let watched = Watched::find(one, "the cluster", |master| {
            let port = master.text("port").parse().unwrap_or(0);
            run_ids.contains(master.text("runid"))
                || addresses.contains(&Address { host: master.text("ip").to_owned(), port })
        })?;
        let next = watched.address(&old.address)?;
        watched.give(&next, old.login.as_ref())
    }

    /// How long the Sentinels wait for a reply of the master before they look for another master.
    pub(crate) fn patience(&self) -> Duration {
        let [_, set] = &self.commands;
        let mut words = set.iter().skip_while(|word| *word != SETTINGS[0]).skip(1);
        Duration::from_millis(words.next().and_then(|text| text.parse().ok()).unwrap_or(0))
    }

    /// Redirects the Sentinels to the cluster. The source then closes the connections of applications,
    /// because they ask a Sentinel only when they reconnect.
    pub(crate) fn switch(&self, old: &mut Questions) -> anyhow::Result<()> {
        self.follow("the cluster")?;
        for kind in ["normal", "pubsub"] {
            old.ask(&["CLIENT", "KILL", "TYPE", kind])?;
        }
        Ok(())
    }

    /// Redirects the Sentinels to the source, which must already accept writes. The cluster then closes the
    /// connections of all clients.
    pub(crate) fn switch_back(&self, target: &Target) -> anyhow::Result<()> {
        self.follow("the source")?;
        for server in &target.access.servers {
            let wait = target.timeout;
            // The clients of a server that does not answer reconnect by themselves.
            let Ok(mut connection) = ServerConnection::open(server, wait) else { continue };
            for kind in ["normal", "pubsub"] {
                accepted(connection.call(&["CLIENT", "KILL", "TYPE", kind], wait)?)
                    .with_context(|| format!("{server} does not close the connections of applications"))?;
            }
        }
        Ok(())
    }

    fn follow(&self, next: &str) -> anyhow::Result<()> {
        self.tell_all().with_context(|| {
            let [monitor, set] = &self.commands;
            let mut set = set.clone();
            if let Some(at) = set.iter().position(|word| word == PASSWORD) {
                "PASSWORD".clone_into(&mut set[at + 1]);
            }
            format!(
                "{next} has taken over, but not all Sentinels name it. Run on each: SENTINEL REMOVE {}, then {}, and then {}",
                self.name,
                monitor.join(" "),
                set.join(" ")
            )
        })
    }

    fn tell_all(&self) -> anyhow::Result<()> {
        let mut all = self.all.iter().map(Questions::open).collect::<anyhow::Result<Vec<_>>>()?;
        // First all Sentinels must forget the previous master. A Sentinel that still knew that master would
        // tell the other Sentinels about it.
        for sentinel in &mut all {
            // A Sentinel that has already forgotten the server refuses this command. Any other error makes
            // the next command fail.
            sentinel.try_all(&[["SENTINEL", "REMOVE", &self.name].to_vec()])?;
        }
        for sentinel in &mut all {
            for command in &self.commands {
                sentinel.ask(command)?;
            }
            // Some applications wait in a subscription for the master to change. Older Sentinels refuse this
            // command.
            sentinel.try_all(&[["CLIENT", "KILL", "TYPE", "pubsub"].to_vec()])?;
        }
        Ok(())
    }
}

/// The error if the Sentinel does not watch the expected master. It may have been redirected already.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NotWatched(String);

/// A master and the Sentinels that watch it.
struct Watched {
    all: Vec<Source>,
    /// What the first Sentinel reports about the master.
    master: Entry,
    /// Some of the Sentinels are too old to log in with a user name.
    is_early: bool,
}

impl Watched {
    /// Finds all Sentinels that watch a master, through `one` of them.
    fn find(one: &Source, what: &str, is_meant: impl Fn(&Entry) -> bool) -> anyhow::Result<Self> {
        let mut questions = Questions::open(one)?;
        let mut masters = entries(&questions.ask(&["SENTINEL", "MASTERS"])?);
        let Some(at) = masters.iter().position(is_meant) else {
            let names: Vec<_> = masters.iter().map(|master| master.text("name")).collect();
            let text = format!("the Sentinel {one} does not watch {what}. Its masters: {}", names.join(", "));
            return Err(NotWatched(text).into());
        };
        let master = masters.swap_remove(at);
        let name = master.text("name");
        let (mut all, mut is_early) = (vec![one.clone()], is_early(&mut questions)?);
        for other in entries(&questions.ask(&["SENTINEL", "SENTINELS", name])?) {
            let address = Address { host: other.text("ip").to_owned(), port: other.text("port").parse()? };
            let other = Source { address, ..one.clone() };
            let known = Questions::open(&other).and_then(|mut other| self::is_early(&mut other));
            // A Sentinel that is left out would lead the others back to the previous master.
            is_early |= known.with_context(|| {
                format!("all Sentinels must change together. Start {other}, or run SENTINEL RESET {name} on the others")
            })?;
            all.push(other);
        }
        Ok(Self { all, master, is_early })
    }

    /// The address of this server that the Sentinels give to applications. It is an IP address, because not
    /// every Sentinel accepts a host name.
    fn address(&self, server: &Address) -> anyhow::Result<Address> {
        let address = resolved(server)?;
        if is_local(&address.host) && !is_local(self.master.text("ip")) {
            bail!("applications on other machines cannot reach {server}: name the address that they can use");
        }
        Ok(address)
    }

    /// Prepares the commands that make the Sentinels watch `next`, and log in to it.
    fn give(self, next: &Address, login: Option<&Login>) -> anyhow::Result<Sentinels> {
        let master = &self.master;
        let name = master.text("name");
        let monitor =
            ["SENTINEL", "MONITOR", name, &next.host, &next.port.to_string(), master.text("quorum")];
        let mut set = ["SENTINEL", "SET", name].to_vec();
        if let Some(Login { user, password }) = login {
            if user != DEFAULT_USER {
                if self.is_early {
                    bail!(
                        "Sentinels before Redis {VERSION_OF_USERS} cannot log in to {next} as the user \
                         {user}: give its user {DEFAULT_USER} a password, and use that user"
                    );
                }
                set.extend(["auth-user", user]);
            }
            set.extend([PASSWORD, password]);
        }
        set.extend(SETTINGS.iter().flat_map(|setting| [setting, master.text(setting)]));
        let commands =
            [&monitor[..], &set].map(|words| words.iter().map(|word| (*word).to_owned()).collect());
        Ok(Sentinels { name: name.to_owned(), commands, all: self.all })
    }
}

fn is_early(sentinel: &mut Questions) -> anyhow::Result<bool> {
    let version = sentinel.info("server")?.text("redis_version").to_owned();
    Ok(version
        .split('.')
        .next()
        .and_then(|major| major.parse::<u32>().ok())
        .is_some_and(|it| it < VERSION_OF_USERS))
}

/// Resolves the host name to an IP address.
fn resolved(server: &Address) -> anyhow::Result<Address> {
    let Address { host, port } = server;
    let mut addresses = (host.as_str(), *port).to_socket_addrs().with_context(|| host.clone())?;
    let address = addresses.next().with_context(|| format!("{host} has no address"))?;
    Ok(Address { host: address.ip().to_string(), port: *port })
}

/// The role that this server reports to applications. Applications connect to it with the TLS settings that
/// they use for their Sentinels.
fn role(server: &Address, one: &Source, target: &Target) -> anyhow::Result<String> {
    greet(server, one.tls.as_ref(), target).with_context(|| {
        let (how, advice) = match one.is_encrypted {
            true => (
                "with TLS",
                "The certificate of the cluster must be valid for this address (--tls-names), and --source-ca must name its authority, which the \
                 applications must trust, too",
            ),
            false => (
                "without TLS",
                "Until they encrypt their connections, start all servers with --plain-clients, and without --require-tls and --client-ca",
            ),
        };
        format!("applications cannot follow {one} to {server}: they connect there {how}, too. {advice}")
    })
}

fn greet(server: &Address, tls: Option<&Arc<ClientConfig>>, target: &Target) -> io::Result<String> {
    let wait = target.timeout;
    let mut connection = ServerConnection::open_to(server, None, tls, wait)?;
    // A server that refuses this kind of connection must not get the password.
    if let Frame::Error(text) = connection.call(&["PING"], wait)?
        && !text.starts_with(b"NOAUTH")
    {
        return Err(refusal(&text));
    }
    if let Some(Login { user, password }) = LOGIN.get() {
        accepted(connection.call(&["AUTH", user, password], wait)?)?;
    }
    accepted(connection.call(&["PING"], wait)?)?;
    let role = accepted(connection.call(&["ROLE"], wait)?)?;
    Ok(if let Frame::Array(words) = role {
        words.first().map_or_else(String::new, text)
    } else {
        String::new()
    })
}

fn accepted(answer: Frame) -> io::Result<Frame> {
    if let Frame::Error(text) = &answer { Err(refusal(text)) } else { Ok(answer) }
}

/// Fails if Sentinels watch the source. Without `--sentinel`, they would soon promote one of its replicas,
/// which would accept writes.
pub(crate) fn refuse_without(old: &mut Questions) -> anyhow::Result<()> {
    // Some managed services refuse these commands.
    let clients = old.ask(&["CLIENT", "LIST"]).map_or_else(|_| String::new(), |clients| text(&clients));
    let watchers = clients.lines().filter(|client| client.contains(CONNECTION));
    let host = |client: &str| {
        let address = client.split(' ').find_map(|field| field.strip_prefix("addr="))?;
        Some(address.rsplit_once(':')?.0.to_owned())
    };
    let hosts: BTreeSet<String> = watchers.filter_map(host).collect();
    let Ok(Frame::Array(subscribers)) = old.ask(&["PUBSUB", "NUMSUB", CHANNEL]) else { return Ok(()) };
    if hosts.is_empty() && subscribers.get(1).is_none_or(|count| text(count) == "0") {
        return Ok(());
    }
    let place = if hosts.is_empty() {
        String::new()
    } else {
        format!(" on {}", hosts.iter().cloned().collect::<Vec<_>>().join(", "))
    };
    bail!(
        "Redis Sentinels{place} watch the source. After the cutover, they would make one of its replicas the \
         master, and applications would write there. Name one of them, such as --sentinel redis://{}:26379, \
         or run SENTINEL REMOVE on all of them",
        hosts.first().map_or("HOST", String::as_str)
    )
}

/// Whether this host is a loopback address.
fn is_local(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The fields of a master or a Sentinel.
struct Entry(BTreeMap<String, String>);

impl Entry {
    fn text(&self, field: &str) -> &str {
        self.0.get(field).map_or("", String::as_str)
    }
}

fn entries(answer: &Frame) -> Vec<Entry> {
    let fields = |entry: &Frame| {
        let Frame::Array(words) = entry else { return None };
        Some(Entry(words.chunks_exact(2).map(|pair| (text(&pair[0]), text(&pair[1]))).collect()))
    };
    let Frame::Array(entries) = answer else { return Vec::new() };
    entries.iter().filter_map(fields).collect()
}

#[cfg(test)]
#[cfg(feature = "other-programs")]
mod tests;
