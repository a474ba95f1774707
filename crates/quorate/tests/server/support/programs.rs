//! Programs in other languages, and the packages that they need. The packages are installed below the target
//! directory once. That needs access to the package registries.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::{Dialogue, state_directory};

pub(crate) const REDIS_PY: &str = "redis==8.1.0";
pub(crate) const IOREDIS: &str = "ioredis@6.0.0";
pub(crate) const NODE_REDIS: &str = "redis@6.3.1";

/// Runs a program, and returns its standard output.
#[track_caller]
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {}\n{out}\n{err}", output.status);
    out.into_owned()
}

/// Runs a program, and does something when it prints "now". Afterwards, the program's standard input ends.
#[track_caller]
pub(crate) fn run_application(command: &mut Command, interfere: impl FnOnce()) {
    let mut program = Dialogue::start(command);
    assert_eq!(program.line(), "now");
    interfere();
    drop(program.process.child.stdin.take());
    assert_eq!(program.line(), "all applications ok");
    assert!(program.process.child.wait().unwrap().success());
}

/// Installs a package in its own directory, and keeps it for the next run.
pub(crate) fn installed(name: &str, install: impl FnOnce(&Path)) -> PathBuf {
    let directory = state_directory().join("clients").join(name.replace(['=', '@', '/'], "-"));
    std::fs::create_dir_all(directory.parent().unwrap()).unwrap();
    // Tests that need the same package wait for the first of them.
    let lock = std::fs::File::create(directory.with_added_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !directory.exists() {
        let aside = tempfile::tempdir_in(directory.parent().unwrap()).unwrap();
        install(aside.path());
        std::fs::rename(aside.path(), &directory).unwrap();
    }
    directory
}

/// A file in `tests/clients`.
pub(crate) fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients").join(name)
}

/// A path below the directory of our client libraries.
pub(crate) fn package(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../clients").join(path)
}

/// Installs packages for Python, and returns their directory.
pub(crate) fn python_packages(packages: &[&str]) -> PathBuf {
    installed(&packages.join("+"), |directory| {
        // Python compiles the few modules that a test imports.
        let pip =
            ["-m", "pip", "install", "--quiet", "--no-compile", "--disable-pip-version-check", "--target"];
        run(Command::new("python3").args(pip).arg(directory).args(packages));
    })
}

/// Runs a script that can import these packages, and our client library.
pub(crate) fn python(packages: &[&str], file: &str) -> Command {
    let directory = python_packages(packages);
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", std::env::join_paths([directory, package("python/src")]).unwrap());
    python.arg(script(file));
    python
}

/// Installs packages for Node.js, and returns their directory.
pub(crate) fn node_packages(packages: &[&str]) -> PathBuf {
    let directory = installed(&format!("npm-{}", packages.join("+")), |directory| {
        let quiet = ["install", "--silent", "--no-audit", "--no-fund", "--prefix"];
        run(Command::new("npm").args(quiet).arg(directory).args(packages));
    });
    directory.join("node_modules")
}

/// Runs a script that can require these packages.
pub(crate) fn node(packages: &[&str], file: &str) -> Command {
    let mut node = Command::new("node");
    node.env("NODE_PATH", node_packages(packages)).arg(script(file));
    node
}

/// Runs a script that also gets our client library, as its first argument.
pub(crate) fn node_with_library(packages: &[&str], file: &str) -> Command {
    let mut node = node(packages, file);
    node.arg(package("javascript"));
    node
}
