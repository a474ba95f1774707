//! The demo as a person uses it: instructions, and typed numbers that kill servers.

use anyhow::bail;
use quorate_basis::wording::shell_word;
use tokio::time::sleep;

use super::forwarder::Forwarder;
use super::servers::Servers;
use super::{HOST, PORT_DEFAULT, input_lines};
use crate::cli::{LOOK_EVERY, complain, print};

/// Starts the servers, and returns only if they fail.
pub(super) async fn serve(servers: &mut Servers) -> anyhow::Result<()> {
    let subject = if servers.site.ports.len() == 1 { "one server" } else { "three servers" };
    print(format!("Starting {subject} with data in {}.\n", servers.site.directory.display()))?;
    servers.start_all().await?;
    if servers.site.is_temporary() {
        let forwarder = Forwarder::start()?;
        forwarder.route(servers, servers.leader().await?);
        print(temporary_instructions(servers, &forwarder))?;
    } else {
        print(instructions(servers))?;
    }
    let mut lines = input_lines();
    loop {
        tokio::select! {
            Some(line) = lines.recv() => typed(servers, line.trim()).await?,
            () = sleep(LOOK_EVERY) => {}
        }
        if let Some((id, status)) = servers.reap().await {
            complain(&format!("server {id} ended ({status}); {} says why", servers.site.log().display()));
            if servers.running().is_empty() {
                bail!("no server is left");
            }
        }
    }
}

/// Kills the server whose id the user has typed, or restarts it if it is down.
async fn typed(servers: &mut Servers, line: &str) -> anyhow::Result<()> {
    let text = match servers.site.ids().find(|id| line.parse() == Ok(*id)) {
        None => format!("Type a number from 1 to {} to kill that server.\n", servers.site.ports.len()),
        Some(id) if servers.is_dead(id) => {
            servers.start(id)?;
            format!("Server {id} starts again.\n")
        }
        Some(id) => {
            servers.kill(id).await;
            format!("Server {id} is dead. To start it again, type {id} and Enter.\n")
        }
    };
    Ok(print(text)?)
}

/// The instructions for the user. Each command in them works when it is copied.
fn instructions(servers: &Servers) -> String {
    let site = &servers.site;
    let ports: Vec<String> = site.ports.iter().map(|ports| ports.client.to_string()).collect();
    let flags = match site.ports_of(1).client {
        PORT_DEFAULT => String::new(),
        _ => format!(" --servers {}", site.addresses().join(",")),
    };
    let mut text =
        format!("The cluster is ready on {HOST}, ports {}. In another terminal, try:\n\n", ports.join(", "));
    if is_in_path("redis-cli") {
        for (port, command) in
            ports.iter().zip(["SET greeting hello", "APPEND greeting ' world'", "GET greeting"])
        {
            text.push_str(&format!("  redis-cli -p {port} {command}\n"));
        }
        text.push('\n');
    }
    text.push_str(&things_to_try(servers, &flags));
    text.push_str(&format!(
        "\nCtrl-C stops the servers and keeps their data in {}, where {} is their log.\n\n",
        site.directory.display(),
        site.log().display()
    ));
    text
}

fn temporary_instructions(servers: &Servers, forwarder: &Forwarder) -> String {
    let flags = format!(" --servers {}", servers.site.addresses().join(","));
    format!(
        "Ready for any Redis client at {}\n\nIn another terminal, try:\n\n{}\nCtrl-C ends the demo and deletes its data.\n\n",
        forwarder.url(),
        things_to_try(servers, &flags)
    )
}

/// `flags` tell the tools where the servers are.
fn things_to_try(servers: &Servers, flags: &str) -> String {
    let binary = shell_word(&servers.binary);
    let mut text = String::new();
    for command in ["put greeting hello", "append greeting ' world'", "get greeting", "status"] {
        text.push_str(&format!("  {binary} {command}{flags}\n"));
    }
    let console = servers.site.ports_of(1).http;
    text.push_str(&format!("\nTo see the cluster in a browser, open http://{HOST}:{console}\n"));
    text.push_str(&format!(
        "\nTo kill a server, type its number here, such as {}, and Enter. To start the server again, type its \
         number again.\n",
        servers.site.ports.len().min(2)
    ));
    if cfg!(debug_assertions) {
        text.push_str(
            "\nThis binary is a debug build: quick to compile, but slow. For real use: cargo build --release\n",
        );
    }
    text
}

fn is_in_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}
