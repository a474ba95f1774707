//! `quorate proxy --check`: tests whether a proxy could start with these settings. It does not connect to the
//! servers, because a proxy also starts while they are down.

use std::net::{TcpListener, ToSocketAddrs as _};
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;

use anyhow::{Context as _, ensure};
use quorate_basis::address::Address;
use quorate_basis::settings::Notes;
use quorate_proxy::Address as Listen;

use super::{ProxyArgs, check_for_groups, for_clients, parse_listen};
use crate::cli::check::CheckReport;
use crate::cli::{Failed, LOGIN, TLS};

/// Prints a line for each check. Fails if a check fails.
pub(super) fn check(args: &ProxyArgs, notes: &Notes) -> Result<(), Failed> {
    let groups = args.access.groups.unwrap_or(1);
    let mut report = CheckReport::begin(notes)?;
    report.environment(false)?;
    report.warnings("addresses", &args.port_warnings(notes)())?;
    // The checks below depend on whether there is a login.
    report.result("secrets", secrets(args))?;
    match check_for_groups(args, groups) {
        Ok(warning) => report.warnings("groups", warning.as_slice())?,
        Err(problem) => report.result("groups", Err(problem))?,
    }
    report.result("ports", ports(args, groups))?;
    report.result("servers", servers(args, groups))?;
    let unknown = args.access.servers.iter().filter(|server| server.to_string().to_socket_addrs().is_err());
    let warning =
        |server: &Address| notes.locate(&format!("the name '{}' in --servers has no address", server.host));
    report.warnings("servers", &unknown.map(warning).collect::<Vec<_>>())?;
    report.finish(args.strict)
}

fn secrets(args: &ProxyArgs) -> anyhow::Result<String> {
    args.access.read_secrets()?;
    args.tls_certs.as_deref().map(for_clients).transpose()?;
    let login = LOGIN.get().map_or_else(
        || "each client logs in itself".to_owned(),
        |login| format!("the proxy logs in as {}", login.user),
    );
    let encryption = if TLS.get().is_some() { "with" } else { "without" };
    Ok(format!("{login}, {encryption} TLS to the servers"))
}

fn servers(args: &ProxyArgs, groups: u8) -> anyhow::Result<String> {
    let names: Vec<String> = args.access.servers.iter().map(Address::to_string).collect();
    if groups == 1 {
        return Ok(names.join(", "));
    }
    // The last group has the highest ports.
    args.access.of_group(groups).context("--servers")?;
    Ok(format!("{groups} groups on {}", names.join(", ")))
}

/// Tests that the ports are free. All ports stay open until the end, because two settings may name the same
/// port.
fn ports(args: &ProxyArgs, groups: u8) -> anyhow::Result<String> {
    let mut all = Vec::new();
    for text in &args.listen {
        all.push(("listen", parse_listen(text)?));
    }
    if let Some(first) = &args.cluster_listen {
        for group in 0..=groups {
            let address = first.of_group(group).map_err(anyhow::Error::msg).context("--cluster-listen")?;
            all.push(("cluster-listen", Listen::Tcp(address.to_string())));
        }
    }
    all.extend(args.http_listen.iter().map(|address| ("http-listen", Listen::Tcp(address.to_string()))));
    let open = |(flag, address): &(&str, Listen)| {
        let opened = match address {
            Listen::Tcp(address) => TcpListener::bind(address).map(Some).map_err(Into::into),
            Listen::Unix(path) => check_socket(path).map(|()| None),
        };
        opened.with_context(|| format!("--{flag} {address} (if this proxy runs now, that is the reason)"))
    };
    let _open = all.iter().map(open).collect::<anyhow::Result<Vec<_>>>()?;
    Ok(format!(
        "{} are free",
        all.iter().map(|(_, address)| address.to_string()).collect::<Vec<_>>().join(", ")
    ))
}

/// Tests the path of a Unix socket without creating the socket. A stale socket is no problem, because the
/// proxy replaces it.
fn check_socket(path: &Path) -> anyhow::Result<()> {
    SocketAddr::from_pathname(path)?;
    ensure!(path.parent().is_some_and(Path::is_dir), "its directory does not exist");
    if let Ok(found) = path.symlink_metadata() {
        ensure!(found.file_type().is_socket(), "the file exists and is not a socket");
        ensure!(UnixStream::connect(path).is_err(), "another process listens there");
    }
    Ok(())
}
