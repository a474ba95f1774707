//! `quorate proxy`: runs beside an application, and looks like one Redis server that survives failovers.

mod check;

use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use clap::builder::RangedU64ValueParser;
use quorate_basis::address::{Address, unreachable_ports};
use quorate_basis::certificates::{self, CERTIFICATE_FILE, KEY_FILE};
use quorate_basis::log_output::{self, LogFormat};
use quorate_basis::settings::{Notes, Switch as _};
use quorate_basis::text_file;
use quorate_basis::units::{parse_bytes, parse_duration};
use quorate_client::upstream::Upstream;
use quorate_proxy::{
    Address as Listen, ClientLimit, ClientTls, Ending, PlainClients, Renew, Secrets, Settings, THREADS_MAX,
};
use rustls::ServerConfig;
use tokio::signal::unix::{SignalKind, signal};
use tracing::warn;

use super::{Access, Failed, LOGIN};

/// The number of clients that stands for no limit. The limit of open files is reached earlier.
const CLIENTS_MAX: usize = 1 << 24;

/// The help of `--servers`, which differs from that of the tools.
const SERVERS_HELP: &str = "Client addresses of servers, or of machines in a sharded cluster. The proxy learns the other \
     addresses from them. It starts even if no server is up, and then waits";

/// The help of `--groups`. Unlike a tool, a proxy starts while no server is up, so it cannot ask for
/// the number.
const GROUPS_HELP: &str = "In a sharded cluster: the number of groups with which it was created, also \
     after a split. The proxy does not detect this number [default: 1]";

/// The arguments of `quorate proxy`.
#[derive(Args, Debug)]
#[command(mut_arg("servers", |servers| servers.help(SERVERS_HELP)))]
#[command(mut_arg("groups", |groups| groups.help(GROUPS_HELP)))]
pub(crate) struct ProxyArgs {
    #[command(flatten)]
    access: Access,
    /// Addresses at which the application connects to the proxy. A path names a Unix socket that only this
    /// user can open
    #[arg(
        long,
        value_name = "HOST:PORT|PATH,…",
        env = "QUORATE_PROXY_LISTEN",
        default_value = "127.0.0.1:6379",
        value_delimiter = ','
    )]
    listen: Vec<String>,
    /// In a sharded cluster (--groups): the address for Redis Cluster clients. For each group, the proxy also
    /// listens on this port plus 10 times the number of the group
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_PROXY_CLUSTER_LISTEN")]
    cluster_listen: Option<Address>,
    /// In a sharded cluster (--groups): sends a pipeline to all its groups at once, and splits MGET, MSET,
    /// DEL, UNLINK, EXISTS and TOUCH by group. Commands for different groups then take effect in any order,
    /// and a split command is atomic only within each group
    #[arg(long, env = "QUORATE_PROXY_PARALLEL_GROUPS", switch = false)]
    parallel_groups: bool,
    /// Availability zone of the proxy. The proxy prefers a server with the same --zone, if that server is no
    /// slower [default: none]
    #[arg(long, value_name = "NAME", env = "QUORATE_ZONE", value_parser = quorate_basis::address::parse_zone)]
    zone: Option<String>,
    /// In a sharded cluster (--groups): directory with the certificate that the proxy shows to clients
    /// (tls.crt, tls.key; see `quorate certs issue`). Clients on other machines must then use TLS
    #[arg(long, value_name = "DIR", env = "QUORATE_PROXY_TLS_CERTS")]
    tls_certs: Option<PathBuf>,
    /// How long a command is retried if no server answers. After that, the command fails with INDOUBT,
    /// because it may have run
    #[arg(long, value_name = "DURATION", env = "QUORATE_PROXY_WAIT", default_value = "30s", value_parser = parse_duration)]
    wait: Duration,
    /// Maximum number of simultaneous clients. Further clients wait until a client leaves. 0: as many as the
    /// limit of open files allows
    #[arg(long, value_name = "COUNT", env = "QUORATE_PROXY_CLIENTS_MAX", default_value_t = 10_000)]
    clients_max: usize,
    /// Number of threads that serve clients. Each client stays on one thread
    #[arg(
        long, value_name = "N", env = "QUORATE_PROXY_THREADS", default_value_t = 1,
        value_parser = RangedU64ValueParser::<usize>::new().range(1..=THREADS_MAX as u64)
    )]
    threads: usize,
    /// Maximum memory for the commands and replies of all clients together. Beyond this limit, the clients
    /// that use the most are disconnected. 0: no limit
    #[arg(long, value_name = "BYTES", env = "QUORATE_PROXY_CLIENT_MEMORY_MAX", value_parser = parse_bytes, default_value = "1GiB")]
    client_memory_max: u64,
    /// Address of the HTTP port that serves /livez, /readyz and /metrics
    #[arg(long, value_name = "HOST:PORT", env = "QUORATE_PROXY_HTTP_LISTEN")]
    http_listen: Option<Address>,
    /// The format of the log lines
    #[arg(long, value_name = "FORMAT", env = "QUORATE_LOG_FORMAT", default_value = "text")]
    log_format: LogFormat,
    /// Tests the settings, certificates, ports and names, and does not start the proxy
    #[arg(long)]
    check: bool,
    /// With --check, also fails if there are warnings
    #[arg(long, requires = "check")]
    strict: bool,
    /// TOML file with settings, whose keys are named like the flags: wait = "30s"
    #[arg(long, value_name = "FILE", env = "QUORATE_PROXY_CONFIG")]
    config: Option<PathBuf>,
    /// Stops when standard input ends. `quorate demo` sets this flag so that its proxies never outlive it
    #[arg(long, hide = true)]
    exit_on_stdin_close: bool,
}

impl ProxyArgs {
    /// The TCP ports for clients, each with the name of its flag.
    fn client_ports(&self) -> Vec<(&'static str, Address)> {
        let plain =
            self.listen.iter().filter(|text| !text.contains('/')).filter_map(|text| text.parse().ok());
        let cluster = self.cluster_listen.clone().map(|address| ("cluster-listen", address));
        plain.map(|address| ("listen", address)).chain(cluster).collect()
    }

    /// Returns a function that warns about ports which other machines cannot reach. The function resolves
    /// names, so it can take seconds.
    fn port_warnings(&self, notes: &Notes) -> impl FnOnce() -> Vec<String> + use<> {
        let (mut ports, servers, notes) = (self.client_ports(), self.access.servers.clone(), notes.clone());
        ports.extend(self.http_listen.clone().map(|address| ("http-listen", address)));
        move || {
            let warnings =
                unreachable_ports(ports.iter().map(|(flag, address)| (*flag, address)), servers.iter());
            warnings.iter().map(|warning| notes.locate(warning)).collect()
        }
    }
}

/// Tests the settings, or serves until a signal comes.
pub(crate) fn proxy(args: &ProxyArgs, notes: &Notes) -> Result<(), Failed> {
    if args.check {
        return check::check(args, notes);
    }
    log_output::start(args.log_format);
    notes.warnings().for_each(|warning| warn!(name: "setting", "{warning}"));
    // The start must not wait for a name server that does not answer.
    let port_warnings = args.port_warnings(notes);
    std::thread::spawn(|| port_warnings().iter().for_each(|warning| warn!(name: "setting", "{warning}")));
    let mut result = args.access.read_secrets().map_err(Failed::from).and_then(|()| serve(args));
    while matches!(result, Ok(Ending::Replaced)) {
        warn!("a restore or a recovery has replaced the cluster, so the proxy starts again");
        result = serve(args);
    }
    log_output::finish();
    result.map(drop).map_err(|failed| Failed { text: notes.locate(&failed.text), ..failed })
}

fn serve(args: &ProxyArgs) -> Result<Ending, Failed> {
    let own = args.tls_certs.iter().flat_map(|path| [path.join(CERTIFICATE_FILE), path.join(KEY_FILE)]);
    let files: Vec<PathBuf> = args.access.certificate_files().into_iter().chain(own).collect();
    let mut certificates = read_all(&files);
    let (login, tls) = args.access.secrets()?;
    let groups = args.access.groups.unwrap_or(1);
    let listen = args.listen.iter().map(|text| parse_listen(text)).collect::<anyhow::Result<Vec<_>>>()?;
    if let Some(warning) = check_for_groups(args, groups)? {
        warn!(name: "setting", "{warning}");
    }
    let wanted = if args.clients_max == 0 { CLIENTS_MAX } else { args.clients_max.min(CLIENTS_MAX) };
    let clients_max = ClientLimit::up_to(wanted, groups);
    let names = |servers: &[Address]| servers.iter().map(|server| server.to_string().into()).collect();
    let several =
        (1..=groups).filter(|_| groups > 1).map(|group| Ok(names(&args.access.of_group(group)?.servers)));
    let settings = Settings {
        groups: several.collect::<anyhow::Result<_>>()?,
        cluster_listen: args.cluster_listen.clone(),
        parallel_groups: args.parallel_groups,
        zone: args.zone.as_deref().unwrap_or_default().into(),
        for_clients: args.tls_certs.as_deref().map(for_clients).transpose()?,
        plain_clients: PlainClients::Local,
        discovers: args.access.discovers,
        avoids_loopback: open_port(args).is_some(),
        upstream: Upstream::new(names(&args.access.servers), tls.clone(), login.clone()),
        listen,
        wait: args.wait,
        clients_max,
        threads: args.threads,
        client_memory_max: args.client_memory_max,
        http_listen: args.http_listen.as_ref().map(ToString::to_string),
    };
    let (access, tls_certs) = (args.access.clone(), args.tls_certs.clone());
    let mut secrets =
        Secrets { tls: tls.clone(), login: login.clone(), for_clients: settings.for_clients.clone() };
    let renew = move || {
        let (login, found) = (access.login()?, read_all(&files));
        if login == secrets.login && found == certificates {
            return Ok(None);
        }
        if found != certificates {
            (secrets.tls, secrets.for_clients) =
                (access.tls()?, tls_certs.as_deref().map(for_clients).transpose()?);
        }
        (secrets.login, certificates) = (login, found);
        Ok(Some(secrets.clone()))
    };
    Ok(run(settings, Box::new(renew), args.exit_on_stdin_close)?)
}

fn run(settings: Settings, renew: Renew, exits_on_stdin_close: bool) -> anyhow::Result<Ending> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        // Tools that rotate logs send SIGHUP. Without a handler, that signal would terminate the proxy.
        drop(signal(SignalKind::hangup())?);
        let stop = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                () = end_of_input(), if exits_on_stdin_close => {}
            }
        };
        quorate_proxy::run(settings, renew, stop).await
    })
}

async fn end_of_input() {
    let (ended, has_ended) = tokio::sync::oneshot::channel::<()>();
    // Read in a thread, because a runtime task that blocks on standard input would keep the process alive.
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        drop(ended);
    });
    let _ = has_ended.await;
}

/// Checks the settings that concern sharding and other machines. Returns a warning if connections are not
/// encrypted.
fn check_for_groups(args: &ProxyArgs, groups: u8) -> anyhow::Result<Option<String>> {
    if args.access.group.is_some() {
        bail!("a proxy serves all groups: leave out --group");
    }
    if groups == 1 && (args.cluster_listen.is_some() || args.tls_certs.is_some()) {
        bail!(
            "--cluster-listen and --tls-certs need --groups. With one group, clients of other machines connect to the servers"
        );
    }
    if let Some(address) = &args.cluster_listen {
        parse_listen(&address.to_string())?;
    }
    let Some(open) = open_port(args) else { return Ok(None) };
    // A server lets clients of its own machine in without a password, and without TLS.
    match args.access.servers.iter().find(|server| is_loopback(server)) {
        Some(server) => bail!(
            "clients of other machines can reach {open}, and the servers would treat them as local clients, \
             because {server} in --servers is a loopback address. In --servers, use the network address of \
             this machine"
        ),
        None => Ok((groups > 1 && args.tls_certs.is_none()).then(|| {
            format!("clients of other machines can reach {open}, and without --tls-certs, their passwords and data are not encrypted")
        })),
    }
}

/// A port for clients that other machines can reach.
fn open_port(args: &ProxyArgs) -> Option<Address> {
    args.client_ports().into_iter().map(|(_, address)| address).find(|address| !is_loopback(address))
}

fn is_loopback(address: &Address) -> bool {
    address.to_string().to_socket_addrs().into_iter().flatten().any(|it| it.ip().is_loopback())
}

/// Reads the directory of `--tls-certs`.
fn for_clients(directory: &Path) -> anyhow::Result<ClientTls> {
    let read = || {
        let key =
            certificates::private_key(&text_file::read_bytes(&directory.join(KEY_FILE)).context(KEY_FILE)?)
                .context(KEY_FILE)?;
        let chain = certificates::read_certificates(&directory.join(CERTIFICATE_FILE))?;
        let builder = ServerConfig::builder_with_provider(certificates::provider().into())
            .with_safe_default_protocol_versions()?;
        anyhow::Ok(Arc::new(builder.with_no_client_auth().with_single_cert(chain, key)?))
    };
    let config = read().with_context(|| format!("--tls-certs {}", directory.display()))?;
    Ok(ClientTls { config, users: None })
}

/// The contents of these files; `None` for a file that cannot be read.
fn read_all(files: &[PathBuf]) -> Vec<Option<Vec<u8>>> {
    files.iter().map(|file| std::fs::read(file).ok()).collect()
}

/// Parses an address of `--listen`. If the proxy logs in, every client gets the proxy's permissions, so the
/// address must be local.
fn parse_listen(text: &str) -> anyhow::Result<Listen> {
    if text.contains('/') {
        return Ok(Listen::Unix(PathBuf::from(text)));
    }
    let address: Address = text.parse().with_context(|| format!("--listen {text}"))?;
    let is_local =
        address.host == "localhost" || address.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if let Some(login) = LOGIN.get().filter(|_| !is_local) {
        bail!(
            "--listen {text}: everyone who reaches this address would have the rights of user {}. Listen on 127.0.0.1 or on a Unix \
             socket, or leave out the password: then each client logs in itself",
            login.user
        );
    }
    Ok(Listen::Tcp(address.to_string()))
}
