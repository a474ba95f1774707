//! How a proxy hears of a split: it asks a server of the parent with `GROUP`. The real proxy does that with
//! each health check and each new connection. This model often asks much later, because no guarantee may
//! depend on the time.

use bytes::BytesMut;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};

use super::network::{Network, Process, Socket};
use crate::world::schedule::{Micros, SECOND};

/// The longest time between two questions for which no refusal has asked.
const PAUSE_MAX: Micros = 20 * SECOND;

/// The questions of one proxy to one group.
#[derive(Default)]
pub(super) struct Scout {
    /// The connection of the question in flight, and what has arrived on it.
    asked: Option<(Socket, BytesMut)>,
    /// When the next question is sent.
    next_at: Micros,
}

impl Scout {
    /// Asks at once, because the group has refused a command.
    pub(super) fn hurry(&mut self) {
        if self.asked.is_none() {
            self.next_at = 0;
        }
    }

    /// Returns the number of groups if the server has just reported it.
    pub(super) fn work(&mut self, (proxy, server): (Process, Process), network: &mut Network) -> Option<u8> {
        if network.now() >= self.next_at {
            self.asked.take().into_iter().for_each(|(socket, _)| network.close(socket));
            self.next_at = network.now() + SECOND;
            let (socket, mut question) = (network.connect(proxy, server, false)?, BytesMut::new());
            encode_command(&mut question, &["GROUP"]);
            network.send(socket, &mut question);
            self.asked = Some((socket, BytesMut::new()));
        }
        let (socket, input) = self.asked.as_mut()?;
        // If the server has died, the next question follows soon.
        let _ = network.receive(*socket, input);
        let Ok(Some(Frame::Integer(groups))) = ReplyDecoder::new(ReplyLimits::default()).decode(input) else {
            return None;
        };
        network.close(*socket);
        (self.asked, self.next_at) = (None, network.now() + network.prng.below(PAUSE_MAX));
        groups.try_into().ok()
    }
}
