//! Servers compare their states, and a server that differs from the majority stops serving
//! (`docs/internals/architecture.md`). That must never happen to a server with a correct state, regardless of
//! lost or late reports, restarts, snapshots and leader changes.

use quorate_replica::Agreement;

use super::{Violation, violation};
use crate::world::network::HostIndex;

/// Checks that a server reports a difference only with a reason. `is_corrupted` means that the run has
/// corrupted this server's state, and `any_corrupted` that it has corrupted the state of any server.
pub fn check(
    host: HostIndex,
    agreement: Option<&Agreement>,
    is_corrupted: bool,
    any_corrupted: bool,
) -> Result<(), Violation> {
    let has_reason = match agreement {
        None | Some(Agreement::Sound) => true,
        Some(Agreement::Undecided { .. }) => any_corrupted,
        Some(Agreement::Diverged { .. }) => is_corrupted,
    };
    if has_reason {
        return Ok(());
    }
    violation("false alarm", format!("n{} has a correct state, but reports {agreement:?}", host + 1))
}
