//! Watches how much memory this process has left, so that the data stops growing before the kernel kills the
//! process.

use std::rc::Rc;
use std::time::Duration;

use quorate_replica::Event;
use tokio::time::sleep;

use super::monitor;
use crate::server::Server;
use crate::system_memory::SystemMemory;

/// Time between two checks. In this time, a busy server grows by far less than the memory that it keeps free.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Time between two checks while the group is idle. The limit from the last check still holds when writes
/// begin.
const RESTING_LOOK_EVERY: Duration = Duration::from_secs(1);

/// Checks the memory as long as the server runs. The replica must be loaded already.
pub(crate) async fn run(server: Rc<Server>) {
    loop {
        let memory = (server.settings.memory_bytes_max.get() != 0).then(SystemMemory::read);
        // The servers of the other groups on this machine see the same free memory, and may all grow at the
        // same time.
        let left = memory
            .as_ref()
            .and_then(SystemMemory::left_bytes)
            .map(|left| left / u64::from(server.process.groups_here.get()));
        server.process.memory_shortage.replace(memory.and_then(|memory| memory.shortage()));
        let before = server.process.memory_left.replace(left);
        server.inbox.event(Event::MemoryLeft(left));
        // If the free memory has halved, tell the other servers at once. The next regular report could be too
        // late.
        if left.zip(before).is_some_and(|(left, before)| left < before / 2) {
            monitor::report(&server);
        }
        sleep(if server.replica.is_resting.get() { RESTING_LOOK_EVERY } else { LOOK_EVERY }).await;
    }
}
