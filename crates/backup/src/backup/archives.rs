//! Keeps an archive of each group, also of the groups that splits add meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use quorate_tool::groups::of_group;

use super::all_groups::is_first_plain;
use super::{BackupArgs, Keep};
use crate::{Failed, archive, complain, groups, wait};

/// Time between two questions for new groups. A new group keeps its log meanwhile.
const GROUPS_ASK_EVERY: Duration = Duration::from_secs(2);

/// Runs an archiver for each group. Ends as soon as one archiver ends, because otherwise no supervisor would
/// notice that a group is missing.
pub(super) fn keep(args: &BackupArgs, place: &str) -> Result<(), Failed> {
    let mut coverage = args.target.coverage()?;
    // Only a server can tell in which directory group 1 belongs.
    while coverage.placement.is_none() && coverage.targets.len() > 1 && args.target.access.groups.is_none() {
        complain("the proxies answer, but no server of any group; trying again");
        wait(GROUPS_ASK_EVERY);
        coverage = args.target.coverage()?;
    }
    let is_first_plain = is_first_plain(args, &coverage);
    let mut targets = coverage.targets;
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
        if !args.target.may_cover_more(running) {
            continue;
        }
        let more = match args.target.coverage() {
            // The proxies are unreachable for the moment. A child without an archive reports `archive-late`.
            Err(_) if running > 1 => continue,
            more => more?,
        };
        if let Some(sharding) = more.sharding().filter(|_| more.targets.len() > running) {
            if is_first_plain != (sharding.founding_groups() == 1) {
                let groups = sharding.founding_groups();
                return Err(Failed::not_executed(format!("the cluster is sharded: set --groups {groups}")));
            }
            targets.extend(more.targets.into_iter().skip(running));
        }
    }
}
