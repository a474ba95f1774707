//! The temporary credentials of a role, which are renewed before they expire.
//!
//! They are requested only at an address that a variable names. There is no default address, so a token never
//! goes to a host that the operator has not chosen.

use std::net::IpAddr;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use jiff::{SignedDuration, Timestamp};
use quorate_basis::text_file;
use rusty_s3::Credentials;
use serde_json::Value;
use ureq::Agent;
use ureq::http::Uri;
use ureq::http::header::AUTHORIZATION;

use super::{SILENCE_MAX, agent, element, variable};

const WEB_TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const STS_URL: &str = "AWS_ENDPOINT_URL_STS";
const CONTAINER_URL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const CONTAINER_PATH: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
const CONTAINER_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
/// The longest time for a request, including its answer.
const REQUEST_WAIT: Duration = Duration::from_secs(10);
const PLAIN_ERROR_BYTES_MAX: usize = 500;
const ANSWER_BYTES_MAX: u64 = 64 << 10;
/// The shortest time between two renewals of valid credentials.
const RENEWAL_PAUSE_MIN: SignedDuration = SignedDuration::from_secs(1);

/// The service that issues the credentials.
enum Issuer {
    /// The Security Token Service (STS), which exchanges the token in a file for credentials.
    WebIdentity { token_file: String, role: String },
    /// An agent near the container, as with EKS Pod Identity.
    Container,
}

struct Lease {
    credentials: Credentials,
    expires: Timestamp,
    renew_at: Timestamp,
}

pub(super) struct Role {
    issuer: Issuer,
    url: Uri,
    agent: Agent,
    lease: Mutex<Option<Lease>>,
}

impl Role {
    /// The role that the environment describes, if any. Sends no request.
    pub(super) fn from_variables() -> anyhow::Result<Option<Self>> {
        let (issuer, url) = if let Some(token_file) = variable(WEB_TOKEN_FILE) {
            let role = variable("AWS_ROLE_ARN")
                .with_context(|| format!("{WEB_TOKEN_FILE} is set, but no role: set AWS_ROLE_ARN"))?;
            let url = url_in(STS_URL)?.with_context(|| {
                format!(
                    "{WEB_TOKEN_FILE} is set, but no address at which to exchange the token: set {STS_URL}, for \
                     example to https://sts.REGION.amazonaws.com"
                )
            })?;
            (Issuer::WebIdentity { token_file, role }, url)
        } else if let Some(url) = url_in(CONTAINER_URL)? {
            // ECS sets only the path, and an image without a shell cannot join two variables.
            let path = variable(CONTAINER_PATH).filter(|_| url.path() == "/");
            let joined = path.map(|path| format!("{url}{}", path.trim_start_matches('/')).parse());
            (Issuer::Container, joined.transpose().context(CONTAINER_PATH)?.unwrap_or(url))
        } else if variable(CONTAINER_PATH).is_some() {
            bail!("{CONTAINER_PATH} names no host: set {CONTAINER_URL} to the URL of the host");
        } else {
            return Ok(None);
        };
        if crosses_network_unencrypted(&url) {
            quorate_tool::complain(&format!(
                "warning: {url} gets the role's token without encryption: use https://"
            ));
        }
        Ok(Some(Self { issuer, url, agent: agent(SILENCE_MAX), lease: Mutex::new(None) }))
    }

    /// Returns valid credentials. If a renewal fails, the earlier credentials serve until they expire.
    pub(super) fn credentials(&self) -> anyhow::Result<Credentials> {
        let mut lease = self.lease.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lease) = lease.as_ref().filter(|lease| Timestamp::now() < lease.renew_at) {
            return Ok(lease.credentials.clone());
        }
        let issued = self.request().map_err(|error| {
            let name = match self.issuer {
                Issuer::WebIdentity { .. } => STS_URL,
                Issuer::Container => CONTAINER_URL,
            };
            anyhow!("no credentials for the role from {} ({name}): {error:#}", self.url)
        });
        let now = Timestamp::now();
        let (credentials, expires) = match (issued, lease.take()) {
            (Ok(issued), _) => issued,
            (Err(error), Some(Lease { credentials, expires, .. })) if now < expires => {
                quorate_tool::complain(&format!("warning: {error}. The present ones expire at {expires}"));
                (credentials, expires)
            }
            (Err(error), _) => return Err(error),
        };
        // The second half of the remaining time is left for further attempts.
        let renew_at = now + (now.duration_until(expires) / 2).max(RENEWAL_PAUSE_MIN);
        *lease = Some(Lease { credentials: credentials.clone(), expires, renew_at });
        Ok(credentials)
    }

    /// Drops credentials that the store has refused, unless another thread has renewed them already.
    pub(super) fn forget(&self, refused: &Credentials) {
        let mut lease = self.lease.lock().unwrap_or_else(PoisonError::into_inner);
        lease.take_if(|lease| lease.credentials == *refused);
    }

    /// Returns new credentials, and the time at which they expire. Kubernetes replaces the files with tokens,
    /// so each request reads them again.
    fn request(&self) -> anyhow::Result<(Credentials, Timestamp)> {
        let mut answer = match &self.issuer {
            Issuer::WebIdentity { token_file, role } => {
                let session = variable("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "quorate".to_owned());
                let token = read_token(WEB_TOKEN_FILE, token_file)?;
                self.agent.post(&self.url).config().timeout_global(Some(REQUEST_WAIT)).build().send_form([
                    ("Action", "AssumeRoleWithWebIdentity"),
                    ("Version", "2011-06-15"),
                    ("RoleArn", role.as_str()),
                    ("RoleSessionName", session.as_str()),
                    ("WebIdentityToken", token.as_str()),
                ])?
            }
            Issuer::Container => {
                // An HTTP proxy could not reach the agent, and would see the token.
                let config = self.agent.get(&self.url).config().proxy(None);
                let request = config.timeout_global(Some(REQUEST_WAIT)).build();
                let token =
                    variable(CONTAINER_TOKEN_FILE).map(|file| read_token(CONTAINER_TOKEN_FILE, &file));
                match token.transpose()?.or_else(|| variable("AWS_CONTAINER_AUTHORIZATION_TOKEN")) {
                    Some(token) => request.header(AUTHORIZATION, token).call()?,
                    None => request.call()?,
                }
            }
        };
        let text = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_string()?;
        let json: Value = serde_json::from_str(&text).unwrap_or_default();
        // STS answers in XML, and an agent in JSON. No error shows the whole answer: it may hold a secret.
        let field = |name: &str| json[name].as_str().or_else(|| element(&text, name)).map(str::trim);
        if !answer.status().is_success() {
            let said = ["Code", "code", "Message", "message"].into_iter().filter_map(field);
            // EKS Pod Identity explains an error in plain text.
            let is_plain = |line: &&str| line.len() <= PLAIN_ERROR_BYTES_MAX && !line.contains(['<', '{']);
            let said = said.chain(text.trim().lines().next().filter(is_plain));
            let said: Vec<_> =
                [answer.status().to_string()].into_iter().chain(said.map(str::to_owned)).collect();
            bail!("{}", said.join(": ").replace(char::is_control, " "));
        }
        let needed = |name: &str| field(name).with_context(|| format!("the answer lacks {name}"));
        let (key, secret) = (needed("AccessKeyId")?, needed("SecretAccessKey")?);
        let token = needed("SessionToken").or_else(|_| needed("Token"))?;
        let expires = needed("Expiration")?.parse().ok().context("Expiration in the answer is not a time")?;
        Ok((Credentials::new_with_token(key, secret, token), expires))
    }
}

/// The agents of ECS and EKS run on the same machine, at link-local or unique local addresses.
fn crosses_network_unencrypted(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = match host.parse() {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_loopback() || address.segments()[..2] == [0xfd00, 0xec2],
        Err(_) => host == "localhost",
    };
    url.scheme_str() == Some("http") && !is_local
}

/// The URL in this variable; `None` if the variable is not set.
fn url_in(name: &str) -> anyhow::Result<Option<Uri>> {
    let Some(text) = variable(name) else { return Ok(None) };
    let url = text.parse().ok().filter(|url: &Uri| matches!(url.scheme_str(), Some("http" | "https")));
    url.map(Some)
        .with_context(|| format!("{name} is {text}: write a URL that begins with https:// or http://"))
}

fn read_token(variable: &str, file: &str) -> anyhow::Result<String> {
    let text = text_file::read(Path::new(file)).with_context(|| format!("{variable} {file}"))?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_expected_only_on_this_machine() {
        let crosses = |url: &str| crosses_network_unencrypted(&url.parse().unwrap());
        assert!(crosses("http://agent.example/") && crosses("http://192.0.2.1:80/"));
        assert!(
            !["https://agent.example/", "http://[::1]:80/", "http://localhost/"].into_iter().any(crosses)
        );
    }
}
