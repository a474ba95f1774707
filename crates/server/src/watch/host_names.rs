//! The operator of machines with supervisors knows host names, and has never chosen a node id.

use std::collections::BTreeMap;

use crate::server::Server;

/// The host name of each server that this server knows, by its node id. Empty without a supervisor.
pub(super) fn of(server: &Server) -> BTreeMap<u64, String> {
    let Some(own) = &server.config.assignment else { return BTreeMap::new() };
    let others = server.peers.addresses().into_iter().map(|(id, address)| (id.get(), address.host));
    others.chain([(own.id, own.name.clone())]).collect()
}

/// Replaces `server 1` by `host1`, and `servers 1, 2 and 3` by `host1, host2 and host3`.
pub fn with_host_names(text: &str, names: &BTreeMap<u64, String>) -> String {
    let words: Vec<&str> = text.split(' ').collect();
    let (mut result, mut at) = (Vec::new(), 0);
    while let Some(word) = words.get(at) {
        let noun = word.trim_start_matches('(');
        let (before, rest) = (&word[..word.len() - noun.len()], &words[at + 1..]);
        let (before, count) = match noun {
            "server" | "Server" | "node" => (before.to_owned(), 1),
            "servers" => {
                (before.to_owned(), rest.iter().position(|word| *word == "and").map_or(0, |and| and + 2))
            }
            "learner" => (format!("{word} "), 1),
            _ => (String::new(), 0),
        };
        let name = |word: &&str| if *word == "and" { Some("and".to_owned()) } else { host_name(word, names) };
        let ids = rest.get(..count).filter(|ids| ids.first().is_some_and(|first| *first != "and"));
        let hosts: Option<Vec<String>> = ids.and_then(|ids| ids.iter().map(name).collect());
        at += 1 + hosts.as_ref().map_or(0, Vec::len);
        result.push(hosts.map_or_else(|| (*word).to_owned(), |hosts| before + &hosts.join(" ")));
    }
    result.join(" ")
}

/// The host name for a word that is a known node id, followed by the word's punctuation.
fn host_name(word: &str, names: &BTreeMap<u64, String>) -> Option<String> {
    let id = word.trim_end_matches(|letter: char| letter.is_ascii_punctuation());
    Some(format!("{}{}", names.get(&id.parse().ok()?)?, &word[id.len()..]))
}
