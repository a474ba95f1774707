//! Tells clients that they must go to another server.

use std::rc::Rc;
use std::time::Duration;

use quorate_frontend::{ConnectionId, Input, Message};
use tokio::time::{MissedTickBehavior, interval};

use super::effects::tell;
use crate::commands::{maintenance_notices, sentinel};
use crate::server::Server;
use crate::topology::LOOK_EVERY;

/// Updates the topology at regular intervals, and whenever the connection to another server is lost. Runs as
/// long as this server runs.
pub(crate) async fn follow(server: Rc<Server>) {
    let mut looks = interval(LOOK_EVERY);
    // After a pause of this process, the timer ticks only once: the silence of the leader during the pause
    // does not mean that the leader is dead.
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_regular = tokio::select! {
            _ = looks.tick() => true,
            () = server.peers.has_lost.notified() => false,
        };
        look(&server, is_regular);
    }
}

/// Updates the topology, and tells Sentinel clients if they must switch to another master.
pub(crate) fn look(server: &Server, is_regular: bool) {
    if let Some(switch) = server.topology.look(is_regular) {
        push(server, sentinel::switch_messages(server, switch));
    }
}

/// Announces to clients that this server stops after this delay.
pub(crate) fn stop(server: &Server, delay: Duration) {
    push(server, maintenance_notices::stop_messages(server, delay));
}

fn push(server: &Server, messages: Vec<(ConnectionId, Message)>) {
    for (id, message) in messages {
        tell(server, Input::Push(id, message));
    }
}
