//! Sends keepalives while the main thread applies one long write. Without them, the other servers would
//! consider this server dead.
//!
//! The keepalives stop after a short time, so that a leader whose write never ends loses its leadership. If
//! the whole process or machine is paused, no keepalives are sent.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_raft::{Keepalive, Node};
use quorate_replica::Replica;
use quorate_replica::keepalive::{KEEPALIVES_MS_MAX, KeepaliveMessages};
use quorate_replica::wire::PeerEnvelope;

use super::running_write::RunningWrite;

/// Time between two checks of the running write, and between two keepalives.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The messages that the keepalive thread sends. The main loop keeps them current.
#[derive(Debug, Default)]
pub(crate) struct KeepaliveSlot(Mutex<Option<KeepaliveMessages>>);

impl KeepaliveSlot {
    /// Starts the thread. `say` sends a message at once.
    pub(crate) fn start(
        self: &Arc<Self>,
        running: Arc<RunningWrite>,
        say: impl Fn(&PeerEnvelope) + Send + 'static,
    ) -> std::io::Result<()> {
        let keepalive = Arc::clone(self);
        let speak = move || {
            let mut seen: Option<(_, Instant)> = None;
            let mut lookout = running.lookouts.enlist(LOOK_EVERY);
            loop {
                lookout.pause(|| running.activity());
                let Some(place) = running.place() else {
                    seen = None;
                    continue;
                };
                let Some((_, since)) = seen.filter(|(other, _)| *other == place) else {
                    seen = Some((place, Instant::now()));
                    continue;
                };
                if since.elapsed() < Duration::from_millis(KEEPALIVES_MS_MAX)
                    && let Some(position) = running.position(place)
                {
                    let signs = keepalive.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
                    for envelope in signs.iter().flat_map(|signs| signs.while_applying(position)) {
                        say(&envelope);
                    }
                }
            }
        };
        std::thread::Builder::new().name("keepalive".to_owned()).spawn(speak).map(drop)
    }

    /// Updates the messages after a step of the replica. `known` is the state from which they were last
    /// built.
    pub(crate) fn follow(&self, known: &mut Keepalive, replica: &Replica) {
        let current = replica.raft().map(Node::keepalive).unwrap_or_default();
        if *known != current {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(replica.signs());
            *known = current;
        }
    }
}
