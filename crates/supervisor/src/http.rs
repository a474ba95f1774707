//! The HTTP port of a machine. The health checks are open to all. The console and the metrics follow the
//! rules of a server's HTTP port: other machines need TLS and a login that may run `INFO`. The details of a
//! group come from the port for clients of one of its servers, which checks the user's permissions.

use std::io;
use std::rc::Rc;

use quorate::console::{Contents, comes_from_here, file, has_certificate, run_commands, with_type};
use quorate_client::Login;
use quorate_client::upstream::{SILENCE, Upstream};
use quorate_http::header::{self, HeaderName};
use quorate_http::{
    AccessRule, Admission, Answer, Denial, LocalFuture, Request, Reuse, Site, Socket, StatusCode,
};
use quorate_layout::service::is_alive;
use quorate_resp::Frame;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::supervisor::Supervisor;
use crate::{console, metrics};

/// The most servers that are asked whether a login is valid.
const LOGIN_TRIES_MAX: usize = 4;
/// The most bytes of a server's reply to `INFO server`.
const INFO_BYTES_MAX: usize = 64 << 10;

const TEXT: &str = "text/plain; charset=utf-8";
const ASKS_FOR_LOGIN: (HeaderName, &str) = (header::WWW_AUTHENTICATE, "Basic realm=\"Quorate\"");

/// Listens on the addresses of `--http-listen` and `--metrics-listen`.
pub(crate) async fn start(supervisor: &Rc<Supervisor>) -> anyhow::Result<()> {
    let (site, settings) = (Rc::clone(supervisor), &supervisor.own.settings);
    quorate_http::listen(site, settings.http_listen.as_ref(), settings.metrics_listen.as_ref()).await
}

impl Site for Supervisor {
    fn reuse(&self) -> Reuse {
        Reuse::OneRequest
    }

    fn answer<'a>(&'a self, request: &'a Request) -> LocalFuture<'a, Answer> {
        Box::pin(async { answer(self, request).await.unwrap_or_else(|refusal| refusal) })
    }

    fn refusal(&self, status: StatusCode, why: &'static str) -> Answer {
        with_type(status, TEXT, why.to_owned())
    }

    fn open(&self, stream: TcpStream, is_encrypted: bool) -> LocalFuture<'_, io::Result<Box<dyn Socket>>> {
        let tls = TlsAcceptor::from(self.tls.borrow().for_clients.clone());
        Box::pin(async move {
            let socket: Box<dyn Socket> =
                if is_encrypted { Box::new(tls.accept(stream).await?) } else { Box::new(stream) };
            Ok(socket)
        })
    }
}

async fn answer(supervisor: &Supervisor, request: &Request) -> Result<Answer, Answer> {
    let (content_type, page) = match request.head.uri.path() {
        "/livez" if is_alive(&Vec::from_iter(supervisor.conditions().into_values())) => {
            (TEXT, "alive\n".to_owned())
        }
        "/readyz" => match supervisor.why_not_ready() {
            why if why.is_empty() => (TEXT, "ready\n".to_owned()),
            why => return Err(with_type(StatusCode::SERVICE_UNAVAILABLE, TEXT, why)),
        },
        "/servez" => match supervisor.why_not_serving() {
            "" => (TEXT, "serving\n".to_owned()),
            why => return Err(with_type(StatusCode::SERVICE_UNAVAILABLE, TEXT, why.to_owned())),
        },
        "/metrics" => {
            check(supervisor, request).await?;
            ("text/plain; version=0.0.4; charset=utf-8", metrics::page(supervisor).await)
        }
        "/machines" => {
            check(supervisor, request).await?;
            ("application/json", console::overview(supervisor))
        }
        path if let Some((group, id)) = server_in(path) => return data(supervisor, request, group, id).await,
        path if let Some(file) = file(path, Contents::MachinesAndGroups) => {
            return admit(supervisor, request).map(|_| file);
        }
        _ => {
            return Err(refusal(
                StatusCode::NOT_FOUND,
                "this port serves /, /livez, /readyz, /servez and /metrics",
            ));
        }
    };
    Ok(with_type(StatusCode::OK, content_type, page))
}

/// The group and the node id in a path such as `/groups/2/servers/506644/data`.
fn server_in(path: &str) -> Option<(u8, u64)> {
    let (group, id) = path.strip_prefix("/groups/")?.strip_suffix("/data")?.split_once("/servers/")?;
    Some((group.parse().ok()?, id.parse().ok()?))
}

/// Answers like `/data` of this server. The commands go to its port for clients, as those of the proxy do,
/// and never to the owner's socket, which would allow everything without a login.
async fn data(supervisor: &Supervisor, request: &Request, group: u8, id: u64) -> Result<Answer, Answer> {
    admit(supervisor, request)?;
    comes_from_here(request)?;
    // The server sees only the certificate of this machine.
    has_certificate(supervisor.own.settings.requires_certificate, request)?;
    let map = supervisor.map();
    let Some(place) = map.groups.get(&group).and_then(|known| known.members.get(&id)) else {
        return Err(refusal(StatusCode::NOT_FOUND, &format!("group {group} has no server on that machine")));
    };
    let tls = Some(supervisor.tls.borrow().to_servers.clone().into());
    let upstream = Upstream::new(Vec::new(), tls, None);
    let connection = async {
        let opened = upstream.connect(&place.client.as_str().into()).await?;
        opened.map_err(|refusal| io::Error::other(refusal.text))
    };
    run_commands(request, connection).await
}

/// Fails unless this client may see the figures of the cluster.
async fn check(supervisor: &Supervisor, request: &Request) -> Result<(), Answer> {
    let admission = admit(supervisor, request)?;
    comes_from_here(request)?;
    match admission {
        Admission::Local => Ok(()),
        Admission::NeedsLogin => {
            check_login(supervisor, request.login().map(|(user, password)| Login { user, password })).await
        }
    }
}

/// Checks the `Host` header and the encryption, and that the servers can tell this client from a local one.
fn admit(supervisor: &Supervisor, request: &Request) -> Result<Admission, Answer> {
    let (name, settings) = (&supervisor.own.name, &supervisor.own.settings);
    let hosts = settings.http_listen.iter().chain(&settings.metrics_listen).map(|address| &address.host);
    let rule = AccessRule {
        names: hosts.chain([name]).chain(&settings.tls_names).cloned().collect(),
        requires_tls: settings.requires_tls,
        plain_clients: settings.plain_clients,
    };
    let why = match rule.check(request) {
        // The servers would take this process for a local client, who needs no password.
        Ok(Admission::NeedsLogin) if settings.listen.is_loopback() => {
            "other machines cannot log in, because --listen is a loopback address"
        }
        Ok(admission) => return Ok(admission),
        Err(Denial::UnknownHost) => &format!(
            "'{}' is not a name of this machine. Use its IP address, or add the name to --tls-names",
            request.host()
        ),
        Err(Denial::NotEncrypted) => "use https://, or connect through 127.0.0.1 on this machine",
    };
    Err(refusal(StatusCode::FORBIDDEN, why))
}

/// Lets a server check the login, because only the servers know the users.
async fn check_login(supervisor: &Supervisor, login: Option<Login>) -> Result<(), Answer> {
    let (map, own) = (supervisor.map(), supervisor.own.id);
    let mut members: Vec<_> = map.groups.values().flat_map(|group| &group.members).collect();
    members.sort_by_key(|(id, _)| **id != own);
    // One server of each machine is enough. The certificate proves that it belongs to this cluster.
    members.dedup_by_key(|(id, _)| **id);
    let tls = Some(supervisor.tls.borrow().to_servers.clone().into());
    let upstream = Upstream::new(Vec::new(), tls, login);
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
            Some("NOAUTH" | "WRONGPASS") => {
                return Err(refusal(StatusCode::UNAUTHORIZED, &text).with(&[ASKS_FOR_LOGIN]));
            }
            Some("NOPERM") => return Err(refusal(StatusCode::FORBIDDEN, &text)),
            Some(_) | None => {}
        }
    }
    Err(refusal(StatusCode::SERVICE_UNAVAILABLE, "no server can check the login now"))
}

fn refusal(status: StatusCode, text: &str) -> Answer {
    with_type(status, TEXT, format!("{text}\n"))
}
