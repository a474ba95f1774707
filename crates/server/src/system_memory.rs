//! How much memory Linux can still give to this process.
//!
//! The process draws on several *pools*: the machine, and each control group with a limit that contains the
//! process. Other processes and the kernel's TCP buffers draw on the same pools. The page cache does not
//! count as used, because the kernel frees it on demand.

use std::fmt;
use std::path::{Path, PathBuf};

use quorate_basis::wording::Bytes;

/// The process itself leaves this fraction (1/n) of a pool free: for the kernel, and for the writes that are
/// accepted until all servers have heard of a shortage.
const OWN_RESERVE_PART: u64 = 8;
/// All users of a pool together leave the fraction `OWN_RESERVE_PART` free, but at most this number of bytes.
/// Otherwise, a server on a busy workstation would refuse writes although gigabytes are available.
const SHARED_RESERVE_BYTES: u64 = 512 << 20;
/// In a large pool, all users together leave at least this fraction (1/n) free.
const SHARED_RESERVE_PART: u64 = 32;
/// A pool is short of memory if the process can grow by less than this fraction (1/n) of the shared reserve.
const SHORT_PART: u64 = 8;

/// The lines of `memory.stat` that the kernel cannot reclaim without swap, in version 2 of control groups.
const UNRECLAIMABLE: [&str; 6] =
    ["anon", "shmem", "sock", "kernel_stack", "pagetables", "slab_unreclaimable"];
/// The lines that cannot be reclaimed in version 1, which does not charge TCP buffers to the limit.
const UNRECLAIMABLE_V1: [&str; 2] = ["total_rss", "total_shmem"];

/// The machine, or a control group with a memory limit.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Pool {
    /// The directory of the control group; `None` for the machine.
    group: Option<PathBuf>,
    total_bytes: u64,
    /// The memory that all users of the pool hold, and that the kernel cannot reclaim.
    used_bytes: u64,
}

/// The pools of this process at one point in time.
#[derive(Clone, Debug)]
pub(crate) struct SystemMemory {
    /// The root of the file system, which tests replace.
    root: PathBuf,
    pools: Vec<Pool>,
    resident_bytes: u64,
}

/// A pool that is nearly used up, and who uses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    pool: Pool,
    resident_bytes: u64,
    tcp_bytes: u64,
}

/// Memory of the process as Linux counts it; 0 on other systems.
pub(crate) fn resident_bytes() -> u64 {
    let pages = read(Path::new("/proc/self/statm"));
    let pages: u64 = pages.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * rustix::param::page_size() as u64
}

/// The memory that this process has allocated and not freed. Unlike the resident memory, it falls at once,
/// and it rises even if the allocator fills gaps. Only jemalloc can tell.
pub(crate) fn allocated_bytes() -> u64 {
    #[cfg(feature = "jemalloc")]
    {
        use tikv_jemalloc_ctl::{epoch, stats};
        epoch::advance().and_then(|_| stats::allocated::read()).expect("jemalloc has statistics") as u64
    }
    #[cfg(not(feature = "jemalloc"))]
    resident_bytes()
}

/// Whether this process can grow any further without putting the other processes of the machine in danger.
pub fn has_memory_left() -> bool {
    SystemMemory::read().left_bytes() != Some(0)
}

/// Disables transparent huge pages. With them, one live key keeps 2 MiB resident, so the memory of deleted
/// keys would not return to the system.
pub(crate) fn disable_huge_pages() -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::thread::disable_transparent_huge_pages(true)?;
    Ok(())
}

impl SystemMemory {
    /// Reads the current figures. There are no pools on other systems than Linux.
    pub(crate) fn read() -> Self {
        Self::read_below(Path::new("/"), resident_bytes())
    }

    fn read_below(root: &Path, resident_bytes: u64) -> Self {
        let machine = machine(&read(&root.join("proc/meminfo")));
        let machine_bytes = machine.as_ref().map_or(u64::MAX, |machine| machine.total_bytes);
        let mut pools = Vec::from_iter(machine);
        for line in read(&root.join("proc/self/cgroup")).lines() {
            pools.extend(control_groups(line, &root.join("sys/fs/cgroup"), machine_bytes));
        }
        Self { root: root.to_owned(), pools, resident_bytes }
    }

    /// The size of the smallest pool; 0 if it is unknown.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.pools.iter().map(|pool| pool.total_bytes).min().unwrap_or(0)
    }

    /// Bytes by which this process can grow before a pool is in danger; `None` if that is unknown.
    pub(crate) fn left_bytes(&self) -> Option<u64> {
        self.pools.iter().map(|pool| pool.left_bytes(self.resident_bytes)).min()
    }

    /// The pool that stops this process from growing, or is about to.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let left = |pool: &&Pool| pool.left_bytes(self.resident_bytes);
        let short = self.pools.iter().filter(|pool| left(pool) < pool.shared_reserve_bytes() / SHORT_PART);
        let pool = short.min_by_key(left)?.clone();
        let tcp_bytes = match &pool.group {
            Some(directory) => field(&read(&directory.join("memory.stat")), "sock"),
            None => tcp_bytes(&read(&self.root.join("proc/net/sockstat"))),
        };
        Some(Shortage { pool, resident_bytes: self.resident_bytes, tcp_bytes: tcp_bytes.unwrap_or(0) })
    }
}

impl Pool {
    fn shared_reserve_bytes(&self) -> u64 {
        let total = self.total_bytes;
        (total / OWN_RESERVE_PART).min(SHARED_RESERVE_BYTES).max(total / SHARED_RESERVE_PART)
    }

    fn left_bytes(&self, resident_bytes: u64) -> u64 {
        let total = self.total_bytes;
        let alone = (total - total / OWN_RESERVE_PART).saturating_sub(resident_bytes);
        alone.min((total - self.shared_reserve_bytes()).saturating_sub(self.used_bytes))
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ref pool, resident_bytes, tcp_bytes } = *self;
        let other_bytes = pool.used_bytes.saturating_sub(resident_bytes).saturating_sub(tcp_bytes);
        match &pool.group {
            Some(directory) => write!(f, "the control group {}", directory.display())?,
            None => f.write_str("the machine")?,
        }
        // The server usually uses most of the pool. But it has not caused the shortage if TCP buffers or
        // other processes take more than the fraction that the server leaves free.
        let advice = if tcp_bytes.max(other_bytes) < pool.total_bytes / OWN_RESERVE_PART {
            "Delete data"
        } else if tcp_bytes > other_bytes {
            "Disconnect the clients that do not read their replies (CLIENT LIST)"
        } else {
            "Stop other programs, delete data in the groups that run here"
        };
        write!(
            f,
            " has nearly no memory left, so the data cannot grow: of {}, this server uses {}, TCP buffers use {}, and other processes use {}. \
             {advice}, or add memory",
            Bytes(pool.total_bytes),
            Bytes(resident_bytes),
            Bytes(tcp_bytes),
            Bytes(other_bytes)
        )
    }
}

/// A file that does not exist reads as empty.
fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The number after `name`, in a text with one name and number on each line.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.split_whitespace().next()?.parse().ok())
}

/// Parses the pool of the machine from the text of `/proc/meminfo`.
fn machine(text: &str) -> Option<Pool> {
    let bytes = |name| field(text, name).map(|kibibytes| kibibytes.saturating_mul(1 << 10));
    let total_bytes = bytes("MemTotal:")?;
    let used_bytes = bytes("MemAvailable:").map_or(0, |available| total_bytes.saturating_sub(available));
    Some(Pool { group: None, total_bytes, used_bytes })
}

/// Parses the size of all TCP buffers from `/proc/net/sockstat`, whose line `TCP: … mem 12` counts pages.
fn tcp_bytes(text: &str) -> Option<u64> {
    let (_, pages) = text.lines().find(|line| line.starts_with("TCP:"))?.split_once(" mem ")?;
    Some(pages.trim().parse::<u64>().ok()?.saturating_mul(rustix::param::page_size() as u64))
}

/// The control group of this process and its ancestors, if their limits are below the memory of the machine.
/// `line` is from `/proc/self/cgroup`: `0::/path`, or `9:memory:/path` for version 1. In a container, that
/// path may not exist, and then the limit is in the outermost directory.
fn control_groups(line: &str, root: &Path, machine_bytes: u64) -> Vec<Pool> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (controllers, path) = (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
    let (top, limits, unreclaimable): (_, &[&str], &[&str]) = match controllers {
        "" => (root.to_owned(), &["memory.max", "memory.high"], &UNRECLAIMABLE),
        _ if controllers.split(',').any(|controller| controller == "memory") => {
            (root.join("memory"), &["memory.limit_in_bytes"], &UNRECLAIMABLE_V1)
        }
        _ => return Vec::new(),
    };
    let pool = |directory: &Path| {
        let limit =
            limits.iter().filter_map(|file| read(&directory.join(file)).trim().parse::<u64>().ok()).min();
        let total_bytes = limit.filter(|limit| *limit < machine_bytes)?;
        let stat = read(&directory.join("memory.stat"));
        let used_bytes =
            unreclaimable.iter().filter_map(|name| field(&stat, name)).fold(0, u64::saturating_add);
        Some(Pool { group: Some(directory.to_owned()), total_bytes, used_bytes })
    };
    let own = top.join(path.trim_start_matches('/'));
    own.ancestors().take_while(|directory| directory.starts_with(&top)).filter_map(pool).collect()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// The files of an imitated system.
    struct System(TempDir);

    impl System {
        fn new(total_mib: u64, available_mib: u64, groups: &str) -> Self {
            let system = Self(TempDir::new().unwrap());
            let [total, available] = [total_mib, available_mib].map(|mib| mib << 10);
            system.put(
                "proc/meminfo",
                &format!("MemTotal:    {total} kB\nMemFree: 1 kB\nMemAvailable:   {available} kB\n"),
            );
            system.put("proc/self/cgroup", groups);
            system
        }

        fn put(&self, file: &str, text: &str) {
            let path = self.0.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }

        fn seen_by(&self, resident_mib: u64) -> SystemMemory {
            SystemMemory::read_below(self.0.path(), resident_mib * MIB)
        }

        fn cause(&self, resident_mib: u64) -> String {
            self.seen_by(resident_mib).shortage().expect("a shortage").to_string()
        }
    }

    #[test]
    fn the_limit_of_a_unit_counts_and_those_around_it() {
        let system = System::new(1, 1, "0::/system.slice/quorate.service\n");
        let total = || system.seen_by(0).total_bytes();
        system.put("sys/fs/cgroup/system.slice/quorate.service/memory.max", "max\n");
        assert_eq!(total(), MIB);
        system.put("sys/fs/cgroup/system.slice/memory.max", "5000\n");
        assert_eq!(total(), 5_000);
        system.put("sys/fs/cgroup/system.slice/quorate.service/memory.max", "3000\n");
        assert_eq!(total(), 3_000);
        system.put("sys/fs/cgroup/system.slice/quorate.service/memory.high", "2000\n");
        assert_eq!(total(), 2_000);
    }

    #[test]
    fn version_1_has_its_own_files() {
        let system = System::new(4_096, 4_000, "12:cpu,cpuacct:/a\n9:memory:/docker/1\n0::/\n");
        system.put("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(system.seen_by(0).total_bytes(), 4_096 * MIB);
        system.put("sys/fs/cgroup/memory/docker/1/memory.limit_in_bytes", &(256 * MIB).to_string());
        let stat = format!("rss 1\ntotal_cache {}\ntotal_rss {}\ntotal_rss_huge 9\n", 50 * MIB, 200 * MIB);
        system.put("sys/fs/cgroup/memory/docker/1/memory.stat", &stat);
        assert_eq!(
            system.seen_by(100).left_bytes(),
            Some(24 * MIB),
            "the other process counts, but not the cache"
        );
    }

    #[test]
    fn a_system_without_these_files_sets_no_limit() {
        let memory = SystemMemory::read_below(TempDir::new().unwrap().path(), MIB);
        assert_eq!((memory.total_bytes(), memory.left_bytes(), memory.shortage()), (0, None, None));
    }

    #[test]
    fn only_a_real_shortage_of_the_machine_stops_the_server() {
        let busy = System::new(16_384, 1_536, "").seen_by(50);
        assert_eq!((busy.left_bytes(), busy.shortage()), (Some(1_024 * MIB), None));
        let full = System::new(16_384, 500, "");
        assert_eq!(full.seen_by(4_000).left_bytes(), Some(0));
        assert!(
            full.cause(4_000).starts_with("the machine has")
                && full.cause(4_000).contains("Stop other programs")
        );
        full.put(
            "proc/net/sockstat",
            "sockets: used 9\nTCP: inuse 5 orphan 0 tw 0 alloc 5 mem 2000000\nUDP: inuse 0 mem 1\n",
        );
        assert!(full.cause(4_000).contains("do not read their replies"), "{}", full.cause(4_000));
    }

    #[test]
    fn a_server_that_is_alone_leaves_an_eighth() {
        let system = System::new(16_384, 2_000, "");
        assert_eq!(system.seen_by(14_336).left_bytes(), Some(0));
        assert!(system.cause(14_336).contains(". Delete data, or add memory"), "{}", system.cause(14_336));
    }

    #[test]
    fn version_2_counts_everything_that_cannot_be_reclaimed() {
        let system = System::new(16_384, 16_000, "0::/pod/server\n");
        system.put("sys/fs/cgroup/pod/memory.max", &(1_024 * MIB).to_string());
        let stat =
            |sock: u64| format!("anon {}\nfile {}\nsock {}\nanon_thp 7\n", 500 * MIB, 500 * MIB, sock * MIB);
        system.put("sys/fs/cgroup/pod/memory.stat", &stat(0));
        assert_eq!(
            (system.seen_by(400).left_bytes(), system.seen_by(400).shortage()),
            (Some(396 * MIB), None)
        );
        system.put("sys/fs/cgroup/pod/memory.stat", &stat(400));
        assert_eq!(system.seen_by(400).left_bytes(), Some(0));
        let cause = system.cause(400);
        assert!(cause.contains("sys/fs/cgroup/pod has") && cause.contains("TCP buffers use 400"), "{cause}");
    }
}
