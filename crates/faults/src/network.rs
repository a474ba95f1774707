//! The network of a run. Each machine is a network namespace with one link to the namespace of the run, which
//! routes between the machines and holds the clients. No route leads out of the run.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 254);

/// The address of a machine. Machines count from 1.
pub(crate) fn address(machine: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, u8::try_from(machine).expect("a set-up has few machines"))
}

pub(crate) struct Network {
    directory: PathBuf,
    /// How many faults block each pair of machines.
    blocked: BTreeMap<(usize, usize), u32>,
}

impl Network {
    /// Creates the namespaces, and keeps them alive by mounting them on files in `directory`.
    pub(crate) fn new(directory: PathBuf, machines: usize) -> Result<Self> {
        fs::create_dir(&directory)?;
        let network = Self { directory, blocked: BTreeMap::new() };
        succeed(Command::new("ip").args(["link", "set", "lo", "up"]))?;
        // The addresses of the forwarders.
        succeed(Command::new("ip").args(["route", "add", "local", "10.78.0.0/16", "dev", "lo"]))?;
        fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("cannot turn on routing for the run")?;
        for machine in 1..=machines {
            let (file, own) = (network.file(machine), address(machine));
            File::create(&file)?;
            let outside = format!(
                r#"unshare --net="$1" true
                ip link add name m{machine} type veth peer name eth0 netns "$1"
                ip address add {ROUTER}/32 dev m{machine}
                ip link set dev m{machine} up
                ip route add {own} dev m{machine}"#
            );
            succeed(Command::new("sh").args(["-ec", &outside, "sh"]).arg(&file))?;
            let inside = format!(
                "ip link set dev lo up
                ip address add {own}/32 dev eth0
                ip link set dev eth0 up
                ip route add default via {ROUTER} dev eth0 onlink"
            );
            succeed(&mut network.shell(machine, &inside))?;
        }
        Ok(network)
    }

    fn file(&self, machine: usize) -> PathBuf {
        self.directory.join(machine.to_string())
    }

    /// The number by which `/proc` identifies the namespace of a machine.
    pub(crate) fn inode(&self, machine: usize) -> Result<u64> {
        Ok(fs::metadata(self.file(machine))?.ino())
    }

    /// A command that runs `script` on a machine.
    pub(crate) fn shell(&self, machine: usize, script: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.file(machine).display())).args(["sh", "-ec", script]);
        command
    }

    /// Silently drops all packets between two machines, in both directions.
    pub(crate) fn block(&mut self, one: usize, other: usize) -> Result<()> {
        let count = self.blocked.entry((one.min(other), one.max(other))).or_default();
        *count += 1;
        if *count == 1 { rules("add", one, other) } else { Ok(()) }
    }

    /// Undoes one `block`.
    pub(crate) fn unblock(&mut self, one: usize, other: usize) -> Result<()> {
        let count = self.blocked.get_mut(&(one.min(other), one.max(other))).expect("it was blocked");
        *count -= 1;
        if *count == 0 { rules("del", one, other) } else { Ok(()) }
    }
}

fn rules(verb: &str, one: usize, other: usize) -> Result<()> {
    let (one, other) = (address(one).to_string(), address(other).to_string());
    for (from, to) in [(&one, &other), (&other, &one)] {
        succeed(Command::new("ip").args(["rule", verb, "from", from, "to", to, "blackhole"]))?;
    }
    Ok(())
}

fn succeed(command: &mut Command) -> Result<()> {
    const ADVICE: &str = "the network of a run needs the packages iproute2 and util-linux, and a kernel with \
                          veth and routing rules";
    let output = command.output().with_context(|| format!("{ADVICE}: cannot start {command:?}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{ADVICE}: {command:?} failed: {}", said.trim());
    Ok(())
}
