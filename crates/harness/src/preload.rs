//! C libraries that give a server a slow disk, a wrong clock or little memory.
//!
//! A static binary loads no libraries. So the name of each test that uses one ends in `_needs_preloading`,
//! and `./check --long` leaves these tests out when it tests the binary of a release.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

/// A library for `LD_PRELOAD`, with the file through which a test controls it. The comment in its source
/// explains the file.
#[derive(Clone, Copy)]
pub enum Preload<'a> {
    /// Syncs are slow while the file exists.
    SlowDisk(&'a Path),
    /// The disk of group 1 has the faults that the file names.
    BrokenDisk(&'a Path),
    /// The clock is wrong while the file exists.
    SkewedClock(&'a Path),
    /// The file replaces `/proc/meminfo`.
    SmallMachine(&'a Path),
}

impl Preload<'_> {
    /// Makes the command load the library beside the earlier ones, and returns the library's path.
    pub fn add_to(self, command: &mut Command) -> String {
        let (source, variable, file) = match self {
            Self::SlowDisk(file) => (include_str!("preload/slow_disk.c"), "QUORATE_TEST_SLOW_DISK", file),
            Self::BrokenDisk(file) => (include_str!("preload/broken_disk.c"), "QUORATE_TEST_DISK", file),
            Self::SkewedClock(file) => (include_str!("preload/skewed_clock.c"), "QUORATE_TEST_CLOCK", file),
            Self::SmallMachine(file) => {
                (include_str!("preload/small_machine.c"), "QUORATE_TEST_MEMINFO", file)
            }
        };
        let library = file.with_extension("so");
        // Another server of the test may have loaded it already.
        if !library.exists() {
            compile(source, &library);
        }
        let earlier = command.get_envs().find(|(name, _)| *name == "LD_PRELOAD").and_then(|(_, value)| value);
        let libraries = std::env::join_paths(earlier.into_iter().chain([library.as_os_str()])).unwrap();
        command.env("LD_PRELOAD", libraries).env(variable, file);
        library.canonicalize().unwrap().display().to_string()
    }
}

fn compile(source: &str, library: &Path) {
    // A C compiler is there, because Rust needs its linker.
    let mut command = Command::new("cc");
    command.args(["-shared", "-fPIC", "-O1", "-x", "c", "-", "-o"]).arg(library);
    let mut compiler = command.stdin(Stdio::piped()).spawn().expect("a C compiler");
    compiler.stdin.take().unwrap().write_all(source.as_bytes()).unwrap();
    assert!(compiler.wait().unwrap().success());
}
