//! The credentials for an S3 object store: from the environment, from the file that the AWS tools use, or
//! else from a role. The file is read again if the store refuses the credentials, because another program may
//! have renewed them.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use anyhow::Context as _;
use quorate_basis::settings::{password_doubt, password_variable, unquoted};
use quorate_basis::text_file;
use rusty_s3::Credentials;

use super::role::Role;
use super::variable;

/// Errors of a store that other credentials may avoid.
const REFUSED: [&str; 7] = [
    "AccessDenied",
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidSecurity",
    "InvalidToken",
    "SignatureDoesNotMatch",
    "TokenRefreshRequired",
];

/// The credentials that were read last. Clones share them.
#[derive(Clone)]
pub(super) enum CurrentCredentials {
    Keys(Arc<Mutex<Credentials>>),
    Role(Arc<Role>),
}

impl CurrentCredentials {
    /// A tool opens a location for each group and file. They all share one role, and print a warning only
    /// once.
    pub(super) fn read() -> anyhow::Result<Self> {
        static SHARED: OnceLock<CurrentCredentials> = OnceLock::new();
        let found = SHARED.get().cloned().map_or_else(Self::find, Ok)?;
        Ok(SHARED.get_or_init(|| found).clone())
    }

    fn find() -> anyhow::Result<Self> {
        let Some(credentials) = read()? else {
            let role = Role::from_variables()?.context(
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or name a file with credentials in AWS_SHARED_CREDENTIALS_FILE. \
                 A role needs AWS_WEB_IDENTITY_TOKEN_FILE or AWS_CONTAINER_CREDENTIALS_FULL_URI",
            )?;
            return Ok(Self::Role(Arc::new(role)));
        };
        // Warn about a suspicious secret, because the store would only say that the signature is wrong.
        let secret = credentials.secret();
        let comment = || {
            (without_comment(secret) != secret)
                .then(|| "a comment follows it on its line, and counts as a part of it".to_owned())
        };
        if let Some(doubt) = password_doubt(secret).or_else(comment) {
            quorate_tool::complain(&format!("warning: the secret access key of AWS: {doubt}"));
        }
        Ok(Self::Keys(Arc::new(Mutex::new(credentials))))
    }

    /// Fails if a role has no valid credentials, and gets none.
    pub(super) fn get(&self) -> anyhow::Result<Credentials> {
        match self {
            Self::Keys(keys) => Ok(keys.lock().unwrap_or_else(PoisonError::into_inner).clone()),
            Self::Role(role) => role.credentials(),
        }
    }

    /// Reads the credentials again after the store has refused `refused` with this error code. Returns
    /// whether the next request may have other credentials.
    pub(super) fn may_change(&self, refused: &Credentials, code: &str) -> bool {
        if !REFUSED.contains(&code) {
            return false;
        }
        match self {
            Self::Keys(keys) => {
                let mut keys = keys.lock().unwrap_or_else(PoisonError::into_inner);
                if let Ok(Some(new)) = read() {
                    *keys = new;
                }
                *keys != *refused
            }
            Self::Role(role) => {
                role.forget(refused);
                // New credentials of a role have the same permissions, so the request is not repeated.
                code != "AccessDenied"
            }
        }
    }
}

/// `None` if there are neither keys in the environment nor a file, or if a role replaces the default profile.
fn read() -> anyhow::Result<Option<Credentials>> {
    let [key, secret, token] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]
        .map(|name| password_variable(name).filter(|value| !value.trim().is_empty()));
    if let (Some(key), Some(secret)) = (key, secret) {
        return Ok(Some(credentials(&key, &secret, token.as_deref())));
    }
    let own = variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
    let usual = || Some(PathBuf::from(variable("HOME")?).join(".aws/credentials"));
    let path = own.clone().or_else(usual).filter(|path| own.is_some() || path.exists());
    let Some(path) = path else { return Ok(None) };
    let text = text_file::read(&path).with_context(|| path.display().to_string())?;
    let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    let found = parse(&text, &profile);
    if found.is_none() && variable("AWS_PROFILE").is_none() && Role::from_variables()?.is_some() {
        return Ok(None);
    }
    found.map(Some).with_context(|| {
        format!("{}: [{profile}] has no aws_access_key_id and aws_secret_access_key", path.display())
    })
}

/// The credentials in the section of this profile.
fn parse(text: &str, profile: &str) -> Option<Credentials> {
    let is_head = |line: &&str| line.starts_with('[');
    // Concatenated files can have a byte order mark in the middle, which would hide the start of a section.
    let mut lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim()).skip_while(|line| {
        let name = line.strip_prefix('[').and_then(|line| line.split(']').next());
        name.is_none_or(|name| name.trim() != profile)
    });
    lines.next()?;
    let fields: Vec<_> = lines
        .take_while(|line| !is_head(line))
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.trim(), value.trim()))
        .filter(|(_, value)| !value.is_empty())
        .collect();
    let field =
        |name| fields.iter().find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| *value);
    Some(credentials(
        field("aws_access_key_id")?,
        field("aws_secret_access_key")?,
        field("aws_session_token"),
    ))
}

/// Builds the credentials, and removes quotes. Quotes can be a part of a secret, but not of a key id. So the
/// id shows whether the values were written in quotes.
fn credentials(key: &str, secret: &str, token: Option<&str>) -> Credentials {
    let (key, token) = (without_comment(key), token.map(without_comment));
    let has_quotes = unquoted(key) != key.trim();
    let secret = if has_quotes { unquoted(secret) } else { secret };
    match token.map(unquoted).filter(|token| !token.is_empty()) {
        Some(token) => Credentials::new_with_token(unquoted(key), secret, token),
        None => Credentials::new(unquoted(key), secret),
    }
}

/// Removes a comment after a value, which some AWS tools allow.
fn without_comment(value: &str) -> &str {
    let is_start = |(at, _): &(usize, &str)| value[..*at].ends_with(char::is_whitespace);
    value.match_indices(['#', ';']).find(is_start).map_or(value, |(at, _)| &value[..at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_profile_has_its_credentials() {
        let text = "# aws_access_key_id = no\n[default]\naws_access_key_id = a\naws_secret_access_key=b=\n\n[ job ]\r\n\
                    aws_access_key_id=c\r\naws_secret_access_key = d\r\naws_session_token = e\r\n[broken]\naws_access_key_id = f\n";
        assert_eq!(parse(text, "default"), Some(Credentials::new("a", "b=")));
        assert_eq!(parse(text, "job"), Some(Credentials::new_with_token("c", "d", "e")));
        assert_eq!((parse(text, "broken"), parse(text, "missing")), (None, None));
    }

    #[test]
    fn credentials_are_read_as_people_write_them() {
        let text = "[default]\nAWS_ACCESS_KEY_ID = \"a\"\nAws_Secret_Access_Key='b'\n\u{feff}[job]\naws_access_key_id=c # new\n\
                    aws_secret_access_key=\"d\"\nAWS_SESSION_TOKEN=e\n";
        assert_eq!(parse(text, "default"), Some(Credentials::new("a", "b")));
        assert_eq!(parse(text, "job"), Some(Credentials::new_with_token("c", "\"d\"", "e")));
    }
}
