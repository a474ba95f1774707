//! The addresses at which a proxy looks for one group: those that the operator has given, and those that the
//! proxy has learned from a [map](crate::map).

use std::sync::Arc;

/// The most addresses that a proxy remembers for one group. Further addresses are ignored until it restarts.
const ADDRESSES_MAX: usize = 1_024;

/// The addresses of one group. Each address keeps its index for good, so that connections can refer to it.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// The given addresses, followed by the learned addresses.
    all: Vec<Arc<str>>,
    given: usize,
    /// The indexes of the group's members in the latest map.
    members: Vec<usize>,
}

impl Addresses {
    /// Starts with the addresses that the operator has given.
    pub fn new(given: Vec<Arc<str>>) -> Self {
        Self { given: given.len(), all: given, members: Vec::new() }
    }

    /// Notes the addresses of the group's current members.
    pub fn learn<'a>(&mut self, members: impl Iterator<Item = &'a str>) {
        self.members.clear();
        for member in members {
            let known = self.all.iter().position(|address| &**address == member);
            if known.is_none() && self.all.len() < ADDRESSES_MAX {
                self.members.push(self.all.len());
                self.all.push(member.into());
            }
            self.members.extend(known);
        }
    }

    /// The indexes of the addresses to try. The given addresses always stay among them, because a learned
    /// address may be unreachable from here, for example behind NAT.
    pub fn in_use(&self) -> Vec<usize> {
        sabotage!(in_use(&self.members));
        (0..self.given).chain(self.members.iter().copied().filter(|at| *at >= self.given)).collect()
    }

    /// The indexes of the group's members in the latest map.
    pub fn members(&self) -> &[usize] {
        &self.members
    }

    /// Whether the server at this address must show the known cluster id before it gets a password. An
    /// address that a member once had may belong to a stranger now.
    pub fn needs_proof(&self, at: usize) -> bool {
        sabotage!(needs_proof());
        at >= self.given
    }

    /// The address with this index.
    pub fn get(&self, at: usize) -> &Arc<str> {
        &self.all[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learned_address_is_used_only_while_it_is_a_member() {
        let mut addresses = Addresses::new(vec!["a".into(), "b".into()]);
        addresses.learn(["b", "c"].into_iter());
        assert_eq!(addresses.in_use(), [0, 1, 2]);
        addresses.learn(["d"].into_iter());
        assert_eq!(addresses.in_use(), [0, 1, 3]);
        assert_eq!(
            (&**addresses.get(2), addresses.needs_proof(1), addresses.needs_proof(2)),
            ("c", false, true)
        );
    }
}
