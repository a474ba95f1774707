//! Finds the nodes of a Redis Cluster with `CLUSTER NODES`. Each node is asked about itself, because the
//! other nodes learn of a change only later.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail};
use quorate_basis::address::Address;
use quorate_cutover::{Layout, Slots, SourceNode};
use quorate_resp::Frame;

use super::at_once::at_once;
use super::server::{Questions, Source, text};
use super::share::Share;
use super::topology::{ANSWER_MAX, Topology};

/// The most nodes of a source. Redis advises at most 1,000.
const NODES_MAX: usize = 2_000;
/// How many characters of a node id identify a source.
const ID_CHARACTERS: usize = 16;
pub(super) const QUESTION: [&str; 2] = ["CLUSTER", "NODES"];

/// What one node says about itself, and about the others.
pub(crate) struct View {
    pub(crate) own: SourceNode,
    pub(crate) others: Vec<SourceNode>,
}

impl View {
    /// Parses the reply of `source` to [`QUESTION`].
    pub(crate) fn parse(source: &Source, answer: &Frame) -> anyhow::Result<Self> {
        let (mut own, mut others) = (None, Vec::new());
        for line in text(answer).lines().filter(|line| !line.is_empty()) {
            let (node, flags) = node_of(line, source.is_encrypted)
                .with_context(|| format!("{source} answers CLUSTER NODES with {}", line.escape_debug()))?;
            if flags.contains(&"myself") {
                own = Some(node);
            // A node that is only being introduced has no id and no role yet.
            } else if !flags.contains(&"handshake") {
                others.push(node);
            }
        }
        Ok(Self { own: own.with_context(|| format!("{source} is missing in its CLUSTER NODES"))?, others })
    }
}

/// Parses `id ip:port@bus[,hostname] flags master ping pong epoch link slot…`. With TLS, the hostname is
/// preferred, because certificates name hosts.
fn node_of(line: &str, is_encrypted: bool) -> Option<(SourceNode, Vec<&str>)> {
    let words: Vec<&str> = line.split(' ').collect();
    let [id, endpoint, flags, master, _, _, epoch, link, ref slots @ ..] = words[..] else { return None };
    let flags: Vec<&str> = flags.split(',').collect();
    let mut parts = endpoint.split(',');
    let (ip, port) = parts.next()?.split('@').next()?.rsplit_once(':')?;
    let host = parts.next().filter(|name| is_encrypted && !name.is_empty()).unwrap_or(ip);
    let address = Address { host: host.to_owned(), port: port.parse().ok()? }.to_string();
    let (mut ranges, mut moving) = (Vec::new(), None);
    for word in slots {
        match word.strip_prefix('[') {
            Some(mark) => moving = Some(mark.split('-').next()?.parse().ok()?),
            None => {
                let (first, last) = word.split_once('-').unwrap_or((word, word));
                ranges.push((first.parse().ok()?, last.parse().ok()?));
            }
        }
    }
    let is_master = flags.contains(&"master");
    // A replica of Valkey can list the slots of its master.
    let slots = Slots::new(ranges.into_iter().filter(|_| is_master));
    let (id, epoch, moving) = (id.to_owned(), epoch.parse().ok()?, moving.filter(|_| is_master));
    let follows = Some(master.to_owned()).filter(|_| !is_master);
    let is_suspected =
        link == "disconnected" || flags.iter().any(|flag| ["fail", "fail?", "noaddr"].contains(flag));
    let node = SourceNode {
        id,
        address,
        silence: None,
        is_suspected,
        is_lost: false,
        is_master,
        follows,
        slots,
        epoch,
        moving,
    };
    Some((node, flags))
}

/// The layout according to the nodes that have answered. `silence` says why another node has not.
pub(crate) fn layout_of(views: Vec<View>, silence: impl Fn(&SourceNode) -> String) -> Layout {
    let mut nodes = BTreeMap::new();
    for View { own, others } in views {
        nodes.insert(own.id.clone(), own);
        for other in others {
            let silent = || SourceNode { silence: Some(silence(&other)), moving: None, ..other.clone() };
            nodes.entry(other.id.clone()).or_insert_with(silent).is_suspected |= other.is_suspected;
        }
    }
    Layout { nodes: nodes.into_values().collect() }
}

/// Asks the node at the address that the cluster has announced for it.
fn ask(given: &Source, node: &SourceNode) -> anyhow::Result<View> {
    let address: Address = node.address.parse().map_err(|_| anyhow::anyhow!("it has no address"))?;
    let source = Source { timeout: given.timeout.min(ANSWER_MAX), ..given.at(&address) };
    let mut view = View::parse(&source, &Questions::open_to_any(&source)?.ask(&QUESTION)?)?;
    if view.own.id != node.id {
        bail!("another node has its address");
    }
    view.own.address.clone_from(&node.address);
    Ok(view)
}

pub(crate) fn find(given: &Source, questions: &mut Questions) -> anyhow::Result<Topology> {
    let mut first = View::parse(given, &questions.ask(&QUESTION)?)?;
    // The given address can be a name for all nodes, so the announced address is better. But behind NAT, only
    // the given address works.
    if first.others.is_empty() || ask(given, &first.own).is_err() {
        first.own.address = given.address.to_string();
    }
    let mut asked = BTreeSet::from([first.own.id.clone()]);
    let (mut views, mut silences) = (vec![first], BTreeMap::new());
    loop {
        let others = views.iter().flat_map(|view| &view.others);
        let new: Vec<SourceNode> = others.filter(|node| asked.insert(node.id.clone())).cloned().collect();
        if new.is_empty() {
            break;
        }
        if asked.len() > NODES_MAX {
            bail!("{given} belongs to a cluster of more than {NODES_MAX} nodes, which cannot be imported");
        }
        for (node, view) in new.iter().zip(at_once(&new, |node| ask(given, node))) {
            match view {
                Ok(view) => views.push(view),
                Err(why) => drop(silences.insert(node.id.clone(), format!("{why:#}"))),
            }
        }
    }
    Ok(topology_of(given, layout_of(views, |node| silences.get(&node.id).cloned().unwrap_or_default())))
}

fn topology_of(given: &Source, layout: Layout) -> Topology {
    let address = |node: &SourceNode| node.address.parse::<Address>().ok();
    let mut answering: Vec<&SourceNode> = layout.nodes.iter().filter(|node| node.silence.is_none()).collect();
    answering.sort_by_key(|node| (!node.is_shard(), &node.slots));
    let server = |node: &SourceNode| {
        Some(Source { share: Share::of_slots(&node.slots), is_node: true, ..given.at(&address(node)?) })
    };
    Topology {
        servers: answering.into_iter().filter_map(server).collect(),
        ids: layout.nodes.iter().map(|node| node.id.chars().take(ID_CHARACTERS).collect()).collect(),
        addresses: layout.nodes.iter().filter_map(address).collect(),
        layout: Some(layout),
        silent_groups: Vec::new(),
        is_quorate: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "a 10.0.0.1:7000@17000,one.example,tls-port=0 myself,master - 0 0 3 connected 0-99 101 [100-<-b]\n\
        b ::1:7001@17001 master,fail - 1 2 4 disconnected 100 102-16383\n\
        c :0@0 slave,noaddr a 1 2 3 disconnected\n\
        d 10.0.0.4:7000@17000 handshake - 0 0 0 connected\n";

    fn view(url: &str, nodes: &str) -> anyhow::Result<View> {
        View::parse(&url.parse().unwrap(), &Frame::Bulk(nodes.to_owned().into()))
    }

    #[test]
    fn a_node_describes_itself_and_the_others() {
        let View { own, others } = view("redis://x", NODES).unwrap();
        assert_eq!((&*own.address, own.epoch, own.moving), ("10.0.0.1:7000", 3, Some(100)));
        assert_eq!(own.slots.to_string(), "0-99 101");
        let others: Vec<_> = others.iter().map(|node| (&*node.id, node.is_master)).collect();
        assert_eq!(others, [("b", true), ("c", false)]);
        assert_eq!(view("rediss://x", NODES).unwrap().own.address, "one.example:7000");
    }

    #[test]
    fn a_reply_that_cannot_be_read_is_an_error() {
        for nodes in
            ["", "a b c", "a h:1@2 myself,master - 0 0 3 connected 7-x", "a h:1@2 master - 0 0 3 connected"]
        {
            assert!(view("redis://x", nodes).is_err(), "{nodes}");
        }
    }
}
