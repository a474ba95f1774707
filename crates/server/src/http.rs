//! The HTTP port: health checks for load balancers and orchestrators, metrics for Prometheus, and the console
//! for people. Clients do not need it.

mod access;
mod commands;
mod console;
mod stream;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_basis::open_files::{self, HTTP_CONNECTIONS_MAX, Purpose};
use quorate_sockets::listener::{self, ACCEPT_PAUSE};
use quorate_sockets::{ClientStream, FIRST_BYTE};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::commands::identity;
use crate::server::Server;
use crate::watch::diagnosis::diagnose;
use crate::watch::metrics;
use access::Visitor;
use stream::HttpStream;

/// How long a client may take to send the head of a request.
const HEAD_WAIT: Duration = Duration::from_secs(5);
/// After this time, a connection takes no more requests.
const CONNECTION_LASTS_MAX: Duration = Duration::from_secs(60);
/// How long the last answer may take after `CONNECTION_LASTS_MAX` has passed.
const LAST_ANSWER_WAIT: Duration = Duration::from_secs(10);

const TEXT: &str = "text/plain; charset=utf-8";

type Answer = Response<Full<Bytes>>;

/// The open connections in the order of their arrival.
type Open = Rc<RefCell<BTreeMap<u64, AbortHandle>>>;

/// The pages that a port serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Everything,
    Metrics,
}

/// Listens on the addresses of `--http-listen` and `--metrics-listen`, and serves as long as the server runs.
pub(crate) async fn start(server: &Rc<Server>) -> anyhow::Result<()> {
    let config = &server.config;
    for (flag, address, content) in [
        ("http-listen", &config.http_listen, Content::Everything),
        ("metrics-listen", &config.metrics_listen, Content::Metrics),
    ] {
        let Some(address) = address else { continue };
        let listener = listener::bind(address).await.with_context(|| format!("--{flag} {address}"))?;
        tokio::task::spawn_local(accept(Rc::clone(server), listener, content));
    }
    Ok(())
}

async fn accept(server: Rc<Server>, listener: TcpListener, content: Content) {
    let open = Open::default();
    for serial in 0_u64.. {
        match listener.accept().await {
            Ok((stream, client)) => {
                let (server, open_too) = (Rc::clone(&server), Rc::clone(&open));
                let is_short = open_files::is_kept(&stream, open.borrow().len(), Purpose::Http);
                let task = tokio::task::spawn_local(async move {
                    // An error is ignored, because it concerns only this client.
                    let _ = serve(&server, stream, client, content).await;
                    open_too.borrow_mut().remove(&serial);
                });
                let mut open = open.borrow_mut();
                open.insert(serial, task.abort_handle());
                if (is_short || open.len() > HTTP_CONNECTIONS_MAX as usize)
                    && let Some((_, oldest)) = open.pop_first()
                {
                    oldest.abort();
                }
            }
            Err(error) => {
                warn!("cannot accept an HTTP connection: {error}");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Serves one connection, encrypted or not.
async fn serve(
    server: &Rc<Server>,
    stream: TcpStream,
    client: SocketAddr,
    content: Content,
) -> io::Result<()> {
    let mut first = [0];
    let arrived = timeout(HEAD_WAIT, stream.peek(&mut first)).await??;
    let is_encrypted = arrived > 0 && first == [FIRST_BYTE];
    let stream = match is_encrypted {
        true => server.tls.thread.handshake(server.tls.clients(), stream).await?,
        false => ClientStream::new(stream, None),
    };
    let service = service_fn(|request: Request<Incoming>| async move {
        let visitor = Visitor { client, is_encrypted, headers: request.headers() };
        let is_served = content == Content::Everything || request.uri().path() == "/metrics";
        Ok::<_, Infallible>(match is_served {
            true => answer(server, &visitor, &request).await,
            false => text(StatusCode::NOT_FOUND, "this port serves only /metrics\n"),
        })
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_WAIT);
    let mut serving = pin!(http.serve_connection(TokioIo::new(HttpStream(stream)), service));
    if timeout(CONNECTION_LASTS_MAX, serving.as_mut()).await.is_err() {
        serving.as_mut().graceful_shutdown();
        // The result does not matter: the connection ends.
        let _ = timeout(LAST_ANSWER_WAIT, serving).await;
    }
    Ok(())
}

async fn answer(server: &Rc<Server>, visitor: &Visitor<'_>, request: &Request<Incoming>) -> Answer {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported\n");
    }
    match request.uri().path() {
        // The main thread answers this itself, so an answer proves that the thread runs. Nothing else is
        // checked, because a restart repairs only a hanging main thread.
        "/livez" => return text(StatusCode::OK, "alive\n"),
        "/readyz" => return ready(server, visitor),
        _ => {}
    }
    if let Err(refusal) = visitor.check(server) {
        return text(StatusCode::FORBIDDEN, refusal);
    }
    let path = request.uri().path();
    if let Some(file) = console::file(path) {
        return file;
    }
    let answer = async {
        visitor.comes_from_here()?;
        match path {
            "/metrics" => {
                visitor.may_see_metrics(server).await?;
                let accepted = visitor.headers.get(ACCEPT).and_then(|accepted| accepted.to_str().ok());
                let (content_type, page) = metrics::page(server, accepted.unwrap_or_default());
                Ok(with_type(StatusCode::OK, content_type, page))
            }
            "/data" => {
                visitor.has_certificate(server)?;
                commands::answer(server, visitor, request.uri().query().unwrap_or_default()).await
            }
            _ => Err(text(StatusCode::NOT_FOUND, "not found\n")),
        }
    };
    answer.await.unwrap_or_else(|refusal: Answer| refusal)
}

/// Whether this server can answer clients. The answer names the problems, but gives their details only to
/// clients on this machine.
fn ready(server: &Server, visitor: &Visitor<'_>) -> Answer {
    if server.replica.leaving.has_begun() {
        return text(StatusCode::SERVICE_UNAVAILABLE, "stopping\n");
    }
    if identity::check_admin(server).is_err() {
        return text(StatusCode::SERVICE_UNAVAILABLE, "creating the user admin\n");
    }
    let is_near = visitor.is_local() && visitor.check(server).is_ok();
    let problems = diagnose(server, &server.replica.status());
    let stopping = problems.iter().filter(|problem| problem.kind.stops_service());
    let names: String = stopping
        .map(|problem| match is_near {
            true => format!("{}: {}\n", problem.kind.name(), problem.text),
            false => format!("{}\n", problem.kind.name()),
        })
        .collect();
    match names.is_empty() {
        true => text(StatusCode::OK, "ready\n"),
        false => text(StatusCode::SERVICE_UNAVAILABLE, names),
    }
}

fn text(status: StatusCode, text: impl Into<Bytes>) -> Answer {
    with_type(status, TEXT, text)
}

/// Builds an answer that must not be cached. That includes the files of the console, because they change with
/// each version.
fn with_type(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Answer {
    const HEADERS: [(HeaderName, &str); 4] = [
        (CACHE_CONTROL, "no-store"),
        (hyper::header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (hyper::header::REFERRER_POLICY, "no-referrer"),
        (
            hyper::header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; \
             form-action 'none'; frame-ancestors 'none'",
        ),
    ];
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    answer
}
