//! `quorate export --listen`: this process acts as the master of a Redis or Valkey server, which thereby
//! replicates the cluster.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::BytesMut;
use quorate_basis::address::Address;
use quorate_basis::text_file;
use quorate_resp::{CommandDecoder, CommandLimits, CommandWords, Encoder, Incoming, Protocol};
use ring::digest::{SHA256, digest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::changes::Changes;
use super::feed::report_stops;
use super::replica::{INPUT_BYTES_MAX, Progress, ReplicaConnection, SILENCE_MAX};
use super::users;
use crate::cluster::connection::Cluster;
use crate::{Failed, Target, complain};

/// The maximum number of simultaneous connections. Only one of them can be a replica.
const CONNECTIONS_MAX: usize = 16;

/// How long a command is retried if no server of the cluster answers.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

/// What all connections share.
struct Shared {
    cluster: Cluster,
    changes: Arc<Changes>,
    /// The cluster hands out no changes, so a replica must not believe that it is up to date.
    is_stopped: watch::Sender<bool>,
    /// `None` while a replica is connected, because its connection has taken the value.
    progress: Mutex<Option<Progress>>,
    password: Option<String>,
}

/// Reads the password that the replica must send (its `masterauth`).
pub(super) fn password(file: Option<&PathBuf>) -> anyhow::Result<Option<String>> {
    let password = file.map(|path| {
        text_file::read_password(path).with_context(|| format!("--replica-password-file {}", path.display()))
    });
    Ok(password.transpose()?.filter(|password| !password.is_empty()))
}

/// Fails if anyone on the network could copy all keys: the address is not local, and there is no password.
pub(super) fn check(listen: &Address, password: Option<&str>) -> Result<(), Failed> {
    let is_local = listen.host == "localhost" || listen.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if password.is_some() || is_local {
        return Ok(());
    }
    Err(Failed::not_executed(format!(
        "--listen {listen}: everyone who reaches this address could copy all keys. Give \
         --replica-password-file a file with a password, and set it on the source: CONFIG SET masterauth \
         PASSWORD"
    )))
}

/// Serves until the process receives `SIGTERM` or `SIGINT`.
pub(super) fn serve(listen: &Address, password: Option<String>, target: &Target) -> Result<(), Failed> {
    check(listen, password.as_deref())?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(async {
        let listener =
            TcpListener::bind(listen.to_string()).await.with_context(|| format!("--listen {listen}"))?;
        let open = || Cluster::open(target, target.timeout.max(OUTAGE_MAX));
        let (follower, changes) = (open()?, Arc::new(Changes::default()));
        let position = follower.position().await?;
        let is_stopped = watch::Sender::new(false);
        let shared = Arc::new(Shared {
            cluster: open()?,
            changes: Arc::clone(&changes),
            progress: Mutex::new(Some(Progress::default())),
            password,
            is_stopped: is_stopped.clone(),
        });
        let watched = is_stopped.clone();
        let cluster = target.clone();
        std::thread::spawn(move || report_stops(&cluster, &watched));
        tokio::spawn(async move { follower.follow(position, &changes, &is_stopped).await });
        tokio::spawn(users::watch(open()?));
        complain(&format!("ready. On the source: REPLICAOF {} {}", listen.host, listen.port));
        let (mut terminate, mut interrupt) =
            (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        tokio::select! {
            result = accept(listener, shared) => result,
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        }
    })?)
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) -> anyhow::Result<()> {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let place = Arc::clone(&places).acquire_owned().await?;
        let (stream, peer) = listener.accept().await.context("no more connections")?;
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            let name = peer.to_string();
            if let Err(error) = greet(stream, name.clone(), &shared).await {
                complain(&format!("{name}: {error:#}"));
            }
            drop(place);
        });
    }
}

/// Answers commands until one of them begins the replication.
async fn greet(mut stream: TcpStream, name: String, shared: &Shared) -> anyhow::Result<()> {
    let limits = CommandLimits { command_bytes_max: INPUT_BYTES_MAX as u64, ..CommandLimits::DEFAULT };
    let (mut decoder, mut buffer) = (CommandDecoder::new(limits), BytesMut::new());
    decoder.set_authenticated(false);
    stream.set_nodelay(true)?;
    let mut may_copy = shared.password.is_none();
    loop {
        let command = match decoder.decode(&mut buffer)? {
            Some(Incoming::Command(command)) => CommandWords::into_arguments(command),
            Some(Incoming::TooLarge(why)) => bail!("a command is too large: {why}"),
            None => {
                let read = timeout(SILENCE_MAX, stream.read_buf(&mut buffer)).await;
                // Health checks connect without sending anything.
                if matches!(read, Err(_) | Ok(Ok(0))) {
                    return Ok(());
                }
                read??;
                continue;
            }
        };
        let words: Vec<&[u8]> = command.iter().map(|word| &word[..]).collect();
        let mut answer = BytesMut::new();
        let mut encoder = Encoder::new(&mut answer, Protocol::Resp2);
        match (words[0].to_ascii_lowercase().as_slice(), &words[1..]) {
            (b"auth", [.., password]) => {
                may_copy = shared.password.as_ref().is_none_or(|known| is_equal(known.as_bytes(), password));
                if may_copy {
                    encoder.ok();
                } else {
                    encoder.error("WRONGPASS invalid password, see --replica-password-file");
                }
            }
            _ if !may_copy => encoder.error("NOAUTH Authentication required."),
            (b"ping", []) => encoder.simple("PONG"),
            (b"replconf", _) => encoder.ok(),
            (b"psync", _) if *shared.is_stopped.borrow() => {
                encoder.error("NOMASTERLINK the export cannot follow the cluster");
            }
            (b"psync", [history, next]) => {
                let free = shared.progress.lock().unwrap_or_else(PoisonError::into_inner).take();
                let Some(mut progress) = free else {
                    // The replica retries after this error.
                    stream.write_all(b"-NOMASTERLINK another server follows the cluster here\r\n").await?;
                    continue;
                };
                let next = std::str::from_utf8(next).ok().and_then(|next| next.parse::<u64>().ok());
                let position = next.and_then(|next| next.checked_sub(1));
                let known = position.map_or((&b"?"[..], 0), |position| (*history, position));
                let mut link = ReplicaConnection::new(
                    (&shared.cluster, &shared.changes),
                    (stream, name),
                    (decoder, buffer),
                );
                let mut is_stopped = shared.is_stopped.subscribe();
                let result = tokio::select! {
                    result = link.run(&mut progress, known) => result,
                    _ = is_stopped.wait_for(|it| *it) => Err(anyhow!("disconnected, because no changes can be read")),
                };
                *shared.progress.lock().unwrap_or_else(PoisonError::into_inner) = Some(progress);
                link.close().await;
                return result;
            }
            _ => encoder.error(
                "ERR this is no database, but quorate export: use REPLICAOF on a Redis or Valkey server",
            ),
        }
        stream.write_all(&answer).await?;
    }
}

/// Compares passwords in constant time.
fn is_equal(one: &[u8], other: &[u8]) -> bool {
    digest(&SHA256, one).as_ref() == digest(&SHA256, other).as_ref()
}
