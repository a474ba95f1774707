//! Every request gets a reply in time if its connection and its server live, even if the reply only says that
//! the outcome is unknown (`docs/guides/guarantees.md`). Time is counted in ticks of the server's own timer,
//! so a paused server is not late.

use quorate_replica::replica::TRANSIT_TIMEOUT_FACTOR;

use super::{Violation, violation};
use crate::run::flags::Flags;
use crate::world::host::Accepted;
use crate::world::network::HostIndex;

/// The most ticks that a request may wait. The server's own limit is 5 s. But a read that has waited for 5 s
/// can be attached to a later write on its connection, and then waits for another 5 s. A tick is 10 ms.
const TICKS_MAX: u64 = 1_050;

pub fn check(
    host: HostIndex,
    ticks: u64,
    (connection, accepted): (u64, &Accepted),
    flags: &Flags,
) -> Result<(), Violation> {
    let Some(asked_tick) = accepted.asked_ticks.front() else { return Ok(()) };
    let waited = ticks - asked_tick;
    let factor = flags.link_bytes_per_second.map_or(1, |_| TRANSIT_TIMEOUT_FACTOR);
    if waited <= factor * TICKS_MAX {
        return Ok(());
    }
    let tag = accepted.answered + 1;
    let details =
        format!("n{} has not answered #{tag} of connection {connection} for {waited} ticks", host + 1);
    violation("every request is answered", details)
}
