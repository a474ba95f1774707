//! Takes a backup of each group, or keeps an archive of each, also of the groups that splits add meanwhile.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use quorate_keyspace::Sharding;
use quorate_tool::groups::{ask_sharding, for_each, of_group};

use super::output::Output;
use super::{BackupArgs, Keep, download, series};
use crate::{Failed, Target, archive, complain, groups, wait};

/// Time between two questions of the archiver for new groups. A new group keeps its log meanwhile.
const GROUPS_ASK_EVERY: Duration = Duration::from_secs(2);

/// Whether group 1 uses the named file or directory itself.
fn began_alone(args: &BackupArgs, count: usize, sharding: Option<Sharding>) -> bool {
    count == 1 || sharding.map(Sharding::founding_groups).or(args.target.access.groups) == Some(1)
}

pub(super) fn back_up(args: &BackupArgs) -> Result<(), Failed> {
    let (mut targets, sharding) = args.target.all_groups()?;
    let is_first_plain = began_alone(args, targets.len(), sharding);
    // All groups use one file name, so that one path restores them.
    let (name, out, mut done) = (series::new_name(), args.out.as_deref().unwrap_or("-"), 0);
    while done < targets.len() {
        if targets.len() > 1 && args.to.is_none() && out == "-" {
            return Err(Failed::not_executed(
                "each group has a file of its own: give --out a file, or add --group",
            ));
        }
        let take = |group: u8| {
            let output = match (&args.to, group == 1 && is_first_plain) {
                (Some(place), true) => Output::open_in(place, args.count(), Some(&name))?,
                (Some(place), false) => {
                    Output::open_in(&groups::create_place_of(group, place)?, args.count(), Some(&name))?
                }
                (None, true) => Output::open(out)?,
                (None, false) => {
                    Output::open(&groups::create_file_of(group, Path::new(out))?.to_string_lossy())?
                }
            };
            let (output, received) = download(&targets[usize::from(group - 1)], output)?;
            output.finish(&received)
        };
        if targets.len() == 1 {
            take(1)?;
        } else {
            for_each(done as u8 + 1..=targets.len() as u8, take)?;
        }
        done = targets.len();
        targets = after_splits(&args.target, targets)?;
    }
    Ok(())
}

/// These groups, and their new children. A group that was split before its backup lacks the keys of its
/// child.
fn after_splits(cluster: &Target, groups: Vec<Target>) -> anyhow::Result<Vec<Target>> {
    let is_direct = groups.len() == 1
        && (cluster.access.group.is_some() || groups[0].access.servers == cluster.access.servers);
    if is_direct {
        return Ok(groups);
    }
    let servers: Vec<_> = groups.iter().flat_map(|it| it.access.servers.clone()).collect();
    let count =
        ask_sharding(&servers, cluster.timeout).map_or(1, Sharding::groups).max(cluster.count_groups());
    if usize::from(count) > groups.len() { cluster.each_of(count) } else { Ok(groups) }
}

/// Runs an archiver for each group. Ends as soon as one archiver ends, because otherwise no supervisor would
/// notice that a group is missing.
pub(super) fn keep_archives(args: &BackupArgs, place: &str) -> Result<(), Failed> {
    let (mut targets, sharding) = loop {
        match args.target.all_groups()? {
            // Only a server can tell in which directory group 1 belongs.
            (targets, None) if targets.len() > 1 && args.target.access.groups.is_none() => {
                complain("the proxies answer, but no server of any group; trying again");
                wait(GROUPS_ASK_EVERY);
            }
            found => break found,
        }
    };
    let is_first_plain = began_alone(args, targets.len(), sharding);
    let ((tell, ended), spool_share, mut running) = (channel(), Arc::new(AtomicU64::new(0)), 0);
    loop {
        spool_share.store(args.spool_max / targets.len() as u64, Ordering::Relaxed);
        for (group, target) in (1..).zip(targets.iter().cloned()).skip(running) {
            let is_plain = group == 1 && is_first_plain;
            let place = if is_plain { place.to_owned() } else { groups::create_place_of(group, place)? };
            let (tell, args, share) = (tell.clone(), args.clone(), Arc::clone(&spool_share));
            thread::spawn(move || {
                let time =
                    args.keep.and_then(|keep| if let Keep::Time(time) = keep { Some(time) } else { None });
                let spool = args.spool.unwrap_or_else(std::env::temp_dir);
                let kept = archive::keep(&target, &place, (&spool, &share), time, args.encrypt);
                tell.send(kept.map_err(|failed| if is_plain { failed } else { of_group(group, failed) }))
            });
        }
        running = targets.len();
        if let Ok(result) = ended.recv_timeout(GROUPS_ASK_EVERY) {
            return result;
        }
        if usize::from(args.target.count_groups()) > running
            && let (more, Some(sharding)) = args.target.all_groups()?
        {
            if is_first_plain != (sharding.founding_groups() == 1) {
                return Err(Failed::not_executed(format!(
                    "the cluster is sharded: set --groups {}",
                    sharding.founding_groups()
                )));
            }
            targets.extend(more.into_iter().skip(running));
        }
    }
}
