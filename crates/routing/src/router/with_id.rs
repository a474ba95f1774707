//! What the router does with the id of its client.

use bytes::Bytes;

use super::{Output, Router};
use crate::client_ids::{ClientId, ClientIds};
use crate::replies::{command, is_error};
use crate::settings::Setting;

impl Router {
    /// Takes the id of its client from this table, which all routers of a proxy share. Must be called before
    /// the first command.
    pub fn share_ids(&mut self, ids: ClientIds) {
        self.id = ClientId::new(ids);
    }

    /// Ends the connection if a client has sent `CLIENT KILL` with its id. See [`Output::has_killed`].
    pub fn check_killed(&mut self) {
        if self.id.is_killed() {
            self.end();
        }
    }

    /// What the client gets for this reply of a server. The server has checked the syntax of the command and
    /// the permission for it.
    pub(super) fn with_id(&mut self, words: &[Bytes], reply: Bytes, out: &mut Output) -> Bytes {
        if is_error(&reply) {
            return reply;
        }
        if self.id.kill(words) {
            out.has_killed = true;
            return Bytes::from_static(b":1\r\n");
        }
        self.id.put_into(words, &reply).unwrap_or(reply)
    }

    /// The next command may wait for an element, so its server must know the id with which `CLIENT UNBLOCK`
    /// names this client. As a setting, the id also reaches the next server if that one fails.
    pub(super) fn tell_id_to_servers(&mut self) {
        if let Some(id) = self.id.known() {
            self.settings.add(Setting::Id, || command(&["CLIENT", "SETINFO", "PROXY-ID", &id.to_string()]));
        }
    }
}
