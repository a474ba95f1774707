//! How many socket threads a server has.

use std::num::NonZero;
use std::thread::available_parallelism;

/// The most socket threads. The main loop already becomes the bottleneck with far fewer threads.
const THREADS_MAX: usize = 16;
const AUTO_THREADS_MAX: usize = 8;

/// Parses the value of `--socket-threads`.
pub(super) fn parse(text: &str) -> Result<usize, String> {
    if text == "auto" {
        return Ok(auto_among(1));
    }
    let count = text.parse().ok().filter(|count| *count <= THREADS_MAX);
    count.ok_or_else(|| format!("expected auto, or a number from 0 to {THREADS_MAX}"))
}

/// The number of socket threads for `auto`, if this number of servers shares the machine's cores.
pub(super) fn auto_among(servers: u8) -> usize {
    // `available_parallelism` respects the CPU quota of a container.
    for_cores(available_parallelism().map_or(1, NonZero::get) / usize::from(servers.max(1)))
}

/// The number of socket threads for `auto`. The other cores are left for the main loop, the connections
/// between servers, the disk, snapshots and the kernel.
fn for_cores(cores: usize) -> usize {
    (cores / 2).saturating_sub(1).min(AUTO_THREADS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_leaves_half_of_the_cores_to_other_threads() {
        assert_eq!([1, 3, 4, 8, 16, 64].map(for_cores), [0, 0, 1, 3, 7, 8]);
        assert!(parse("auto").is_ok() && parse("16") == Ok(16) && parse("17").is_err());
    }
}
