//! The settings file of this machine. On a machine of a cluster, the tools take the addresses, the authority
//! and the login from it, so they need no flags there.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use clap::ArgMatches;
use clap::parser::ValueSource;
use quorate::{ADMIN, MachineTls, ServeConfig};
use quorate_basis::address::Address;
use quorate_basis::settings::password_variable;
use quorate_layout::map::GroupMap;
use quorate_supervisor::own::Own;
use quorate_tool::MACHINE_IDENTITY;
use quorate_tool::discovery::machines_in;

use crate::Command;

/// The directory in which the service looks for its settings.
pub(super) const DIRECTORY: &str = "/etc/quorate";
pub(super) const SETTINGS_FILE: &str = "quorate.toml";
pub(super) const SETTINGS_PATH: &str = "/etc/quorate/quorate.toml";

/// Reads a settings file as `quorate serve` would.
pub(super) fn read(file: &Path) -> anyhow::Result<ServeConfig> {
    let arguments = ["quorate", "serve", "--config"].map(OsStr::new).into_iter().chain([file.as_os_str()]);
    match crate::parse(arguments.map(OsStr::to_owned).collect()) {
        Ok((Command::Serve(config), _)) => Ok(*config),
        Ok(_) => bail!("not the settings of a server"),
        Err(error) => Err(anyhow!("{}", error.to_string().trim_start_matches("error: ").trim_end())),
    }
}

/// The file from which the tools take their defaults.
pub(crate) fn settings_file() -> PathBuf {
    std::env::var_os("QUORATE_CONFIG").map_or(PathBuf::from(SETTINGS_PATH), PathBuf::from)
}

/// The settings of this machine, if it has some with `machines`.
pub(super) fn settings() -> Option<ServeConfig> {
    let file = Some(settings_file()).filter(|file| file.is_file())?;
    read(&file).ok().filter(|config| !config.of_machine().machines.is_empty())
}

/// The flags that this command line lacks to reach the cluster of this machine. `None` if the user has named
/// servers, or if this machine has no settings with `machines`. Older settings thus change no tool's default.
/// Also lets the tool show the certificate of this machine.
pub(crate) fn defaults(matches: &ArgMatches) -> Option<Vec<OsString>> {
    let (name, given) = matches.subcommand()?;
    let given = given.subcommand().map_or(given, |(_, inner)| inner);
    let has = |id: &str| {
        given.ids().any(|it| it == id) && given.value_source(id) != Some(ValueSource::DefaultValue)
    };
    // A proxy would give the rights of admin to all its clients. A restore into files needs no cluster.
    let needs_cluster = match name {
        "proxy" => false,
        "restore" => has("only") || has("database"),
        "verify" => has("record"),
        _ => true,
    };
    let is_tool = given.ids().any(|id| id == "servers") && needs_cluster;
    if !is_tool || has("servers") {
        return None;
    }
    let config = settings()?;
    let own = Own::find(&config).ok()?;
    // The certificate is sent only to a server that asks for it. A server may begin to ask while a tool runs.
    MACHINE_IDENTITY.get_or_init(|| Box::new(move || MachineTls::identity(&config).ok()));
    let mut flags: Vec<OsString> = Vec::new();
    let mut add = |flag: &str, value: &OsStr| flags.extend([flag.into(), value.to_owned()]);
    add("--servers", servers(&own).join(",").as_ref());
    if !has("groups") && own.settings.is_sharded {
        add("--groups", own.settings.groups.to_string().as_ref());
    }
    let readable = |path: &Option<PathBuf>| path.clone().filter(|path| File::open(path).is_ok());
    let authority = readable(&own.settings.authority).filter(|_| !has("ca"));
    if let Some(authority) = &authority {
        add("--ca", authority.as_os_str());
    }
    // Without TLS, the password could be read on the network, or reach a stranger at a former address.
    let is_encrypted = has("ca") || authority.is_some();
    let has_login = has("user") || has("password_file") || password_variable("QUORATE_PASSWORD").is_some();
    if let Some(password) = readable(&own.settings.admin_password_file).filter(|_| is_encrypted && !has_login)
    {
        add("--user", ADMIN.as_ref());
        add("--password-file", password.as_os_str());
    }
    Some(flags)
}

/// The client addresses of the machines in this machine's map, or else of those in the settings.
fn servers(own: &Own) -> Vec<String> {
    let (map, here) = (own.stored_map(), own.client());
    let mut servers: Vec<Address> = match map.count_groups(own.settings.groups) {
        // The other machines may not have their proxies yet. The proxy of this machine knows the servers.
        1 if own.settings.is_sharded => Vec::new(),
        1 => {
            map.groups.values().flat_map(GroupMap::clients).filter_map(|client| client.parse().ok()).collect()
        }
        _ => machines_in(&map).into_iter().collect(),
    };
    if servers.is_empty() {
        servers
            .extend(own.settings.machines.iter().map(|host| Address { host: host.clone(), port: here.port }));
    }
    // The proxy of this machine works even if the machine holds no group.
    if own.settings.is_sharded {
        servers.retain(|server| *server != here);
        servers.insert(0, here);
    }
    servers.iter().map(Address::to_string).collect()
}
