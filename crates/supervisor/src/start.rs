//! Starts the supervisor, runs its main loop, and stops the machine's processes in order.

use std::future::pending;
use std::io;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quorate::{Assignment, ServeConfig};
use quorate_basis::log_output;
use quorate_basis::wording::shell_word;
use quorate_layout::service::proxy_may_stop;
use quorate_sockets::listener;
use quorate_storage::disk::LOCK_FILE;
use tokio::runtime::LocalRuntime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use crate::leftovers::Leftover;
use crate::own::Own;
use crate::process::{Process, STOP_WAIT, name_of};
use crate::store::create;
use crate::supervisor::Supervisor;
use crate::{http, neighbours, orders, proxy, readiness, servers, splits};

/// Time between two looks at the servers, unless something happens.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time between two looks while the machine is not ready, during the first `STARTING_LASTS` after its start.
const STARTING_LOOK_EVERY: Duration = Duration::from_millis(100);
const STARTING_LASTS: Duration = Duration::from_secs(10);
/// Time between two looks while a group is split.
const SPLITTING_LOOK_EVERY: Duration = Duration::from_millis(250);
/// How long the servers of a supervisor that was killed may take to end.
const LOCK_WAIT: Duration = Duration::from_secs(5);

/// Runs this process: a server or the proxy if a supervisor has started it, and otherwise the supervisor.
pub fn run(config: ServeConfig) -> ExitCode {
    if let Some(assignment) = &config.assignment {
        log_output::name_part(name_of(assignment.group));
    }
    log_output::start(config.log_format);
    if !config.is_whole_machine() {
        return quorate::serve(config);
    }
    quorate::exit_on_panic();
    let ran = Own::find(&config).and_then(|own| match &config.assignment {
        Some(_) => proxy::serve(&config, &own).map(|()| ExitCode::SUCCESS),
        None => supervise(&config, own),
    });
    let code = ran.unwrap_or_else(|reason| {
        error!("this machine does not start: {}", config.notes.locate(&format!("{reason:#}")));
        ExitCode::FAILURE
    });
    log_output::finish();
    code
}

/// Runs the supervisor on a thread of its own. With one group, the calling thread becomes the server, which
/// must be the main thread of the process.
fn supervise(config: &ServeConfig, own: Own) -> anyhow::Result<ExitCode> {
    let ((tell, told), settings) = (sync_channel(1), config.clone());
    let live = move || {
        let runtime = LocalRuntime::new()?;
        let ended = runtime.block_on(async {
            let (supervisor, server) = begin(&settings, own).await?;
            let stop = server.is_none().then(|| StopRequests::new(&supervisor)).transpose()?;
            // The receiver waits for this message.
            let _ = tell.send(server);
            live(&supervisor, stop).await;
            anyhow::Ok(())
        });
        // This shutdown does not wait for a DNS lookup in progress.
        runtime.shutdown_background();
        ended
    };
    let thread = std::thread::Builder::new().name("supervisor".to_owned()).spawn(live)?;
    match told.recv() {
        Ok(Some(assignment)) => Ok(quorate::serve(config.assigned(assignment).map_err(anyhow::Error::msg)?)),
        Ok(None) | Err(_) => thread.join().expect("a panic ends the process").map(|()| ExitCode::SUCCESS),
    }
}

/// Opens the ports and starts the tasks. Also returns the assignment of the server that runs in this process.
async fn begin(config: &ServeConfig, own: Own) -> anyhow::Result<(Rc<Supervisor>, Option<Assignment>)> {
    let (listen, data) = (own.listen(), own.settings.data.clone());
    let port = listener::bind(&listen).await;
    let port =
        port.with_context(|| format!("the supervisor's address {listen}, which is --peer-listen plus 1"))?;
    create(&data).with_context(|| format!("--data {}", data.display()))?;
    let supervisor = Rc::new(Supervisor::new(config, own)?);
    wait_for_directories(&supervisor).await?;
    crate::succession::begin(&supervisor).await;
    for group in supervisor.slots.keys().copied() {
        servers::examine(&supervisor, group);
        let discard = supervisor.state().discarding.get(&group).copied();
        if let Some(discard) = discard {
            servers::release(&supervisor, group, discard).await;
        }
    }
    let server = servers::assignments(&supervisor).remove(&1).flatten().filter(|_| !supervisor.is_sharded());
    match &server {
        Some(assignment) => {
            supervisor.slots[&1].borrow_mut().run(assignment.clone(), None, None);
            crate::console::answer_own_server(&supervisor);
            spawn_local(readiness::answer_server(Rc::clone(&supervisor), quorate::take_over_readiness()));
        }
        None => {
            config.notes.warnings().for_each(|warning| warn!(name: "setting", "{warning}"));
            http::start(&supervisor).await?;
        }
    }
    let Own { id, name, .. } = &supervisor.own;
    info!("this machine is {name}, with the node id {id}. Its supervisor listens on {listen}");
    spawn_local(orders::accept(Rc::clone(&supervisor), port));
    spawn_local(crate::diagnosis::telling::watch(Rc::clone(&supervisor)));
    spawn_local(neighbours::watch(Rc::clone(&supervisor)));
    if supervisor.is_sharded() {
        spawn_local(kill_leftovers(Rc::clone(&supervisor)));
    }
    if supervisor.is_sharded() && supervisor.own.settings.spread_leaders {
        spawn_local(neighbours::spread_leaders(Rc::clone(&supervisor)));
    }
    Ok((supervisor, server))
}

/// Waits until the servers of an earlier supervisor have ended, and kills those that hang. Fails if other
/// processes keep using the directories, such as the servers of `quorate@.service`.
async fn wait_for_directories(supervisor: &Supervisor) -> anyhow::Result<()> {
    let deadline = Instant::now() + LOCK_WAIT;
    let locked = || supervisor.slots.keys().copied().filter(|group| supervisor.store.lock(*group).is_err());
    while locked().next().is_some() {
        if Instant::now() < deadline {
            sleep(STARTING_LOOK_EVERY).await;
            continue;
        }
        let leftovers = Leftover::find_all(&supervisor.own);
        if let Some(group) = locked().find(|group| leftovers.iter().all(|it| it.group != *group)) {
            bail!(
                "another process uses {}. If it is a server that was started with --group, such as quorate@{group}, \
                 stop all such servers and the proxy on this machine first. `fuser -v {}` names the process",
                supervisor.store.directory(group).display(),
                shell_word(&supervisor.store.directory(group).join(LOCK_FILE))
            );
        }
        // A process that waits for its disk does not end even now, and must not hold up the other groups.
        leftovers.iter().filter(|it| it.group > 0).for_each(Leftover::kill);
        break;
    }
    Ok(())
}

/// Kills the children of an earlier supervisor that have had their time to end. A proxy that hangs locks no
/// directory, but keeps the port for clients.
async fn kill_leftovers(supervisor: Rc<Supervisor>) {
    tokio::time::sleep_until(supervisor.started + STOP_WAIT).await;
    Leftover::find_all(&supervisor.own).iter().for_each(Leftover::kill);
}

/// Runs until the machine has stopped. Without `stop`, the server in this process handles the signals.
async fn live(supervisor: &Rc<Supervisor>, stop: Option<StopRequests>) {
    let Some(mut stop) = stop else { return look_after(supervisor, false).await };
    tokio::select! {
        () = look_after(supervisor, true) => {}
        () = async {
            let is_planned = stop.next().await;
            supervisor.is_stopping.set(true);
            tokio::select! {
                () = stop_in_order(supervisor, is_planned) => {}
                _ = stop.next() => {
                    warn!("stopping at once, because of a second signal");
                    children(supervisor).iter().chain(&supervisor.proxy.borrow().process).for_each(|it| it.kill());
                }
            }
        } => {}
    }
    info!(name: "stopped", "stopped");
}

/// The main loop. Never returns.
async fn look_after(supervisor: &Rc<Supervisor>, mut must_say_ready: bool) {
    loop {
        if supervisor.is_sharded() {
            proxy::reconcile(supervisor);
        }
        servers::ask(supervisor).await;
        // With one group, the next step may restart the process.
        supervisor.note_readiness();
        if !supervisor.is_stopping.get() {
            splits::advance(supervisor);
            servers::reconcile(supervisor).await;
        }
        if let Err(error) = supervisor.tls.borrow_mut().refresh() {
            warn!("the old certificates are still used: {error:#}");
        }
        if must_say_ready && supervisor.has_started() {
            must_say_ready = false;
            supervisor.has_been_ready.set(true);
            say_ready(&supervisor.own);
        }
        let is_starting = must_say_ready && supervisor.started.elapsed() < STARTING_LASTS;
        let pause = if is_starting {
            STARTING_LOOK_EVERY
        } else if splits::is_under_way(supervisor) {
            SPLITTING_LOOK_EVERY
        } else {
            LOOK_EVERY
        };
        // Either reason to look again is as good as the other.
        let _ = timeout(pause, supervisor.changed.notified()).await;
    }
}

fn say_ready(Own { id, settings, .. }: &Own) {
    quorate::print_ready_line(format!("ready id={id} listen={}", settings.listen));
    info!(name: "ready", "this machine is ready");
}

fn children(supervisor: &Supervisor) -> Vec<Rc<Process>> {
    supervisor.slots.values().filter_map(|slot| slot.borrow().running.as_ref()?.process.clone()).collect()
}

/// Stops the servers, each of which hands over its leadership, and then the proxy. If the stop is planned,
/// the servers may write snapshots.
async fn stop_in_order(supervisor: &Supervisor, is_planned: bool) {
    let delay = supervisor.own.settings.stop_delay;
    if !delay.is_zero() {
        info!("stopping in {delay:?}, so that load balancers can choose other machines");
        sleep(delay).await;
    }
    let mut stopping = JoinSet::new();
    for server in children(supervisor) {
        stopping.spawn_local(async move {
            if is_planned { server.stop_for_restart().await } else { server.stop().await }
        });
    }
    while !proxy_may_stop(stopping.len()) {
        stopping.join_next().await;
    }
    let proxy = supervisor.proxy.borrow().process.clone();
    if let Some(proxy) = proxy {
        proxy.stop().await;
    }
}

/// The signals that stop the machine.
struct StopRequests {
    terminate: Signal,
    interrupt: Signal,
    /// With `--exit-on-stdin-close`: the end of standard input.
    stdin: Option<tokio::sync::oneshot::Receiver<()>>,
}

impl StopRequests {
    fn new(supervisor: &Supervisor) -> io::Result<Self> {
        // Without a handler, SIGHUP would end the process.
        drop(signal(SignalKind::hangup())?);
        let stdin = supervisor.own.settings.exit_on_stdin_close.then(|| {
            let (ended, has_ended) = tokio::sync::oneshot::channel();
            std::thread::spawn(move || (io::copy(&mut io::stdin(), &mut io::sink()).is_ok(), ended.send(())));
            has_ended
        });
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            stdin,
        })
    }

    /// Returns whether the request is SIGTERM.
    async fn next(&mut self) -> bool {
        let stdin = self.stdin.take();
        let closed = async {
            match stdin {
                Some(closed) => drop(closed.await),
                None => pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => true,
            _ = self.interrupt.recv() => false,
            () = closed => false,
        }
    }
}
