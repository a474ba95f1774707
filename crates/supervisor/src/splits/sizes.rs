//! How splits would divide the data of a group. Half of the slots can have any part of the data, because a
//! database, a tag or a key is never divided. So the keys are measured.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use quorate::{Kind, ServerReport};
use quorate_keyspace::Sharding;
use quorate_layout::GROUPS_MAX;
use tokio::time::{Instant, sleep};

use super::item;
use crate::servers::Owner;
use crate::supervisor::Supervisor;

/// The pause between two slices of a measurement, in which the server works only for its clients.
const SLICE_PAUSE: Duration = Duration::from_millis(2);
/// A full group is measured again after this many times the duration of the measurement, but not before
/// `REST_MIN`.
const REST_FACTOR: u32 = 100;
const REST_MIN: Duration = Duration::from_secs(10);

/// The bytes of one group's keys, by the groups that would have them after all possible splits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sizes([u64; GROUPS_MAX as usize]);

impl Sizes {
    /// Walks through all keys of this server.
    pub async fn measure(server: &mut Owner, sharding: Sharding) -> io::Result<Self> {
        let code = sharding.grown_to(GROUPS_MAX).unwrap_or(sharding).code();
        let (mut sizes, mut cursor) = (Self::default(), 0_u64);
        loop {
            let reply = server.run(&format!("GROUP SPLIT SIZES {code} {cursor}")).await?;
            for (at, bytes) in (1..).zip(&mut sizes.0) {
                *bytes = bytes.saturating_add(item(&reply, at)?);
            }
            match item(&reply, 0)? {
                next if next > cursor => cursor = next,
                _ => return Ok(sizes),
            }
            sleep(SLICE_PAUSE).await;
        }
    }

    /// The bytes that this group has in this sharding.
    pub fn of(&self, group: u8, sharding: Sharding) -> u64 {
        (1..)
            .zip(self.0)
            .filter(|(later, _)| sharding.holder_of(*later) == group)
            .map(|(_, bytes)| bytes)
            .sum()
    }

    /// The lowest number of groups at which no group has more than three quarters of these keys.
    fn relief(&self, sharding: Sharding) -> Option<u8> {
        let allowed = self.0.iter().sum::<u64>() / 4 * 3;
        let mut later = (sharding.groups() + 1..=GROUPS_MAX).filter_map(|groups| sharding.grown_to(groups));
        later
            .find(|it| allowed > 0 && (1..=it.groups()).all(|group| self.of(group, *it) <= allowed))
            .map(Sharding::groups)
    }
}

/// Measures the full groups that this machine leads, and then rests.
pub(super) async fn find_reliefs(supervisor: Rc<Supervisor>) {
    let is_full = |it: &&ServerReport| {
        it.leads_in.is_some() && it.problems.iter().any(|(name, _)| name == Kind::MemoryFull.name())
    };
    let (mut reliefs, mut begun) = (BTreeMap::new(), None);
    for (group, slot) in &supervisor.slots {
        let sharding =
            slot.borrow().report().filter(is_full).and_then(|it| Sharding::of_code(it.sharding.into()));
        let Some(sharding) = sharding else { continue };
        begun.get_or_insert_with(Instant::now);
        let sizes = async {
            Sizes::measure(&mut Owner::connect(&supervisor.store.directory(*group)).await?, sharding).await
        };
        reliefs
            .extend(sizes.await.ok().and_then(|sizes| sizes.relief(sharding)).map(|groups| (*group, groups)));
    }
    supervisor.splits.reliefs.replace(reliefs);
    if let Some(begun) = begun {
        sleep(REST_MIN.max(begun.elapsed() * REST_FACTOR)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_split_that_divides_the_data_is_a_relief() {
        let two = Sharding::new(2, false).unwrap();
        let relief = |groups: &[usize]| {
            Sizes(std::array::from_fn(|at| 100 * u64::from(groups.contains(&(at + 1))))).relief(two)
        };
        assert_eq!(relief(&[1, 3]), Some(3));
        assert_eq!(relief(&[2, 4]), Some(4));
        // The first split moves all of this data.
        assert_eq!(relief(&[3, 7]), Some(7));
        assert_eq!((relief(&[3]), relief(&[])), (None, None));
    }
}
