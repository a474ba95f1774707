//! Asks one server the question of a health check.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_basis::verdict::Condition;
use quorate_client::failover::{Finding, Question};
use quorate_client::upstream::Socket;

use crate::questions;
use crate::servers::Servers;

pub(crate) struct Checks {
    servers: Arc<Servers>,
    /// In a sharded cluster: the connection for health checks, and the index of its server. With many groups,
    /// a TLS handshake for each check would keep an idle machine busy.
    kept: Mutex<Option<(usize, Box<dyn Socket>)>>,
    /// For each server that has been checked: its refusal of the proxy's login in the latest check.
    refusals: Mutex<BTreeMap<usize, Option<String>>>,
}

impl Checks {
    pub(crate) fn new(servers: Arc<Servers>) -> Self {
        Self { servers, kept: Mutex::default(), refusals: Mutex::default() }
    }

    pub(crate) fn kept(&self) -> MutexGuard<'_, Option<(usize, Box<dyn Socket>)>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn refusal_of(&self, server: usize) -> Option<String> {
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner).get(&server)?.clone()
    }

    /// Runs until the server answers. `may_keep` allows the use of the kept connection.
    pub(crate) async fn run(self: Arc<Self>, server: usize, question: Question, may_keep: bool) -> Finding {
        let (upstream, name) = (self.servers.upstream(), self.servers.name(server));
        let (finding, refusal) = match question {
            Question::Verdict => {
                let asked =
                    async { questions::verdict(&mut questions::connect(&upstream, &name).await?).await };
                let serves = asked.await.is_ok_and(|(condition, _)| condition != Condition::NotServing);
                return if serves { Finding::Passed } else { Finding::Failed(String::new()) };
            }
            Question::ReadAgain if self.reads_again(server, may_keep).await => (Finding::Passed, None),
            Question::ReadAgain | Question::Read | Question::ReadAndRole => {
                match self.servers.identify(server).await {
                    Ok(()) => upstream.check(&name).await,
                    Err(error) => (Finding::Failed(error.to_string()), None),
                }
            }
        };
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner).insert(server, refusal);
        match (finding, self.servers.group().filter(|_| question == Question::ReadAndRole)) {
            (Finding::Passed, Some(group)) if !group.leads(&upstream, &name).await => Finding::Farther,
            // This proxy could not tell its clients which groups are missing.
            (Finding::LacksGroups(reason), _) => Finding::Failed(reason),
            (finding, _) => finding,
        }
    }

    /// Whether the server answers well on the kept connection. Any other answer is checked again on a new
    /// connection.
    async fn reads_again(&self, server: usize, may_keep: bool) -> bool {
        let kept = self.kept().take().filter(|(kept, _)| *kept == server);
        let Some(group) = self.servers.group().filter(|_| may_keep) else { return false };
        let mut socket = match kept {
            Some((_, socket)) => socket,
            None if let Ok(Ok(socket)) = self.servers.connect(server).await => socket,
            None => return false,
        };
        let serves = group.serves(&mut socket).await;
        *self.kept() = serves.then_some((server, socket));
        serves
    }
}
