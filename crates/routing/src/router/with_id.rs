//! The commands that use the id of the router's client, such as `CLIENT ID` and `CLIENT KILL ID`.

use bytes::Bytes;

use super::{Output, Router};
use crate::client_ids::{ClientId, ClientIds};
use crate::replies::{command, is_error};
use crate::settings::Setting;

impl Router {
    /// Makes the router take its client's id from `ids`, the table that all routers of a proxy share. Must be
    /// called before the first command.
    pub fn share_ids(&mut self, ids: ClientIds) {
        self.id = ClientId::new(ids);
    }

    /// Ends the connection if any client has sent `CLIENT KILL` with the id of this router's client. Must be
    /// called when [`Output::has_killed`] is set.
    pub fn check_killed(&mut self) {
        if self.id.is_killed() {
            self.end();
        }
    }

    /// Performs `CLIENT KILL ID`, or puts the proxy's id of the client into a server's reply. The server has
    /// already checked the syntax of the command and the permission for it.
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

    /// Called before a blocking command, whose server must know the id by which `CLIENT UNBLOCK` names this
    /// client. The id is sent as a setting, so it also reaches the next server after a failure.
    pub(super) fn tell_id_to_servers(&mut self) {
        if let Some(id) = self.id.known() {
            self.settings.add(Setting::Id, || command(&["CLIENT", "SETINFO", "PROXY-ID", &id.to_string()]));
        }
    }
}
