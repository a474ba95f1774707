//! The HTTP port of a machine. The health checks are open to all. The console and the metrics follow the
//! rules of a server's HTTP port: other machines need TLS and a login that may run `INFO`.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{self, AUTHORIZATION, HOST, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_basis::open_files::HTTP_CONNECTIONS_MAX;
use quorate_client::Login;
use quorate_client::upstream::{SILENCE, Socket, Upstream};
use quorate_layout::service::is_alive;
use quorate_resp::Frame;
use quorate_sockets::FIRST_BYTE;
use quorate_sockets::listener::{self, ACCEPT_PAUSE};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::supervisor::Supervisor;
use crate::{console, metrics};

/// How long a request may take, from the connection to the end of the answer.
const REQUEST_WAIT: Duration = Duration::from_secs(10);
/// The most servers that are asked whether a login is valid.
const LOGIN_TRIES_MAX: usize = 4;
/// The most bytes of a server's reply to `INFO server`.
const INFO_BYTES_MAX: usize = 64 << 10;

const TEXT: &str = "text/plain; charset=utf-8";
const HEADERS: [(HeaderName, &str); 3] = [
    (header::CACHE_CONTROL, "no-store"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
    ),
];

type Answer = Response<Full<Bytes>>;
/// The status and the text with which a request is refused.
type Refusal = (StatusCode, String);

/// Tasks of which only the newest ones keep running, so that idle connections cannot lock other clients out.
pub(crate) struct Newest {
    most: usize,
    tasks: VecDeque<AbortHandle>,
}

impl Newest {
    pub(crate) fn new(most: usize) -> Self {
        Self { most, tasks: VecDeque::new() }
    }

    pub(crate) fn spawn<T: 'static>(&mut self, task: impl Future<Output = T> + 'static) {
        self.tasks.retain(|task| !task.is_finished());
        if self.tasks.len() >= self.most {
            self.tasks.pop_front().inspect(AbortHandle::abort);
        }
        self.tasks.push_back(spawn_local(task).abort_handle());
    }
}

/// Listens on the addresses of `--http-listen` and `--metrics-listen`.
pub(crate) async fn start(supervisor: &Rc<Supervisor>) -> anyhow::Result<()> {
    let settings = &supervisor.own.settings;
    for (flag, address) in
        [("http-listen", &settings.http_listen), ("metrics-listen", &settings.metrics_listen)]
    {
        let Some(address) = address else { continue };
        let listener = listener::bind(address).await.with_context(|| format!("--{flag} {address}"))?;
        spawn_local(accept(Rc::clone(supervisor), listener, flag == "metrics-listen"));
    }
    Ok(())
}

async fn accept(supervisor: Rc<Supervisor>, listener: TcpListener, is_only_metrics: bool) {
    let mut connections = Newest::new(HTTP_CONNECTIONS_MAX as usize);
    loop {
        match listener.accept().await {
            Ok((stream, client)) => {
                connections.spawn(timeout(
                    REQUEST_WAIT,
                    serve(Rc::clone(&supervisor), stream, client, is_only_metrics),
                ));
            }
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn serve(
    supervisor: Rc<Supervisor>,
    stream: TcpStream,
    client: SocketAddr,
    is_only_metrics: bool,
) -> io::Result<()> {
    let mut first = [0];
    let is_encrypted = stream.peek(&mut first).await? > 0 && first == [FIRST_BYTE];
    let tls = TlsAcceptor::from(supervisor.tls.borrow().for_clients.clone());
    let stream: Box<dyn Socket> =
        if is_encrypted { Box::new(tls.accept(stream).await?) } else { Box::new(stream) };
    let visitor = &Visitor { supervisor, is_local: client.ip().to_canonical().is_loopback(), is_encrypted };
    let service = service_fn(|request: Request<Incoming>| async move {
        let answer = match request.uri().path() {
            path if is_only_metrics && path != "/metrics" => {
                Err(refusal(StatusCode::NOT_FOUND, "this port serves only /metrics"))
            }
            _ => visitor.answer(&request).await,
        };
        Ok::<_, Infallible>(answer.unwrap_or_else(|(status, text)| with_type(status, TEXT, text)))
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).keep_alive(false);
    http.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

/// The client of one connection.
struct Visitor {
    supervisor: Rc<Supervisor>,
    is_local: bool,
    is_encrypted: bool,
}

impl Visitor {
    async fn answer(&self, request: &Request<Incoming>) -> Result<Answer, Refusal> {
        let supervisor = &self.supervisor;
        if request.method() != Method::GET && request.method() != Method::HEAD {
            return Err(refusal(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported"));
        }
        let (content_type, page) = match request.uri().path() {
            "/livez" if is_alive(&Vec::from_iter(supervisor.conditions().into_values())) => {
                (TEXT, "alive\n".to_owned())
            }
            "/readyz" => match supervisor.why_not_ready() {
                why if why.is_empty() => (TEXT, "ready\n".to_owned()),
                why => return Err((StatusCode::SERVICE_UNAVAILABLE, why)),
            },
            "/metrics" => {
                self.check(request).await?;
                ("text/plain; version=0.0.4; charset=utf-8", metrics::page(supervisor).await)
            }
            "/" => {
                self.check(request).await?;
                let cross_slots = supervisor.proxy.borrow().report().cross_slots;
                (
                    "text/html; charset=utf-8",
                    console::page(&supervisor.view(), supervisor.own.id, &cross_slots),
                )
            }
            _ => {
                return Err(refusal(
                    StatusCode::NOT_FOUND,
                    "this port serves /, /livez, /readyz and /metrics",
                ));
            }
        };
        Ok(with_type(StatusCode::OK, content_type, page))
    }

    /// Fails unless this client may see the figures of the cluster.
    async fn check(&self, request: &Request<Incoming>) -> Result<(), Refusal> {
        let (own, header) = (&self.supervisor.own, |name| request.headers().get(name)?.to_str().ok());
        // A web page can point any name at this machine (DNS rebinding), so the name must be a known one.
        let host = header(HOST).unwrap_or_default();
        let name =
            host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).map_or(host, |(name, _)| name);
        let hosts =
            own.settings.http_listen.iter().chain(&own.settings.metrics_listen).map(|address| &address.host);
        let mut names = hosts.chain([&own.name]).chain(&own.settings.tls_names);
        let is_address = name == "localhost" || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        if !is_address && !names.any(|known| known.eq_ignore_ascii_case(name)) {
            let text = format!(
                "'{host}' is not a name of this machine. Use its IP address, or add the name to --tls-names"
            );
            return Err(refusal(StatusCode::FORBIDDEN, &text));
        }
        if self.is_local {
            return Ok(());
        }
        if !self.is_encrypted && (own.settings.requires_tls || !own.settings.plain_clients) {
            return Err(refusal(
                StatusCode::FORBIDDEN,
                "use https://, or connect through 127.0.0.1 on this machine",
            ));
        }
        // The servers would take this process for a local client, who needs no password.
        if own.settings.listen.is_loopback() {
            let text = "other machines cannot log in, because --listen is a loopback address";
            return Err(refusal(StatusCode::FORBIDDEN, text));
        }
        self.check_login(header(AUTHORIZATION).and_then(login)).await
    }

    /// Lets a server check the login, because only the servers know the users.
    async fn check_login(&self, login: Option<Login>) -> Result<(), Refusal> {
        let (map, own) = (self.supervisor.map(), self.supervisor.own.id);
        let mut members: Vec<_> = map.groups.values().flat_map(|group| &group.members).collect();
        members.sort_by_key(|(id, _)| **id != own);
        // One server of each machine is enough. The certificate proves that it belongs to this cluster.
        members.dedup_by_key(|(id, _)| **id);
        let tls = Some(self.supervisor.tls.borrow().to_servers.clone().into());
        let upstream = Upstream { servers: Vec::new(), tls, login };
        for (_, place) in members.into_iter().take(LOGIN_TRIES_MAX) {
            let ask = async {
                match upstream.connect(&place.client.as_str().into()).await? {
                    Ok(mut socket) => {
                        quorate_proxy::call_within(&mut socket, &["INFO", "server"], INFO_BYTES_MAX).await
                    }
                    Err(refusal) => Ok(Frame::Error(refusal.text.into())),
                }
            };
            let text = match timeout(2 * SILENCE, ask).await {
                Ok(Ok(Frame::Error(text))) => String::from_utf8_lossy(&text).into_owned(),
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(_)) | Err(_) => continue,
            };
            match text.split(' ').next() {
                Some("NOAUTH" | "WRONGPASS") => return Err(refusal(StatusCode::UNAUTHORIZED, &text)),
                Some("NOPERM") => return Err(refusal(StatusCode::FORBIDDEN, &text)),
                Some(_) | None => {}
            }
        }
        Err(refusal(StatusCode::SERVICE_UNAVAILABLE, "no server can check the login now"))
    }
}

/// The name and the password in the header `Authorization`.
fn login(header: &str) -> Option<Login> {
    let text = String::from_utf8(STANDARD.decode(header.strip_prefix("Basic ")?).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some(Login {
        user: if user.is_empty() { "default" } else { user }.to_owned(),
        password: password.to_owned(),
    })
}

fn refusal(status: StatusCode, text: &str) -> Refusal {
    (status, format!("{text}\n"))
}

fn with_type(status: StatusCode, content_type: &'static str, body: String) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    let login =
        (status == StatusCode::UNAUTHORIZED).then_some((header::WWW_AUTHENTICATE, "Basic realm=\"Quorate\""));
    let headers = HEADERS.into_iter().chain([(header::CONTENT_TYPE, content_type)]).chain(login);
    answer.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    answer
}
