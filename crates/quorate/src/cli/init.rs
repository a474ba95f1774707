//! `quorate init`: writes the files that all machines of a new cluster share.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::net::{IpAddr, Ipv6Addr, ToSocketAddrs as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use quorate::random_password;
use quorate_basis::certificates::AUTHORITIES_FILE;
use quorate_basis::cluster_key::ClusterKey;
use quorate_basis::wording::shell_word;
use serde_json::json;

use super::certs::{authorities, create};
use super::installation::{DIRECTORY, SETTINGS_FILE};
use super::{Failed, complain, groups, print};

const KEY_FILE: &str = "cluster.key";
const PASSWORD_FILE: &str = "admin-password";
const PASSWORD_BITS: usize = 192;

/// The arguments of `quorate init`.
#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    /// Host names or IP addresses of the first machines. Three machines tolerate one failure
    #[arg(value_name = "HOST", required = true, value_parser = parse_host)]
    hosts: Vec<String>,
    /// Number of groups (shards) among which the keys are divided. `quorate machines split --to 8` adds
    /// groups later
    #[arg(long, value_name = "N", value_parser = groups::parser(), default_value = "1")]
    groups: u8,
    /// With --groups: keeps all keys of database 0 in group 1, so that they need no hash tags. Only the
    /// databases 1 to 15 then use the other groups. It cannot be changed later
    #[arg(long)]
    whole_database_0: bool,
    /// The directory for the files. It must have the same path on all machines
    #[arg(long, value_name = "DIR", default_value = DIRECTORY)]
    out: PathBuf,
    /// The data directory of each machine
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorate/data")]
    data: PathBuf,
}

/// Accepts a host name or an IP address, without a port.
pub(super) fn parse_host(text: &str) -> Result<String, String> {
    let is_name = !text.is_empty()
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter));
    match is_name || text.parse::<IpAddr>().is_ok() {
        true => Ok(text.to_owned()),
        false => Err("write a host name or an IP address, without a port".to_owned()),
    }
}

/// A sentence for each of these machines whose name has no address.
pub(super) fn without_address(hosts: &[String]) -> Vec<String> {
    let unknown = hosts.iter().filter(|host| (host.as_str(), 0).to_socket_addrs().is_err());
    let describe = |host| {
        format!(
            "the name '{host}' has no address here: correct `machines` in the settings, or the name service"
        )
    };
    unknown.map(describe).collect()
}

pub(crate) fn init(args: &InitArgs) -> Result<(), Failed> {
    let (out, data) = (std::path::absolute(&args.out)?, std::path::absolute(&args.data)?);
    let mut names = BTreeSet::new();
    if let Some(host) = args.hosts.iter().find(|host| !names.insert(host.to_ascii_lowercase())) {
        return Err(Failed::not_executed(format!("{host} is named twice")));
    }
    if args.whole_database_0 && args.groups == 1 {
        return Err(Failed::not_executed(
            "--whole-database-0 needs --groups: with one group, every database is whole",
        ));
    }
    let replaced = write(args, &out, &data)?;
    // The files may be written on another computer, or before the machines exist.
    without_address(&args.hosts).iter().for_each(|warning| complain(&format!("warning: {warning}")));
    let (directory, settings) = (shell_word(&out), shell_word(&out.join(SETTINGS_FILE)));
    let config = if out == Path::new(DIRECTORY) { String::new() } else { format!(" --config {settings}") };
    Ok(print(format!(
        "{directory} now has the settings, the cluster key, {AUTHORITIES_FILE} for clients, and the password of the user \
         admin.{replaced}\n\
         1. Copy the directory to the other machines, and keep the owners of its files: rsync -a {directory}/ HOST:{directory}/\n\
         2. Start the service on each machine: systemctl enable --now quorate\n\
         3. Create the cluster, on one machine: `quorate machines bootstrap{config}`\n"
    ))?)
}

/// Writes the files. Returns a sentence about the settings that were there before, if there were any.
fn write(args: &InitArgs, out: &Path, data: &Path) -> anyhow::Result<String> {
    if let Some(file) =
        [KEY_FILE, PASSWORD_FILE, AUTHORITIES_FILE].map(|name| out.join(name)).iter().find(|it| it.exists())
    {
        bail!(
            "{} exists, so nothing was written. A machine that joins a cluster needs a copy of that cluster's \
             files, not new ones. To start over, delete {KEY_FILE}, {PASSWORD_FILE} and {AUTHORITIES_FILE}",
            file.display()
        );
    }
    fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
    let key = ClusterKey::create()?;
    let password =
        random_password(PASSWORD_BITS).context("the operating system gives no random numbers")? + "\n";
    // The package has created the directory above the data for the user of the service.
    let service = data
        .parent()
        .and_then(|directory| directory.metadata().ok())
        .filter(|directory| directory.uid() != 0);
    for (name, secret) in [(KEY_FILE, &key), (PASSWORD_FILE, &password)] {
        create(&out.join(name), secret)?;
        // Only root may give a file away. Any other user keeps the file, and runs the service as that user.
        if let Some(service) = &service {
            let _ = chown(out.join(name), Some(service.uid()), Some(service.gid()));
        }
    }
    let (settings_file, before) = (out.join(SETTINGS_FILE), out.join(format!("{SETTINGS_FILE}.before-init")));
    let replaced = fs::rename(&settings_file, &before)
        .map(|()| format!(" The earlier settings are in {}.", shell_word(&before)));
    for (name, text) in [
        (AUTHORITIES_FILE, authorities(&ClusterKey::parse(&key)?)),
        (SETTINGS_FILE, settings(args, out, data)),
    ] {
        create(&out.join(name), &text)?;
        fs::set_permissions(out.join(name), Permissions::from_mode(0o644))?;
    }
    Ok(replaced.unwrap_or_default())
}

/// The end of the settings of a sharded cluster.
const PARALLEL_GROUPS: &str = "\n\
    # Sends a pipeline to all its groups at once, and splits MGET, MSET, DEL, UNLINK, EXISTS and TOUCH by group.\n\
    # Commands for different groups then take effect in any order, and a split command is not atomic:\n\
    # parallel-groups = true\n";

fn settings(args: &InitArgs, out: &Path, data: &Path) -> String {
    // A JSON string is also a TOML string.
    let path = |path: &Path| json!(path.to_string_lossy());
    let any = if args.hosts.iter().any(|host| host.parse::<Ipv6Addr>().is_ok()) { "[::]" } else { "0.0.0.0" };
    let parallel_groups = if args.groups > 1 { PARALLEL_GROUPS } else { "" };
    let whole_database_0 = if args.whole_database_0 { "whole-database-0 = true\n" } else { "" };
    format!(
        "# The settings of every machine of this cluster. `quorate serve --help` explains them.\n\
         \n\
         # A new machine finds its cluster through one of these machines. The list need not name all machines.\n\
         machines = {}\n\
         groups = {}\n\
         {whole_database_0}\
         data = {}\n\
         \n\
         listen = \"{any}:6379\"\n\
         peer-listen = \"{any}:7379\"\n\
         http-listen = \"127.0.0.1:8080\"\n\
         \n\
         cluster-key = {}\n\
         admin-password-file = {}\n\
         require-tls = true\n\
         # Further names by which clients reach the machines, such as that of a load balancer:\n\
         # tls-names = \"quorate.example.com\"\n\
         {parallel_groups}",
        json!(args.hosts),
        args.groups,
        path(data),
        path(&out.join(KEY_FILE)),
        path(&out.join(PASSWORD_FILE)),
    )
}
