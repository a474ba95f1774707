//! Watches how much memory this process has left, so that the data stops growing before the kernel kills the
//! process.

use std::rc::Rc;
use std::time::Duration;

use quorate_replica::Event;
use tokio::time::sleep;

use super::monitor;
use crate::server::Server;
use crate::system_memory::SystemMemory;

/// The shortest and the longest time between two checks of a busy server.
const LOOK_MS_MIN: u64 = 20;
const LOOK_MS_MAX: u64 = 200;
/// A busy server grows by less than this in a millisecond.
pub(crate) const GROWTH_BYTES_PER_MS: u64 = 1 << 20;
/// Time between two checks while the group is idle. The limit from the last check still holds when writes
/// begin.
const RESTING_LOOK_EVERY: Duration = Duration::from_secs(1);

/// Checks the memory as long as the server runs. The replica must be loaded already.
pub(crate) async fn run(server: Rc<Server>) {
    loop {
        let memory = (server.memory_bytes_max() != 0).then(SystemMemory::read);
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
        sleep(if server.replica.is_resting.get() { RESTING_LOOK_EVERY } else { busy_pause(left) }).await;
    }
}

/// The next check must come before the server can have used up the memory that is left. A small container
/// has no reserve for the writes of [`LOOK_MS_MAX`].
fn busy_pause(left_bytes: Option<u64>) -> Duration {
    let lasts_ms = left_bytes.map_or(u64::MAX, |left| left / GROWTH_BYTES_PER_MS);
    Duration::from_millis(lasts_ms.clamp(LOOK_MS_MIN, LOOK_MS_MAX))
}
