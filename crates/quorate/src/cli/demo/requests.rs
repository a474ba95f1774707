//! `quorate demo --temporary --json`: the fixtures for Python and JavaScript send one line of JSON for each
//! request, and get one line as the answer. A request that fails gets `{"error": "…"}`.

use anyhow::{Context as _, bail};
use rustix::process::getppid;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::forwarder::Forwarder;
use super::input_lines;
use super::lost_replies::Fault;
use super::reset::Defaults;
use super::servers::Servers;
use crate::cli::{LOOK_EVERY, print};

#[derive(Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case", deny_unknown_fields)]
enum Request {
    Leader,
    /// Without a server, the leader.
    Kill {
        server: Option<u16>,
    },
    /// Without a server, the leader.
    Freeze {
        server: Option<u16>,
    },
    /// Without a server, all servers that are dead or frozen.
    Restart {
        server: Option<u16>,
    },
    LoseReply {
        command: String,
        key: Option<String>,
    },
    Reset,
}

struct Fixture<'a> {
    servers: &'a mut Servers,
    forwarder: Forwarder,
    defaults: Defaults,
    /// The leader at the last look. New connections go there, so that its failure concerns the clients.
    leader: u16,
}

/// Starts the servers, and answers requests until the test has ended.
pub(super) async fn serve(servers: &mut Servers) -> anyhow::Result<()> {
    // Standard input alone is not enough: a forked child of the test keeps the pipe open.
    let parent = getppid();
    let orphaned = async {
        while getppid() == parent {
            sleep(LOOK_EVERY).await;
        }
    };
    tokio::select! {
        result = answer_all(servers) => result,
        () = orphaned => Ok(()),
    }
}

async fn answer_all(servers: &mut Servers) -> anyhow::Result<()> {
    servers.start_all().await?;
    let defaults = Defaults::read(servers).await?;
    let leader = servers.leader().await?;
    let forwarder = Forwarder::start()?;
    forwarder.route(servers, leader);
    let site = &servers.site;
    let ready =
        json!({"url": forwarder.url(), "addresses": site.addresses(), "log": site.log().to_string_lossy()});
    print(format!("{ready}\n"))?;
    let mut fixture = Fixture { servers, forwarder, defaults, leader };
    let mut lines = input_lines();
    while let Some(line) = lines.recv().await {
        let answer =
            fixture.answer(&line).await.unwrap_or_else(|error| json!({"error": format!("{error:#}")}));
        fixture.forwarder.route(fixture.servers, fixture.leader);
        print(format!("{answer}\n"))?;
    }
    Ok(())
}

impl Fixture<'_> {
    async fn answer(&mut self, line: &str) -> anyhow::Result<Value> {
        // A test may have ended a server itself, with `SHUTDOWN` or a signal.
        while self.servers.reap().await.is_some() {}
        let server = match serde_json::from_str(line).context("the request is invalid")? {
            Request::Leader => Some(self.choose(None).await?),
            Request::Kill { server } => {
                let id = self.choose(server).await?;
                self.servers.kill(id).await;
                Some(id)
            }
            Request::Freeze { server } => {
                let id = self.choose(server).await?;
                self.servers.freeze(id)?;
                Some(id)
            }
            Request::Restart { server } => {
                self.restart(server).await?;
                None
            }
            Request::LoseReply { command, key } => {
                self.forwarder.faults().add(Fault::new(&command, key)?)?;
                None
            }
            Request::Reset => {
                self.reset().await?;
                None
            }
        };
        Ok(server.map_or(json!({}), |id| json!({"server": id})))
    }

    /// The server with this id, or else the leader.
    async fn choose(&mut self, server: Option<u16>) -> anyhow::Result<u16> {
        match server {
            Some(id) if self.servers.site.ids().any(|known| known == id) => Ok(id),
            Some(id) => {
                bail!("there is no server {id}: name a number from 1 to {}", self.servers.site.ports.len())
            }
            None => {
                self.leader = self.servers.leader().await?;
                Ok(self.leader)
            }
        }
    }

    async fn restart(&mut self, server: Option<u16>) -> anyhow::Result<()> {
        let ids = match server {
            Some(_) => vec![self.choose(server).await?],
            None => self.servers.site.ids().collect(),
        };
        ids.into_iter().try_for_each(|id| self.servers.start(id))?;
        let log = self.servers.site.log();
        self.servers.wait_until_ready().await.with_context(|| format!("see {}", log.display()))?;
        if self.servers.has_majority() {
            self.choose(None).await?;
        }
        Ok(())
    }

    /// Fails at its end if a reply was not lost as requested, because the test has then shown nothing.
    async fn reset(&mut self) -> anyhow::Result<()> {
        let fired = std::mem::take(&mut *self.forwarder.faults()).check_fired();
        // A frozen server would run the commands in its sockets when it continues, perhaps after the reset.
        for id in self.servers.frozen() {
            self.servers.kill(id).await;
        }
        self.restart(None).await?;
        self.defaults.restore(self.servers, self.leader).await?;
        fired
    }
}
