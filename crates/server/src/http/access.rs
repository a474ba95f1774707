//! Decides which answers a client may see over HTTP. The rules are those of the port for clients: other
//! machines need TLS and a login.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hyper::header::{AUTHORIZATION, HOST, HeaderName, ORIGIN};
use hyper::{HeaderMap, StatusCode};
use quorate_basis::address::Address;

use super::{Answer, commands, text};
use crate::commands::identity::is_local;
use crate::config::ServeConfig;
use crate::server::Server;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

const NOT_ENCRYPTED: &str = "use https://, or connect through 127.0.0.1 on the machine of this server\n";
const NO_CERTIFICATE: &str =
    "this server runs with --client-ca: use https://, and a browser that has a certificate for clients\n";
const FROM_ELSEWHERE: &str = "a page of another site has sent this request\n";

/// The client that sent a request.
pub(super) struct Visitor<'a> {
    pub(super) client: SocketAddr,
    pub(super) is_encrypted: bool,
    pub(super) headers: &'a HeaderMap,
}

impl Visitor<'_> {
    pub(super) fn is_local(&self) -> bool {
        is_local(self.client)
    }

    /// Checks the `Host` header and the encryption. A web page can point any name at the address of this
    /// server (DNS rebinding), so the name must belong to this server.
    pub(super) fn check(&self, server: &Server) -> Result<(), String> {
        let config = &server.config;
        let host = self.text(&HOST).unwrap_or_default();
        if !is_known(name(host), config) {
            return Err(format!(
                "'{host}' is not a name of this server. Use its IP address, or add the name to --tls-names\n"
            ));
        }
        let needs_tls = !self.is_local() && (config.requires_tls() || !config.plain_clients);
        if needs_tls && !self.is_encrypted { Err(NOT_ENCRYPTED.to_owned()) } else { Ok(()) }
    }

    /// With `--client-ca`, only a client with a certificate may access the database. The TLS handshake checks
    /// the certificate, so the connection must be encrypted.
    pub(super) fn has_certificate(&self, server: &Server) -> Result<(), Answer> {
        let is_missing = server.config.client_ca.is_some() && !self.is_encrypted;
        if is_missing { Err(text(StatusCode::FORBIDDEN, NO_CERTIFICATE)) } else { Ok(()) }
    }

    /// Refuses cross-site requests. A web page of another site could not read the answer, but without this
    /// check the server would still do the work.
    pub(super) fn comes_from_here(&self) -> Result<(), Answer> {
        let host = self.text(&HOST).unwrap_or_default();
        let is_own = |origin: &str| origin.split_once("://").is_some_and(|(_, origin)| origin == host);
        let has_origin = !self.headers.contains_key(ORIGIN) || self.text(&ORIGIN).is_some_and(is_own);
        let is_near = !self.headers.contains_key(&SEC_FETCH_SITE)
            || self.text(&SEC_FETCH_SITE).is_some_and(|site| ["same-origin", "none"].contains(&site));
        if has_origin && is_near { Ok(()) } else { Err(text(StatusCode::FORBIDDEN, FROM_ELSEWHERE)) }
    }

    /// A client on another machine needs the permission for `INFO`, which shows the same figures as the
    /// metrics.
    pub(super) async fn may_see_metrics(&self, server: &Rc<Server>) -> Result<(), Answer> {
        if self.is_local() {
            return Ok(());
        }
        let info = ["info", "server"].map(|word| Bytes::from_static(word.as_bytes())).to_vec();
        commands::run(server, self, &[info]).await.and_then(commands::permission)
    }

    /// The name and the password that the client has sent.
    pub(super) fn login(&self) -> Option<(String, String)> {
        let encoded = self.text(&AUTHORIZATION)?.strip_prefix("Basic ")?;
        let login = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
        let (user, password) = login.split_once(':')?;
        let user = if user.is_empty() { "default" } else { user };
        Some((user.to_owned(), password.to_owned()))
    }

    fn text(&self, header: &HeaderName) -> Option<&str> {
        self.headers.get(header)?.to_str().ok()
    }
}

/// The host without its port.
fn name(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => name,
        _ => host,
    }
}

/// Whether this host name belongs to this server. A literal IP address is always accepted, because DNS cannot
/// redirect it.
fn is_known(name: &str, config: &ServeConfig) -> bool {
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let own = [config.http_address(), Some(config.client_address()), Some(config.peer_advertise().clone())];
    let names = own.iter().flatten().map(|Address { host, .. }| host).chain(&config.tls_names);
    is_address || name == "localhost" || names.into_iter().any(|own| own.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_not_part_of_the_name() {
        for (host, expected) in
            [("a:1", "a"), ("a", "a"), ("[::1]:80", "[::1]"), ("[::1]", "[::1]"), ("", "")]
        {
            assert_eq!(name(host), expected);
        }
    }
}
