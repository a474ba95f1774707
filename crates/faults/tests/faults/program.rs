//! Runs `quorate-faults` in a temporary directory.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

pub(crate) struct Program {
    pub(crate) directory: TempDir,
}

impl Program {
    pub(crate) fn new() -> Self {
        Self { directory: TempDir::new().unwrap() }
    }

    /// Writes the file `BASE.toml`: a built-in set-up with the binary under test, and with further keys.
    pub(crate) fn write_setup(&self, base: &str, keys: &str) {
        let setup = format!("base = '{base}'\nprogram = {:?}\n{keys}", quorate_harness::binary());
        self.write(&format!("{base}.toml"), &setup);
    }

    pub(crate) fn write(&self, file: &str, text: &str) {
        fs::write(self.directory.path().join(file), text).unwrap();
    }

    /// Reads a file that the runs have left.
    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.directory.path().join("runs").join(file)).unwrap()
    }

    /// Returns the exit code and all output.
    pub(crate) fn run(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-faults"));
        command.current_dir(&self.directory).args(["run", "--output=runs"]).args(arguments);
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Returns all output. Unless all runs pass, panics with the logs, and keeps the directory.
    pub(crate) fn pass(&mut self, arguments: &[&str]) -> String {
        let (code, said) = self.run(arguments);
        if code != Some(0) {
            self.directory.disable_cleanup(true);
            let mut tail = Command::new("sh");
            tail.current_dir(&self.directory).args(["-c", "tail -n 60 runs/*/*.log runs/*/faults.json"]);
            let logs = String::from_utf8_lossy(&tail.output().unwrap().stdout).into_owned();
            panic!(
                "{logs}\n{said}\nexit code {code:?}; the files are in {}",
                self.directory.path().display()
            );
        }
        said
    }
}
