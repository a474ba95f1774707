//! Holds the first split of a cluster at its takeover, which otherwise lasts only milliseconds.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use quorate_harness::{Fleet, eventually, wait_for};
use quorate_supervisor::splits::Child;
use serde_json::Value;

/// A split that the supervisors do not commit, because its last founder cannot create the child's directory.
pub(crate) struct HeldSplit {
    obstacle: PathBuf,
    commit: String,
}

impl HeldSplit {
    /// Returns when the other founders run their servers of the child.
    pub(crate) fn begin(fleet: &Fleet, founders: &[usize]) -> Self {
        let (last, others) = founders.split_last().unwrap();
        let obstacle = fleet.data(*last).join("group-2");
        std::os::unix::fs::symlink("nowhere", &obstacle).unwrap();
        let hosts = Vec::from_iter(founders.iter().map(|number| format!("#{number}"))).join(" ");
        let line = format!(
            "machines split --to 2 --database-0 spread --yes --timeout 1s --copies {} {hosts}",
            founders.len()
        );
        fleet.says(1, &line, "it is being split");
        let commit = wait_for("the members of the child", || {
            let state: Value =
                serde_json::from_slice(&fs::read(fleet.data(*last).join("machine/state.json")).ok()?).ok()?;
            let Child { split, members } = serde_json::from_value(state["child"].clone()).ok()?;
            Some(format!("GROUP SPLIT COMMIT {0} {1} {0}\r\n", split.attempt, members?.cluster))
        });
        eventually("the child", || others.iter().all(|number| fleet.children(*number).contains_key(&2)));
        Self { obstacle, commit }
    }

    pub(crate) fn remove_obstacle(&self) {
        fs::remove_file(&self.obstacle).unwrap();
    }

    /// Commits the split on machine 1, like a supervisor that then fails.
    pub(crate) fn commit(&self, fleet: &Fleet) {
        eventually("the commit", || {
            let mut socket = UnixStream::connect(fleet.data(1).join("owner.sock")).unwrap();
            socket.write_all(self.commit.as_bytes()).unwrap();
            BufReader::new(socket).lines().next().unwrap().unwrap() == "+OK"
        });
    }
}
