//! The proxy of a machine, which is a child process of the supervisor. The supervisor writes its map to the
//! proxy's standard input, and the proxy answers on its standard output, one line of JSON each. The answer
//! comes from the thread that serves the clients, so it shows that the proxy does not hang.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate::{MachineSettings, MachineTls, ServeConfig};
use quorate_basis::address::Address;
use quorate_client::upstream::Upstream;
use quorate_layout::map::Map;
use quorate_proxy::{
    Address as Listen, ClientLimit, ClientTls, PlainClients, ProxyReport, Secrets, Settings,
};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::channel;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use crate::own::Own;
use crate::process::{Process, Restarts};
use crate::supervisor::Supervisor;

/// A further field of the map: the machine has left the cluster, and holds no group any more.
const IS_REMOVED: &str = "is_removed";
/// Time between two maps.
const TELL_EVERY: Duration = Duration::from_millis(500);
/// The proxy is down after this time without an answer.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// How long a command is retried if no server answers, as in `quorate proxy`.
const WAIT: Duration = Duration::from_secs(30);
/// The clients of the proxy may use this fraction (1/n) of the machine's memory, up to `CLIENT_BYTES_MAX`.
const CLIENT_MEMORY_PART: u64 = 16;
const CLIENT_BYTES_MAX: u64 = 1 << 30;

/// The supervisor's end.
#[derive(Default)]
pub(crate) struct OwnProxy {
    pub(crate) process: Option<Rc<Process>>,
    pub(crate) restarts: Restarts,
    /// The latest answer of the running process, and its time.
    heard: Option<(Instant, ProxyReport)>,
    /// When the supervisor last stopped a proxy that used a retired cluster.
    replaced: Option<Instant>,
}

impl OwnProxy {
    pub(crate) fn has_answered(&self) -> bool {
        self.heard.is_some()
    }

    /// Whether the proxy has crashed or hangs. A process that follows no crash has some time to start.
    pub(crate) fn is_down(&self, machine_started: Instant) -> bool {
        match &self.heard {
            Some((at, _)) => at.elapsed() >= SILENT_AFTER,
            None if self.replaced.is_some_and(|at| at.elapsed() < SILENT_AFTER) => false,
            None => self.restarts.total > 0 || machine_started.elapsed() >= SILENT_AFTER,
        }
    }

    /// The groups for which the proxy has found a server that answers.
    pub(crate) fn serving(&self) -> Vec<u8> {
        let current = self.heard.iter().filter(|(_, report)| !report.is_outdated);
        let serving = current.flat_map(|(_, report)| (1..).zip(&report.serving));
        serving.filter_map(|(group, serves)| serves.then_some(group)).collect()
    }

    /// The commands that have used several slots, and those that have used two databases.
    pub(crate) fn forecast(&self) -> [BTreeMap<String, u64>; 2] {
        self.heard
            .as_ref()
            .map(|(_, it)| [it.several_slots.clone(), it.several_databases.clone()])
            .unwrap_or_default()
    }

    pub(crate) fn report(&self) -> ProxyReport {
        self.heard.as_ref().map(|(_, report)| report.clone()).unwrap_or_default()
    }
}

/// Starts the proxy if it does not run.
pub(crate) fn reconcile(supervisor: &Rc<Supervisor>) {
    let proxy = &mut *supervisor.proxy.borrow_mut();
    proxy.restarts.note_running(proxy.process.as_deref());
    if let Some(process) = proxy.process.take_if(|process| process.has_ended()) {
        proxy.restarts.note_end(Some(&process));
        proxy.heard = None;
    }
    if proxy.process.is_some() || !proxy.restarts.may_start() || supervisor.is_stopping.get() {
        return;
    }
    match Process::start(&supervisor.own.assignment(0), Rc::clone(&supervisor.changed)) {
        Ok((process, input, output)) => {
            proxy.process = Some(Rc::new(process));
            tokio::task::spawn_local(talk(Rc::clone(supervisor), input, output));
        }
        Err(error) => {
            warn!("the proxy cannot be started: {error}");
            proxy.restarts.note_end(None);
        }
    }
}

/// Tells the proxy the map, until the proxy ends.
async fn talk(supervisor: Rc<Supervisor>, mut input: ChildStdin, output: ChildStdout) -> io::Result<()> {
    let mut lines = BufReader::new(output).lines();
    loop {
        let map = supervisor.map();
        let is_removed = supervisor.state().is_leaving && map.groups_of(supervisor.own.id).next().is_none();
        let mut json = serde_json::to_value(map)?;
        json[IS_REMOVED] = is_removed.into();
        input.write_all(format!("{json}\n").as_bytes()).await?;
        let Some(line) = lines.next_line().await? else { return Ok(()) };
        let was_down = supervisor.is_proxy_down() || !supervisor.proxy.borrow().has_answered();
        let report: ProxyReport = serde_json::from_str(&line)?;
        let outdated = supervisor.proxy.borrow().process.clone().filter(|_| report.is_outdated);
        supervisor.proxy.borrow_mut().heard = Some((Instant::now(), report));
        if let Some(process) = outdated {
            info!("restarting the proxy, because a group was restored or recovered");
            // An end that the supervisor has asked for is no crash, so the next start has no pause.
            process.stop().await;
            supervisor.proxy.borrow_mut().replaced = Some(Instant::now());
            return Ok(());
        }
        if was_down {
            supervisor.changed.notify_one();
        }
        // Either reason to tell the map is as good as the other.
        let _ = timeout(TELL_EVERY, supervisor.map_changed.notified()).await;
    }
}

/// The proxy's end: serves until a signal comes, or the supervisor is gone.
pub(crate) fn serve(config: &ServeConfig, own: &Own) -> anyhow::Result<()> {
    let mut tls = MachineTls::read(&config.assigned(own.assignment(1)).map_err(anyhow::Error::msg)?)?;
    let settings = settings(own, &tls)?;
    let renew = move || Ok(tls.refresh()?.then(|| secrets(&tls)));
    let ((tell_map, maps), (reports, mut told_reports)) = (channel(1), channel::<ProxyReport>(1));
    // Standard input and output block, so a thread uses them.
    std::thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            let is_removed = serde_json::from_str::<Value>(&line).is_ok_and(|json| json[IS_REMOVED] == true);
            tell_map.blocking_send((Map::parse(line.as_bytes()).unwrap_or_default(), is_removed)).ok()?;
            let json = serde_json::to_string(&told_reports.blocking_recv()?).ok()?;
            writeln!(io::stdout().lock(), "{json}").ok()?;
        }
        Some(())
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let served = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        // Tools that rotate logs send SIGHUP. Without a handler, that signal would terminate the proxy.
        drop(signal(SignalKind::hangup())?);
        let stop = async { _ = terminate.recv().await };
        quorate_proxy::run_under(
            Some(quorate_proxy::Supervisor { maps, reports }),
            settings,
            Box::new(renew),
            stop,
        )
        .await
    });
    // This shutdown does not wait for a DNS lookup in progress.
    runtime.shutdown_background();
    served.map(drop)
}

/// The proxy has no login of its own: each client logs in itself.
fn secrets(tls: &MachineTls) -> Secrets {
    Secrets {
        tls: Some(tls.to_servers.clone().into()),
        login: None,
        for_clients: Some(ClientTls { config: tls.for_clients.clone(), users: tls.users.clone() }),
    }
}

const _: () = assert!(MachineSettings::PROXY_THREADS_MAX == quorate_proxy::THREADS_MAX);

fn settings(own: &Own, tls: &MachineTls) -> anyhow::Result<Settings> {
    let MachineSettings { groups, machines, peers, join, .. } = &own.settings;
    // These machines are only where the search begins. The map says where the groups are.
    let hosts = machines.iter().chain(peers.values().chain(join).map(|peer| &peer.host));
    let mut given: Vec<Address> = Vec::new();
    for address in hosts.map(|host| Address { host: host.clone(), port: own.client().port }) {
        given.extend(Some(address).filter(|address| !given.contains(address)));
    }
    let of_group = |group: u8| {
        let servers = given
            .iter()
            .map(|machine| Ok(machine.of_group(group).map_err(anyhow::Error::msg)?.to_string().into()));
        servers.collect::<anyhow::Result<Vec<Arc<str>>>>()
    };
    let share = Some(own.settings.memory_bytes / CLIENT_MEMORY_PART).filter(|share| *share > 0);
    let Secrets { tls, login, for_clients } = secrets(tls);
    Ok(Settings {
        upstream: Upstream::new(of_group(0)?, tls, login),
        groups: (1..=*groups).map(of_group).collect::<anyhow::Result<_>>()?,
        listen: vec![Listen::Tcp(own.settings.listen.to_string())],
        cluster_listen: own.settings.cluster_listen.clone(),
        parallel_groups: own.settings.parallel_groups,
        zone: own.settings.zone.as_str().into(),
        for_clients,
        plain_clients: match (own.settings.requires_tls, own.settings.plain_clients) {
            (true, _) => PlainClients::Refused,
            (false, true) => PlainClients::All,
            (false, false) => PlainClients::Local,
        },
        discovers: true,
        // The servers of a machine know that their proxy is open to other machines.
        avoids_loopback: false,
        wait: WAIT,
        clients_max: ClientLimit::up_to(own.settings.max_connections, *groups),
        threads: own.settings.proxy_threads.unwrap_or_else(quorate_proxy::threads_beside_servers),
        client_memory_max: own
            .settings
            .client_memory_max
            .unwrap_or(share.unwrap_or(u64::MAX).min(CLIENT_BYTES_MAX)),
        http_listen: None,
    })
}
