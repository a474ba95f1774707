//! Every request gets a reply in time if its connection and its server live, even if the reply only says that
//! the outcome is unknown (`docs/guides/guarantees.md`). Time is counted in ticks of the server's own timer,
//! so a paused server is not late.

use super::{Violation, violation};
use crate::world::host::Accepted;
use crate::world::network::HostIndex;

/// The most ticks that a request may wait. The server's own limit is 5 s. But a read that has waited for 5 s
/// can be attached to a later write on its connection, and then waits for another 5 s. A tick is 10 ms.
const TICKS_MAX: u64 = 1_050;

pub fn check(host: HostIndex, ticks: u64, connection: u64, accepted: &Accepted) -> Result<(), Violation> {
    let Some(asked_tick) = accepted.asked_ticks.front() else { return Ok(()) };
    let waited = ticks - asked_tick;
    if waited <= TICKS_MAX {
        return Ok(());
    }
    let tag = accepted.answered + 1;
    let details =
        format!("n{} has not answered #{tag} of connection {connection} for {waited} ticks", host + 1);
    violation("every request is answered", details)
}
