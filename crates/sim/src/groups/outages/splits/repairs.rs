//! Whenever a group reaches another stage of a split, each repair is tried on a copy of one server's disk. No
//! repair may lose keys that the server has, and each must give a state that can serve.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_keyspace::Placement;
use quorate_replica::Machine;
use quorate_replica::cluster::force_recover::{self, Found, is_of_parent};
use quorate_replica::machine::splits::Attempt;
use quorate_replica::transfer::snapshot_worker;
use quorate_storage::{ClusterId, Disk};

use crate::world::host::Host;
use crate::world::outside::backup_of;

#[derive(PartialEq, Eq)]
struct Stage {
    cluster: ClusterId,
    placement: Placement,
    attempt: Option<Attempt>,
    follows: bool,
    is_splitting: bool,
}

/// The stages in which the repairs were tried.
#[derive(Default)]
pub(crate) struct SplitRepairs(Vec<Stage>);

impl SplitRepairs {
    /// `origin` is the backup from which the group was founded, if it is a child.
    pub(in crate::groups::outages) fn watch(
        &mut self,
        machine: &Machine,
        host: &Host,
        origin: Option<&Machine>,
    ) -> Result<(), String> {
        let stage = Stage {
            cluster: machine.cluster(),
            placement: machine.keyspace().placement(),
            attempt: machine.split_attempt(),
            follows: machine.following().is_some(),
            is_splitting: machine.is_splitting(),
        };
        if host.is_rotten || machine.limits().is_none() || self.0.iter().rev().any(|known| *known == stage) {
            return Ok(());
        }
        let rebuilt = through_snapshot(machine)?;
        if rebuilt.digest() != machine.digest() || rebuilt.split_state() != machine.split_state() {
            return Err(format!(
                "a server that is rebuilt at {:?} differs from its leader",
                machine.split_state()
            ));
        }
        // A slow disk would still have only that backup as its snapshot.
        let first =
            origin.filter(|_| stage.follows).map(|it| it.clone().into_first_state_of(stage.cluster, || true));
        if first.is_some_and(|it| it.following().is_none() || it.own_placement() != machine.own_placement()) {
            return Err("the recovery of a child depends on whether it has written a snapshot".to_owned());
        }
        let disk: Arc<dyn Disk> = Arc::new(host.disk.durable_image());
        // A directory whose first entries are not synced has nothing to recover.
        let Ok(Found::Survivor(survivor)) = force_recover::open(&disk, 0, &mut |_, _| {}) else {
            return Ok(());
        };
        // Until its log has an entry of the parent, a child cannot be told from a restored copy of the
        // parent. The repairs are then tried again after the next entry.
        let is_told = !stage.follows
            || survivor.machine().following().is_some()
            || survivor.directory().entries().flatten().any(|it| is_of_parent(&it));
        let survivor = survivor.machine();
        let differs = if survivor.applied_position() == machine.applied_position() {
            survivor.digest() != machine.digest()
        } else {
            stage.follows && survivor.own_placement() != machine.own_placement()
        };
        if is_told && differs {
            return Err(format!("a recovery at {:?} differs from the running server", machine.split_state()));
        }
        self.0.extend(is_told.then_some(stage));
        check_recovery(survivor)
    }
}

fn through_snapshot(machine: &Machine) -> Result<Machine, String> {
    snapshot_worker::load(&backup_of(machine)).map(|machine| *machine).map_err(|error| error.to_string())
}

/// A child that follows is only written to a backup. Every other server is recovered, and its own group and
/// its child can then be restored from it.
fn check_recovery(survivor: &Machine) -> Result<(), String> {
    let own = survivor.own_placement();
    if !survivor.is_recoverable() {
        return check_restore(survivor, survivor.clone(), own);
    }
    let recovered = through_snapshot(&survivor.clone().into_recovered(ClusterId::new(1).expect("not zero")))?;
    if recovered.following().is_some() || recovered.own_placement() != own {
        return Err(format!("a recovered server of {own} never serves that group"));
    }
    let committed = survivor.split_attempt().filter(|attempt| attempt.commit.is_some());
    let child = committed.and_then(|attempt| own.sharding().placement(attempt.child));
    [own].into_iter().chain(child).try_for_each(|group| check_restore(survivor, recovered.clone(), group))
}

fn check_restore(survivor: &Machine, mut backup: Machine, group: Placement) -> Result<(), String> {
    backup.narrow_to(group).map_err(|why| format!("after a recovery, {group} cannot be restored: {why}"))?;
    let restored = through_snapshot(&backup)?;
    let mut expected = values_of(survivor);
    expected.retain(|(database, key), _| group.has_key(*database, key));
    match values_of(&restored) == expected && restored.following().is_none() && !restored.is_splitting() {
        true => Ok(()),
        false => Err(format!("{group} is restored from {:?} with other data", survivor.split_state())),
    }
}

fn values_of(machine: &Machine) -> BTreeMap<(u8, &[u8]), Vec<u8>> {
    let of_database = |database| {
        machine
            .keyspace()
            .iter_with_foreign(database)
            .map(move |(key, record)| ((database, key), record.to_bytes().into_owned()))
    };
    [0, 1].into_iter().flat_map(of_database).collect()
}
