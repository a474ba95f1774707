//! Routing for a client of Redis Cluster, to which the proxy shows each group as one *node* with its own
//! port. Such a client sends a command without keys to every node that the command concerns, and combines the
//! answers. So each node must run the command only in its own group.

use std::sync::Arc;

use bytes::Bytes;
use quorate_keyspace::commands::{self, is_word};
use quorate_keyspace::scripts::scope::{WHOLE_GROUP, is_for_whole_group};
use quorate_keyspace::slots::slot_of;
use quorate_keyspace::{Flags, Spec};
use quorate_resp::Protocol;

use super::{Router, Waiting};
use crate::node::{Node, is_key_event};
use crate::replies::error;
use crate::subscriber_counts::{NodeCounts, SubscriberCounts};
use crate::target::Target;

/// The index of the word that gives the number of keys in `EVAL`, `FCALL` and their variants.
const KEY_COUNT_AT: usize = 2;
/// Commands that the proxy's plain port, the port for ordinary Redis clients, refuses because they concern
/// one group. A node passes them on to its own group.
const FOR_OWN_SERVER: [&[&str]; 4] =
    [&["bgsave"], &["config", "set"], &["cluster", "countkeysinslot"], &["cluster", "getkeysinslot"]];

impl Router {
    /// Replaces the router's node, after the map of the nodes has changed.
    pub fn update_node(&mut self, node: Node) {
        self.node = Some(node);
    }

    /// Counts the subscriptions of this client for `PUBSUB` at the nodes. A client of the plain port counts
    /// at the node of group 1. Must be called before the first command.
    pub fn count_subscriptions_in(&mut self, all: Arc<SubscriberCounts>) {
        let group = self.node.as_ref().map_or(1, |node| node.group);
        self.subscriptions.counts = Some(NodeCounts { all, group });
    }

    /// The target of the next command on this node. `target` is the command's target on the plain port.
    pub(super) fn target_as_node(&mut self, target: Target, database: u8) -> Target {
        let Some(&Node { group: own, .. }) = self.node.as_ref() else { return target };
        let words = self.next_words();
        let spec = commands::find(words).filter(|spec| spec.takes_words(words.len()));
        let is_script =
            self.sharding.spreads(database) && spec.is_some_and(|spec| is_script_without_keys(spec, words));
        let concerns_group = is_script
            || matches!(target, Target::Scan { .. } | Target::LaterScan(_))
            || matches!(target, Target::All(merge) if merge.concerns_data());
        let is_in_other_group = self.transaction.as_ref().and_then(|it| it.group).is_some_and(|it| it != own);
        if concerns_group && !is_in_other_group {
            // This word in place of the number of keys lets the script use all keys of the group.
            if is_script && let Some(Waiting { words: Ok(words), .. }) = self.waiting.front_mut() {
                words[KEY_COUNT_AT] = Bytes::from_static(WHOLE_GROUP.as_bytes());
            }
            return Target::Keys { group: own, blocks: false };
        }
        if self.transaction.is_some() {
            return target;
        }
        let begins_with = |start: &[&str]| {
            start.len() <= words.len() && words.iter().zip(start).all(|(word, name)| is_word(word, name))
        };
        if matches!(target, Target::Cluster | Target::Refused(_))
            && FOR_OWN_SERVER.into_iter().any(begins_with)
        {
            let is_about_keys = matches!(target, Target::Cluster) && self.sharding.has_whole_database_0();
            let group = if is_about_keys { self.group_of_database_0() } else { own };
            return Target::Keys { group, blocks: false };
        }
        // The node's own group checks login, permission and syntax, and then replies `WRONGGROUP`. The node
        // turns that reply into the answer of an empty database.
        let is_for_other_database = matches!(target, Target::Keys { group, .. } if group != own)
            && spec.is_some_and(|spec| spec.has(Flags::WHOLE_DATABASE));
        // `INFO` and `FUNCTION LIST` must describe the node's group, even if the last command had a key of
        // another group.
        let is_for_any_group = matches!(target, Target::Any) && self.can_ask(own);
        if is_for_other_database || is_for_any_group { Target::OfNode(own) } else { target }
    }

    /// The redirection for the next command, if a split has moved its keys from this node's group to `group`.
    /// The node could run the command. But its client would then never ask for the new map, and would leave
    /// the child out of `SCAN` and `FLUSHALL`.
    pub(super) fn moved(&self, group: u8) -> Option<Bytes> {
        let node = self.node.as_ref().filter(|node| node.group != group && self.session.is_none())?;
        let mut ancestors = std::iter::successors(Some(group), |group| self.sharding.parent_of(*group));
        ancestors.find(|ancestor| *ancestor == node.group)?;
        let (words, master) = (self.next_words(), node.map.shards.get(usize::from(group - 1))?.first()?);
        let spec = commands::find(words).filter(|_| self.sharding.spreads(self.settings.database()))?;
        let mut slots = spec.keys_in(&words[spec.names()..]).map(|key| slot_of(key));
        let slot = slots.next().filter(|first| slots.all(|slot| slot == *first))?;
        Some(error(&format!("MOVED {slot} {}:{}", master.host, master.port)))
    }

    /// Whether this group serves, and has the client's subscriptions if the client has any.
    fn can_ask(&self, group: u8) -> bool {
        let listening = self.subscriptions.groups();
        self.serving.contains(group) && (listening.is_empty() || listening.contains(group))
    }

    /// Adapts a server's reply to a command that any group can answer, if the client is connected to a node.
    pub(super) fn as_node(&self, words: &[Bytes], reply: Bytes) -> Bytes {
        let Some(node) = &self.node else { return reply };
        let protocol = if self.settings.is_resp3() { Protocol::Resp3 } else { Protocol::Resp2 };
        node.answer(words, reply, (self.serving, self.subscriptions.counts.as_ref()), protocol)
    }

    /// Whether this message belongs to another node. A client that wants all keyspace notifications
    /// subscribes on every master, so each node passes on only the notifications of its own group.
    pub(super) fn is_for_other_node(&self, group: u8, message: &[u8]) -> bool {
        self.node.as_ref().is_some_and(|node| node.group != group && is_key_event(message))
    }
}

fn is_script_without_keys(spec: &Spec, words: &[Bytes]) -> bool {
    spec.runs_script() && (*words[KEY_COUNT_AT] == *b"0" || is_for_whole_group(spec, &words[spec.names()..]))
}

#[cfg(test)]
mod tests {
    use quorate_keyspace::Sharding;

    use super::*;
    use crate::replies::command;
    use crate::{Output, ToGroups};

    #[test]
    fn a_script_without_keys_names_the_whole_group() {
        let node = Node { group: 2, map: Arc::default(), zone: Arc::default() };
        let mut router = Router::new(Sharding::new(3, false).unwrap(), (1..=3).collect(), "", Some(node));
        let mut out = Output::default();
        router.command(Ok(["EVAL_RO", "return 1", "0"].map(Bytes::from).into()), &mut out);
        assert_eq!(out.to_groups, [ToGroups::Send(2, command(&["EVAL_RO", "return 1", WHOLE_GROUP]))]);
    }
}
