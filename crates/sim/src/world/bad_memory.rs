//! A server with bad memory: some of its messages contain values that no healthy server sends. The other
//! servers must drop those messages.

use bytes::Bytes;
use quorate_raft::{Body, LogSlice, Message, Payload, Term};
use quorate_replica::wire::{PeerEnvelope, PeerMessage};

use crate::world::network::HostIndex;
use crate::world::{Phase, World};

/// The server whose memory is bad. The cluster must have at least three servers.
const HOST: HostIndex = 0;

impl World {
    /// Changes a message of this server, with the probability in the options.
    pub(crate) fn spoil(&mut self, host: HostIndex, envelope: &mut PeerEnvelope) {
        let probability = self.options.faults.flags.impossible_values;
        if host != HOST || self.phase != Phase::Faulty || !self.random.faults.chance(probability) {
            return;
        }
        let PeerMessage::Raft(Message { term, body }) = &mut envelope.message else { return };
        if let Body::HeartbeatReply { clock, .. } = body {
            clock.wall = u64::MAX;
        } else if let Body::Append { run, .. } = body {
            let mut entries = run.entries().to_vec();
            if let Some(last) = entries.last_mut() {
                last.payload = Payload::Data(Bytes::from_static(b"not an entry"));
            }
            *run = LogSlice::parse(run.base(), entries).expect("the positions are the same");
        } else {
            *term = Term(u64::MAX);
        }
    }
}
