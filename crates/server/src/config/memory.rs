//! How much memory this process may use, by the machine and its control groups, and how the default limits divide it.
//!
//! | for | at most |
//! |---|---|
//! | data, with a tenth more than it counts | 55% |
//! | clients | 14% |
//! | the log: twice `--log-max` for a slow follower, or at a start | 13% |
//! | the last changes, the program, and what a snapshot keeps while clients write | 5%, and what the others leave |
//! | never used on purpose | 12.5% |

use std::path::Path;
use std::sync::LazyLock;

use quorate_replica::config::LOG_BYTES_MAX;

const KIB: u64 = 1 << 10;
/// The default of `--client-memory-max` on a large machine.
const CLIENT_BYTES_MAX: u64 = 1 << 30;
/// This part (1/n) stays free: for the kernel's buffers, and for what a server takes until all have heard that it is full.
const RESERVE_PART: u64 = 8;

/// See [`available_bytes`]; the default limits do not change while a server runs.
pub(super) static AVAILABLE_BYTES: LazyLock<u64> = LazyLock::new(available_bytes);

/// In bytes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Defaults {
    pub(super) data: u64,
    pub(super) clients: u64,
    pub(super) log: u64,
}

impl Defaults {
    pub(super) fn of(available: u64) -> Self {
        let known = if available == 0 { u64::MAX } else { available };
        // Whole MiB, so that they are easy to read.
        let part = |part: u64, most: u64| ((known / part) >> 20 << 20).clamp(1 << 20, most);
        Self { data: available / 2, clients: part(8, CLIENT_BYTES_MAX), log: part(16, LOG_BYTES_MAX) }
    }
}

/// Memory of the process as Linux counts it; 0 on other systems.
pub(crate) fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = pages.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * rustix::param::page_size() as u64
}

/// Bytes by which this process can grow before it is in danger; `None` if that is unknown.
pub(crate) fn left_bytes() -> Option<u64> {
    let available = available_bytes();
    (available > 0).then(|| (available - available / RESERVE_PART).saturating_sub(resident_bytes()))
}

/// 0 if it is unknown.
pub(super) fn available_bytes() -> u64 {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let group = group_bytes(&read("/proc/self/cgroup"), Path::new("/sys/fs/cgroup"));
    [machine_bytes(&read("/proc/meminfo")), group].into_iter().flatten().min().unwrap_or(0)
}

fn machine_bytes(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * KIB)
}

/// The lowest limit of the groups of this process and of those around them. In a container, the path of the group may not exist,
/// and then the limit is in the outermost folder. `groups` has a line for each hierarchy: `0::/path`, or `9:memory:/path` for
/// version 1.
fn group_bytes(groups: &str, root: &Path) -> Option<u64> {
    let limits = groups.lines().flat_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, path) = (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
        let (folder, files): (_, &[&str]) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|controller| controller == "memory") => {
                (root.join("memory"), &["memory.limit_in_bytes"])
            }
            _ => return Vec::new(),
        };
        let group = folder.join(path.trim_start_matches('/'));
        let around = group.ancestors().take_while(|around| around.starts_with(&folder));
        let limit = |(around, file): (&Path, &str)| {
            std::fs::read_to_string(around.join(file)).ok()?.trim().parse::<u64>().ok()
        };
        around.flat_map(|around| files.iter().map(move |file| (around, *file))).filter_map(limit).collect()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn limit(root: &Path, file: &str, text: &str) {
        let path = root.join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    #[test]
    fn the_limit_of_a_unit_counts_and_those_around_it() {
        let folder = TempDir::new().unwrap();
        let root = folder.path();
        let groups = "0::/system.slice/quorate.service\n";
        assert_eq!(group_bytes(groups, root), None);
        limit(root, "system.slice/quorate.service/memory.max", "max\n");
        assert_eq!(group_bytes(groups, root), None);
        limit(root, "system.slice/memory.max", "5000\n");
        assert_eq!(group_bytes(groups, root), Some(5_000));
        limit(root, "system.slice/quorate.service/memory.max", "3000\n");
        assert_eq!(group_bytes(groups, root), Some(3_000));
        limit(root, "system.slice/quorate.service/memory.high", "2000\n");
        assert_eq!(group_bytes(groups, root), Some(2_000));
    }

    #[test]
    fn version_1_has_its_own_files() {
        let folder = TempDir::new().unwrap();
        let groups = "12:cpu,cpuacct:/a\n9:memory:/docker/1\n0::/\n";
        limit(folder.path(), "memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(group_bytes(groups, folder.path()), Some(9_223_372_036_854_771_712));
        limit(folder.path(), "memory/docker/1/memory.limit_in_bytes", "7000\n");
        assert_eq!(group_bytes(groups, folder.path()), Some(7_000));
    }

    #[test]
    fn the_default_limits_follow_a_small_machine() {
        assert_eq!(Defaults::of(2 << 30), Defaults { data: 1 << 30, clients: 256 << 20, log: 128 << 20 });
        assert_eq!(Defaults::of(64 << 30), Defaults { data: 32 << 30, clients: 1 << 30, log: 1 << 30 });
        assert_eq!(Defaults::of(0), Defaults { data: 0, clients: 1 << 30, log: 1 << 30 });
    }

    #[test]
    fn the_memory_of_the_machine_is_in_its_information() {
        assert_eq!(machine_bytes("MemTotal:       24 kB\nMemFree: 1 kB\n"), Some(24 << 10));
        assert_eq!(machine_bytes(""), None);
    }
}
