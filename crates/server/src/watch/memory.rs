//! Watches how much memory this process has left, so that the data stops growing before the kernel ends it.

use std::rc::Rc;
use std::time::Duration;

use quorate_replica::Event;
use tokio::time::sleep;

use super::monitor;
use crate::config::memory::left_bytes;
use crate::server::Server;

/// In this time, a busy server grows by far less than what it keeps free.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Runs as long as the server does. It must have a replica.
pub(crate) async fn run(server: Rc<Server>) {
    loop {
        let left = left_bytes().filter(|_| server.settings.memory_bytes_max.get() != 0);
        let before = server.process.memory_left.replace(left);
        server.inbox.event(Event::MemoryLeft(left));
        // The next regular report could be too late.
        if left.zip(before).is_some_and(|(left, before)| left < before / 2) {
            monitor::report(&server);
        }
        sleep(LOOK_EVERY).await;
    }
}
