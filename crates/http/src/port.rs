//! Accepts connections, and passes their requests to a [`Site`] or a [`PlainSite`].

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use hyper::{Method, StatusCode};
use quorate_basis::address::Address;
use quorate_basis::open_files::HTTP_CONNECTIONS_MAX;
use quorate_sockets::FIRST_BYTE;
use quorate_sockets::listener::{self, ACCEPT_PAUSE};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::connection::{self, REQUEST_WAIT, Reuse, Socket};
use crate::message::{Answer, Request};
use crate::newest::Newest;

const ONLY_GET: &str = "only GET is supported\n";
/// The most bytes of the head of a request to a [`Site`], which leaves room for a browser's cookies.
const HEAD_BYTES_MAX: usize = 408 << 10;
/// The most bytes of the head of a request to a [`PlainSite`]. A proxy may run as a sidecar with little
/// memory.
const PLAIN_HEAD_BYTES_MAX: usize = 32 << 10;

/// A future that stays on its thread.
pub type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;
/// A future that can move to another thread.
pub type SendFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Pages that are served with and without TLS. Each port keeps at most [`HTTP_CONNECTIONS_MAX`] connections.
pub trait Site {
    /// How many requests a connection takes.
    fn reuse(&self) -> Reuse;

    /// Prepares a new connection. If it is encrypted, that includes the TLS handshake.
    fn open(&self, stream: TcpStream, is_encrypted: bool) -> LocalFuture<'_, io::Result<Box<dyn Socket>>>;

    /// Answers a request with the method `GET` or `HEAD`.
    fn answer<'a>(&'a self, request: &'a Request) -> LocalFuture<'a, Answer>;

    /// The answer to a request that the port refuses, with the headers of this site.
    fn refusal(&self, status: StatusCode, why: &'static str) -> Answer;

    /// Whether the process is so short of files that `_newest` must replace one of the `_open` connections.
    fn lacks_files(&self, _newest: &TcpStream, _open: usize) -> bool {
        false
    }

    /// Reports that a connection could not be accepted. The port tries again after a pause.
    fn report_accept_error(&self, _: &io::Error) {}
}

/// Pages that are served without TLS, to at most [`HTTP_CONNECTIONS_MAX`] connections. Each connection takes
/// one request.
pub trait PlainSite: Send + Sync {
    /// Answers a request with the method `GET` or `HEAD`.
    fn answer<'a>(&'a self, request: &'a Request) -> SendFuture<'a, Answer>;
}

/// The pages that a port serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Everything,
    Metrics,
}

/// Listens on the addresses of `--http-listen` and `--metrics-listen`, and serves them in local tasks.
pub fn listen<'a>(
    site: Rc<dyn Site>,
    http_listen: Option<&'a Address>,
    metrics_listen: Option<&'a Address>,
) -> LocalFuture<'a, anyhow::Result<()>> {
    Box::pin(async move {
        for (flag, address, content) in [
            ("http-listen", http_listen, Content::Everything),
            ("metrics-listen", metrics_listen, Content::Metrics),
        ] {
            let Some(address) = address else { continue };
            let listener = listener::bind(address).await.with_context(|| format!("--{flag} {address}"))?;
            spawn_local(accept(Rc::clone(&site), listener, content));
        }
        Ok(())
    })
}

async fn accept(site: Rc<dyn Site>, listener: TcpListener, content: Content) {
    let mut connections = Newest::default();
    let wait = if site.reuse() == Reuse::OneRequest { REQUEST_WAIT } else { Duration::MAX };
    loop {
        let (stream, client) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                site.report_accept_error(&error);
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let open = connections.count_running();
        let most = if site.lacks_files(&stream, open) { open } else { HTTP_CONNECTIONS_MAX as usize };
        // An error of the task is ignored, because it concerns only this client.
        connections.spawn(most, timeout(wait, serve(Rc::clone(&site), stream, client, content)));
    }
}

/// Serves one connection, encrypted or not.
async fn serve(
    site: Rc<dyn Site>,
    stream: TcpStream,
    client: SocketAddr,
    content: Content,
) -> io::Result<()> {
    let (site, reuse) = (&*site, site.reuse());
    let mut first = [0];
    let arrived = timeout(reuse.head_wait(), stream.peek(&mut first)).await??;
    let is_encrypted = arrived > 0 && first == [FIRST_BYTE];
    let reached = stream.local_addr()?;
    let socket = site.open(stream, is_encrypted).await?;
    connection::serve(socket, reuse, HEAD_BYTES_MAX, |head| {
        answer(site, content, Request { client, reached, is_encrypted, head })
    })
    .await;
    Ok(())
}

async fn answer(site: &dyn Site, content: Content, request: Request) -> Answer {
    if content == Content::Metrics && request.head.uri.path() != "/metrics" {
        return site.refusal(StatusCode::NOT_FOUND, "this port serves only /metrics\n");
    }
    match is_get(&request) {
        true => site.answer(&request).await,
        false => site.refusal(StatusCode::METHOD_NOT_ALLOWED, ONLY_GET),
    }
}

/// Serves a port that already listens. Its tasks are not local, so any runtime can run them.
pub fn serve_plain(site: Arc<dyn PlainSite>, listener: TcpListener) {
    tokio::spawn(async move {
        let mut connections = Newest::default();
        loop {
            let Ok((stream, client)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Ok(reached) = stream.local_addr() else { continue };
            let site = Arc::clone(&site);
            let answer = move |head| {
                answer_plain(Arc::clone(&site), Request { client, reached, is_encrypted: false, head })
            };
            let serving =
                connection::serve(Box::new(stream), Reuse::OneRequest, PLAIN_HEAD_BYTES_MAX, answer);
            let task = tokio::spawn(timeout(REQUEST_WAIT, serving));
            connections.add(HTTP_CONNECTIONS_MAX as usize, task.abort_handle());
        }
    });
}

async fn answer_plain(site: Arc<dyn PlainSite>, request: Request) -> Answer {
    match is_get(&request) {
        true => site.answer(&request).await,
        false => Answer::new(StatusCode::METHOD_NOT_ALLOWED, ONLY_GET.into()),
    }
}

fn is_get(request: &Request) -> bool {
    request.head.method == Method::GET || request.head.method == Method::HEAD
}
