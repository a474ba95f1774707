//! Decides which answers a client may see over HTTP: the login rule with the settings of this server, and the
//! further checks of a server.

use std::rc::Rc;

use bytes::Bytes;
use quorate_http::header::{HeaderName, ORIGIN};
use quorate_http::{AccessRule, Admission, Answer, Denial, Request, StatusCode};

use super::{commands, text};
use crate::server::Server;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

const NOT_ENCRYPTED: &str = "use https://, or connect through 127.0.0.1 on the machine of this server\n";
const NO_CERTIFICATE: &str =
    "this server runs with --client-ca: use https://, and a browser that has a certificate for clients\n";
const FROM_ELSEWHERE: &str = "a page of another site has sent this request\n";

/// Checks the `Host` header and the encryption.
pub(super) fn admit(server: &Server, request: &Request) -> Result<Admission, Answer> {
    let config = &server.config;
    let own = [config.http_address(), Some(config.client_address()), Some(config.peer_advertise().clone())];
    let hosts = own.into_iter().flatten().map(|address| address.host);
    let rule = AccessRule {
        names: hosts.chain(config.tls_names.iter().cloned()).collect(),
        requires_tls: config.requires_tls(),
        plain_clients: config.plain_clients,
    };
    rule.check(request).map_err(|denial| {
        let why = match denial {
            Denial::UnknownHost => format!(
                "'{}' is not a name of this server. Use its IP address, or add the name to --tls-names\n",
                request.host()
            ),
            Denial::NotEncrypted => NOT_ENCRYPTED.to_owned(),
        };
        text(StatusCode::FORBIDDEN, why)
    })
}

/// If certificates are required, only a client with one may access the database. The TLS handshake checks the
/// certificate, so the connection must be encrypted.
///
/// # Errors
/// The refusal, if the certificate is missing.
pub fn has_certificate(is_required: bool, request: &Request) -> Result<(), Answer> {
    let is_missing = is_required && !request.is_encrypted;
    if is_missing { Err(text(StatusCode::FORBIDDEN, NO_CERTIFICATE)) } else { Ok(()) }
}

/// Refuses cross-site requests. A web page of another site could not read the answer, but without this check
/// the server would still do the work.
///
/// # Errors
/// The refusal, if a page of another site has sent the request.
pub fn comes_from_here(request: &Request) -> Result<(), Answer> {
    let (headers, host) = (&request.head.headers, request.host());
    let is_own = |origin: &str| origin.split_once("://").is_some_and(|(_, origin)| origin == host);
    let has_origin = !headers.contains_key(ORIGIN) || request.header(&ORIGIN).is_some_and(is_own);
    let is_near = !headers.contains_key(&SEC_FETCH_SITE)
        || request.header(&SEC_FETCH_SITE).is_some_and(|site| ["same-origin", "none"].contains(&site));
    if has_origin && is_near { Ok(()) } else { Err(text(StatusCode::FORBIDDEN, FROM_ELSEWHERE)) }
}

/// Checks the login of a client that needs one for the metrics.
pub(super) async fn may_see_metrics(
    server: &Rc<Server>,
    request: &Request,
    admission: Admission,
) -> Result<(), Answer> {
    match admission {
        Admission::Local => Ok(()),
        Admission::NeedsLogin => {
            let info = ["info", "server"].map(|word| Bytes::from_static(word.as_bytes())).to_vec();
            let connection = commands::connect(server, request);
            commands::run(request, connection, &[info]).await.and_then(commands::permission)
        }
    }
}
