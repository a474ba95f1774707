//! The HTTP port: health checks for load balancers and orchestrators, metrics for Prometheus, and the console
//! for people. Clients do not need it.

mod access;
mod commands;
pub mod console;
pub(crate) mod machine;
mod stream;

use std::io;
use std::rc::Rc;

use bytes::Bytes;
use quorate_basis::open_files::{self, Purpose};
use quorate_http::header::{self, ACCEPT};
use quorate_http::{Admission, Answer, LocalFuture, Request, Reuse, Site, Socket, StatusCode};
use quorate_sockets::ClientStream;
use tokio::net::TcpStream;
use tracing::warn;

use crate::commands::identity;
use crate::server::Server;
use crate::watch::diagnosis::diagnose;
use crate::watch::metrics;
use stream::HttpStream;

const TEXT: &str = "text/plain; charset=utf-8";

/// Listens on the addresses of `--http-listen` and `--metrics-listen`, and serves as long as the server runs.
pub(crate) async fn start(server: &Rc<Server>) -> anyhow::Result<()> {
    let (site, config) = (Rc::new(ServerSite(Rc::clone(server))), &server.config);
    quorate_http::listen(site, config.http_listen.as_ref(), config.metrics_listen.as_ref()).await
}

struct ServerSite(Rc<Server>);

impl Site for ServerSite {
    fn reuse(&self) -> Reuse {
        Reuse::KeepAlive
    }

    fn answer<'a>(&'a self, request: &'a Request) -> LocalFuture<'a, Answer> {
        Box::pin(async { answer(&self.0, request).await.unwrap_or_else(|refusal| refusal) })
    }

    fn refusal(&self, status: StatusCode, why: &'static str) -> Answer {
        text(status, why)
    }

    fn open(&self, stream: TcpStream, is_encrypted: bool) -> LocalFuture<'_, io::Result<Box<dyn Socket>>> {
        Box::pin(async move {
            let stream = match is_encrypted {
                true => self.0.tls.thread.handshake(self.0.tls.clients(), stream).await?,
                false => ClientStream::new(stream, None),
            };
            Ok(Box::new(HttpStream(stream)) as Box<dyn Socket>)
        })
    }

    fn lacks_files(&self, newest: &TcpStream, open: usize) -> bool {
        open_files::is_kept(newest, open, Purpose::Http)
    }

    fn report_accept_error(&self, error: &io::Error) {
        warn!("cannot accept an HTTP connection: {error}");
    }
}

async fn answer(server: &Rc<Server>, request: &Request) -> Result<Answer, Answer> {
    let path = request.head.uri.path();
    match path {
        // The main thread answers this itself, so an answer proves that the thread runs. Nothing else is
        // checked, because a restart repairs only a hanging main thread.
        "/livez" => return Ok(text(StatusCode::OK, "alive\n")),
        "/readyz" => return Ok(ready(server, request).await),
        "/servez" => return Ok(health("serving\n", why_not_serving(server, request))),
        _ => {}
    }
    let admission = access::admit(server, request)?;
    if let Some(file) = console::file(path, console::Contents::of_server()) {
        return Ok(file);
    }
    access::comes_from_here(request)?;
    match path {
        "/metrics" => {
            access::may_see_metrics(server, request, admission).await?;
            let (content_type, page) = metrics::page(server, request.header(&ACCEPT).unwrap_or_default());
            Ok(with_type(StatusCode::OK, content_type, page))
        }
        "/data" => {
            access::has_certificate(server.config.requires_certificate(), request)?;
            commands::answer(request, commands::connect(server, request)).await
        }
        "/machines" if console::Contents::of_server() == console::Contents::MachinesAndServer => {
            access::may_see_metrics(server, request, admission).await?;
            console::machines().await
        }
        _ => Err(text(StatusCode::NOT_FOUND, "not found\n")),
    }
}

/// With a supervisor in this process, whether the machine has done its part for a rollout. Otherwise, whether
/// this server can answer clients.
async fn ready(server: &Server, request: &Request) -> Answer {
    let of_machine = machine::why_not_ready().await.filter(|_| !server.replica.leaving.has_begun());
    health("ready\n", of_machine.unwrap_or_else(|| why_not_serving(server, request)))
}

/// Why this server cannot answer clients; empty if it can. The text names the problems, but gives their
/// details only to clients on this machine.
fn why_not_serving(server: &Server, request: &Request) -> String {
    if server.replica.leaving.has_begun() {
        return "stopping\n".to_owned();
    }
    if identity::check_admin(server).is_err() {
        return "creating the user admin\n".to_owned();
    }
    let is_near = matches!(access::admit(server, request), Ok(Admission::Local));
    let problems = diagnose(server, &server.replica.status());
    let stopping = problems.iter().filter(|problem| problem.kind.stops_service());
    stopping
        .map(|problem| match is_near {
            true => format!("{}: {}\n", problem.kind.name(), problem.text),
            false => format!("{}\n", problem.kind.name()),
        })
        .collect()
}

fn health(success: &'static str, why_not: String) -> Answer {
    match why_not.is_empty() {
        true => text(StatusCode::OK, success),
        false => text(StatusCode::SERVICE_UNAVAILABLE, why_not),
    }
}

fn text(status: StatusCode, text: impl Into<Bytes>) -> Answer {
    with_type(status, TEXT, text)
}

/// Builds an answer that must not be cached. That includes the files of the console, because they change with
/// each version.
pub fn with_type(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Answer {
    Answer::new(status, body.into()).with(&[
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; \
             form-action 'none'; frame-ancestors 'none'",
        ),
    ])
}
