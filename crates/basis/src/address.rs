//! A host and a port, as flags, commands and messages write them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::ToSocketAddrs as _;
use std::str::FromStr;

use quorate_raft::NodeId;

/// The most servers that can found a cluster.
const FOUNDERS_MAX: usize = 7;

/// A host and a port. A host name is resolved at every connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// A name, an IPv4 address, or an IPv6 address without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// Parses a node id.
///
/// # Errors
/// If the text is not a number of 1 or more.
pub fn parse_id(text: &str) -> Result<NodeId, String> {
    let id = text.trim().parse().ok().and_then(NodeId::new);
    id.ok_or_else(|| "the number of a server is 1 or more".to_owned())
}

/// Parses the value of `--peers`. An empty text names no server.
pub fn parse_peers(text: &str) -> Result<BTreeMap<NodeId, Address>, String> {
    let mut peers = BTreeMap::new();
    for peer in text.split(',').filter(|peer| !peer.is_empty()) {
        let (id, address) = peer.split_once('=').ok_or_else(|| format!("'{peer}' is not ID=HOST:PORT"))?;
        let id = parse_id(id).map_err(|problem| format!("'{peer}': {problem}"))?;
        let address: Address = address.parse().map_err(|problem| format!("'{peer}': {problem}"))?;
        if peers.values().any(|other| *other == address) {
            return Err(format!("two servers have the address {address}"));
        }
        if peers.insert(id, address).is_some() {
            return Err(format!("server {} is named twice", id.get()));
        }
    }
    if peers.len() > FOUNDERS_MAX {
        return Err(format!(
            "{} servers are named; a cluster starts with at most {FOUNDERS_MAX}",
            peers.len()
        ));
    }
    Ok(peers)
}

/// Why a text is not an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the texts say it")]
pub enum BadAddress {
    #[error("an address is HOST:PORT, such as 127.0.0.1:6379 or [::1]:6379")]
    NoHostAndPort,
    #[error("it is empty. If it comes from a variable, set that first: SERVERS=10.0.0.1:6379,10.0.0.2:6379")]
    Empty,
    #[error("a port is a number from 1 to 65535")]
    NoPort,
    #[error("for all addresses of a machine, write 0.0.0.0:PORT, or [::]:PORT for IPv6, too")]
    AnyHost,
}

impl FromStr for Address {
    type Err = BadAddress;

    fn from_str(text: &str) -> Result<Self, BadAddress> {
        let (host, port) = text.trim().rsplit_once(':').ok_or(BadAddress::NoHostAndPort)?;
        let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        // In an IPv6 address without brackets, the last group of digits would be mistaken for the port.
        if bracketed.is_none() && host.contains(':') {
            return Err(BadAddress::NoHostAndPort);
        }
        let host = bracketed.unwrap_or(host);
        if ["", "*"].contains(&host) && !port.is_empty() {
            return Err(BadAddress::AnyHost);
        }
        if host.is_empty() || host.contains(char::is_whitespace) {
            return Err(BadAddress::NoHostAndPort);
        }
        let port = port.parse().ok().filter(|port| *port != 0).ok_or(BadAddress::NoPort)?;
        Ok(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl Address {
    /// Whether the host stands for all addresses of a machine, such as `0.0.0.0`. No other machine can
    /// connect to such an address.
    pub fn is_unspecified(&self) -> bool {
        self.host.parse().is_ok_and(|address: std::net::IpAddr| address.is_unspecified())
    }

    /// Whether only this machine can reach the address.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost"
            || self.host.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
    }
}

/// Returns a warning for each listening address in `ports` whose host name resolves to a loopback address,
/// although one of `servers` is on another machine. Debian's line `127.0.1.1 NAME` in `/etc/hosts` has this
/// effect. `ports` pairs each address with the name of its flag. The function resolves names, so it can take
/// seconds.
pub fn unreachable_ports<'a>(
    ports: impl Iterator<Item = (&'a str, &'a Address)>,
    mut servers: impl Iterator<Item = &'a Address>,
) -> Vec<String> {
    // A port is opened on the first address of its name.
    let loopback_of = |address: &Address| {
        let first = (address.host.as_str(), address.port).to_socket_addrs().ok()?.next()?;
        Some(first.ip()).filter(std::net::IpAddr::is_loopback)
    };
    let warning = |(flag, address): (&str, &Address)| {
        let (host, ip) = (&address.host, loopback_of(address)?);
        Some(format!(
            "--{flag} {address}: only this machine can connect, because {host} stands for {ip} here, probably in /etc/hosts. Correct \
             that line, or write the address of this machine in the network"
        ))
    };
    let warnings: Vec<String> =
        ports.filter(|(_, address)| !address.is_loopback()).filter_map(warning).collect();
    if warnings.is_empty() || servers.any(|server| loopback_of(server).is_none()) {
        warnings
    } else {
        Vec::new()
    }
}

/// The most characters of a zone's name, as for the value of a label in Kubernetes.
pub const ZONE_CHARS_MAX: usize = 63;

/// Parses the name of an availability zone.
///
/// # Errors
/// If the name is empty or too long, or has characters that would break a line of `INFO`.
pub fn parse_zone(text: &str) -> Result<String, String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_./".contains(letter);
    if text.is_empty() || text.len() > ZONE_CHARS_MAX || !text.chars().all(is_allowed) {
        return Err(format!(
            "write one name such as eu-west-1a, with at most {ZONE_CHARS_MAX} letters, digits and the characters - _ . /"
        ));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_and_a_port() {
        for text in ["127.0.0.1:1", "[::1]:65535", "db.example:6379"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        for text in ["", "a", ":1", "a:", "a:0", "a:65536", "::1:1", "a b:1"] {
            text.parse::<Address>().unwrap_err();
        }
        assert_eq!(":6379".parse::<Address>(), Err(BadAddress::AnyHost));
        assert_eq!("*:6379".parse::<Address>(), Err(BadAddress::AnyHost));
        assert!("localhost:1".parse::<Address>().unwrap().is_loopback());
        assert!("[::1]:1".parse::<Address>().unwrap().is_loopback());
        assert!(!"0.0.0.0:1".parse::<Address>().unwrap().is_loopback());
    }
}
