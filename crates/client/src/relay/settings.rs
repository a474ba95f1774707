//! Settings are the commands that configure a connection, such as `SELECT`, `HELLO` and `AUTH`. The relay
//! remembers them, and begins every new connection with them.

use bytes::Bytes;

use super::request::{Request, Role, words};
use super::{Output, Relay};

const CACHING: &[u8] = b"*3\r\n$6\r\nCLIENT\r\n$7\r\nCACHING\r\n$3\r\nYES\r\n";

/// A command that every new connection begins with.
#[derive(Debug)]
pub(super) struct Setting {
    name: Vec<u8>,
    pub(super) bytes: Bytes,
    is_login: bool,
}

impl Relay {
    /// Whether the client has sent its own login, with `AUTH` or `HELLO`.
    #[must_use]
    pub fn has_login(&self) -> bool {
        self.settings.iter().any(|setting| setting.is_login)
    }

    /// The words of the client's latest `AUTH` or `HELLO … AUTH` that a server has accepted. Empty if there
    /// is none.
    #[must_use]
    pub fn login(&self) -> Vec<Bytes> {
        let latest = self.settings.iter().rfind(|setting| setting.is_login);
        // The words are copied, because a slice would keep the whole input in memory.
        latest.iter().flat_map(|setting| words(&setting.bytes)).map(Bytes::copy_from_slice).collect()
    }

    /// Whether the client has sent `CLIENT SETINFO`.
    #[must_use]
    pub fn has_library_name(&self) -> bool {
        self.settings.iter().any(|setting| setting.name.starts_with(b"client setinfo"))
    }

    /// Whether the client has chosen RESP3, so that it can read push messages.
    #[must_use]
    pub fn knows_messages(&self) -> bool {
        let hello = self.settings.iter().rfind(|setting| setting.name.starts_with(b"hello"));
        hello.is_some_and(|setting| words(&setting.bytes).nth(1) == Some(b"3"))
    }

    /// Whether the client caches keys, so that it must receive every invalidation.
    pub(super) fn caches(&self) -> bool {
        self.settings.iter().any(|setting| setting.name.starts_with(b"client tracking"))
    }

    /// Sends the settings on a new connection, and returns their number. Without `CLIENT CACHING YES`, the
    /// client would cache the reply to its next command, and get no invalidation for it.
    pub(super) fn send_settings<R>(&self, out: &mut Output<R>) -> usize {
        self.settings.iter().for_each(|setting| out.server.extend_from_slice(&setting.bytes));
        if self.caches_next {
            out.server.extend_from_slice(CACHING);
        }
        self.settings.len() + usize::from(self.caches_next)
    }

    /// Notes that this command has run. If the command is a setting, every later connection begins with it.
    pub(super) fn remember(&mut self, request: &Request, is_in_transaction: bool) {
        let Role::Setting { is_login } = request.role else { return };
        // `HELLO` without arguments changes nothing, so it must not replace the chosen protocol.
        if words(&request.bytes).nth(1).is_none() {
            return;
        }
        if is_in_transaction && request.selects_no_database() {
            return;
        }
        let setting = Setting { name: request.setting(), bytes: request.bytes.clone(), is_login };
        if setting.name == b"client tracking off" {
            self.settings.retain(|other| !other.name.starts_with(b"client tracking"));
            return;
        }
        if is_login {
            // A session belongs to one user, so the commands after a login need another session. The server
            // counts in the earlier session until the next `SESSION USE`, so no other relay may continue it.
            self.end_session(false);
        }
        if setting.name == b"hello auth" {
            // `HELLO … AUTH` replaces both the protocol and the login.
            self.settings.retain(|other| other.name != b"hello" && other.name != b"auth");
        }
        match self.settings.iter_mut().find(|other| other.name == setting.name) {
            Some(other) => *other = setting,
            None => self.settings.push(setting),
        }
        // A subscriber that has returned to RESP2 cannot repeat `SESSION USE`.
        self.is_counted &= !self.is_restricted();
    }
}
