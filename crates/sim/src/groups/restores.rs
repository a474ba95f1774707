//! An operator restores backups of a group, perhaps the wrong backups, and perhaps while the group is
//! running. Two proxies start and write meanwhile. Checks that no server serves the data of another group,
//! and that no proxy writes to both a group and its restored copy.

use bytes::Bytes;
use quorate_keyspace::Placement;
use quorate_replica::config::check_placement;
use quorate_routing::Claim;

use crate::world::prng::Prng;

const EVENTS: u64 = 200;

/// A server at the address of group 1.
struct Server {
    cluster: Bytes,
    /// The group to which the server's data belongs, as stored in its state.
    placement: Placement,
    is_up: bool,
}

#[derive(Default)]
struct Proxy {
    claim: Claim,
    /// The cluster that has received this proxy's writes.
    used: Option<Bytes>,
    /// The last time that this proxy asked, servers of two different clusters answered.
    is_undecided: bool,
}

pub(crate) fn run(seed: u64) -> Result<u64, String> {
    let (mut prng, mut writes) = (Prng::new(seed), 0);
    let [own, other] = [1, 2].map(|group| Placement::new(group, 2).expect("one of two"));
    let mut servers = [0, 1].map(|_| Server { cluster: "first".into(), placement: own, is_up: true });
    let mut proxies = [Proxy::default(), Proxy::default()];
    for event in 0..EVENTS {
        let (proxy, at) = (&mut proxies[prng.below(2) as usize], prng.below(2) as usize);
        match prng.below(40) {
            0 => {
                servers[at] = Server {
                    cluster: event.to_string().into(),
                    placement: if prng.chance(0.3) { other } else { own },
                    is_up: false,
                }
            }
            1 | 2 => servers[at].is_up = false,
            3..8 => servers[at].is_up = check_placement(own, servers[at].placement).is_ok(),
            8 | 9 => *proxy = Proxy::default(),
            _ if !proxy.claim.is_known() => {
                let answers: Vec<((), Bytes)> =
                    servers.iter().filter(|it| it.is_up).map(|it| ((), it.cluster.clone())).collect();
                proxy.is_undecided = answers.iter().any(|(_, cluster)| *cluster != answers[0].1);
                // After a disagreement, the proxy tries again later.
                let _ = proxy.claim.learn(&answers);
            }
            _ if servers[at].is_up && proxy.claim.accepts(&servers[at].cluster) => {
                let Server { cluster, placement, .. } = &servers[at];
                if *placement != own {
                    return Err(format!("a server with the data of {placement} serves as {own}"));
                }
                if proxy.is_undecided || proxy.used.get_or_insert_with(|| cluster.clone()) != cluster {
                    return Err("writes can go to a group and to its restored copy".to_owned());
                }
                writes += 1;
            }
            _ => {}
        }
    }
    Ok(writes)
}
