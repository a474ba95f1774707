//! Finds out whether the archive of the cluster has ended or falls behind.

use quorate_replica::{ArchiveStatus, Status};

use crate::problem::{Kind, Problem};
use crate::server::Server;

/// An archive of this age is late. A working archive receives something new at least once a minute.
const AGE_MS_MAX: u64 = 3 * 60_000;
/// Some archives are known only from the requests of their archiver, and not from the replicated state. After
/// this long (a day) without a request, such an archive counts as ended on purpose.
const SILENCE_MS_MAX: u64 = 24 * 3_600_000;

pub(super) fn archive_late(server: &Server, status: &Status) -> Option<Problem> {
    let archive = status.archive.filter(|archive| is_late(*archive, status.time_ms))?;
    let minutes = status.archive_age_ms() / 60_000;
    let cause = match archive {
        ArchiveStatus::Inherited => {
            "this cluster was restored or recovered from one with an archive, and has none of its own. Run \
             `quorate backup --continuous --to ARCHIVE` with a new directory"
                .to_owned()
        }
        ArchiveStatus::Remembered { .. } | ArchiveStatus::Heard { .. } => format!(
            "the newest copy in the archive is {minutes} minutes old. Look at the messages of `quorate backup --continuous --to ARCHIVE`, \
             or start it again"
        ),
    };
    // The command names its group, so that it also works with QUORATE_GROUPS in the environment.
    let (mut client, placement) = (server.config.client_address(), server.config.placement());
    let group = placement.group();
    let command = match client.machine_of(group).filter(|_| !placement.is_alone()) {
        Some(machine) => {
            client = machine;
            format!("`quorate backup --forget-archive --group {group} --servers {client}`")
        }
        None => format!("`quorate backup --forget-archive --servers {client}`"),
    };
    Some(Problem {
        kind: Kind::ArchiveLate,
        text: format!("{cause}. If the cluster needs no archive, run {command}"),
    })
}

fn is_late(archive: ArchiveStatus, now_ms: u64) -> bool {
    let since = |time_ms: u64| now_ms.saturating_sub(time_ms);
    match archive {
        ArchiveStatus::Inherited => true,
        ArchiveStatus::Remembered { stored_ms } => since(stored_ms) >= AGE_MS_MAX,
        ArchiveStatus::Heard { stored_ms, asked_ms } => {
            since(stored_ms) >= AGE_MS_MAX && since(asked_ms) < SILENCE_MS_MAX
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAYS_MS: u64 = 3 * 24 * 3_600_000;

    #[test]
    fn an_archive_that_the_cluster_remembers_stays_late() {
        let archive = ArchiveStatus::Remembered { stored_ms: 0 };
        assert!(!is_late(archive, 60_000));
        assert!(is_late(archive, AGE_MS_MAX) && is_late(archive, 100 * DAYS_MS));
    }

    #[test]
    fn any_other_archive_is_late_as_long_as_an_archiver_tries() {
        let heard = |asked_ms| ArchiveStatus::Heard { stored_ms: 0, asked_ms };
        assert!(is_late(heard(DAYS_MS), DAYS_MS), "its disk has not been mounted for days");
        assert!(!is_late(heard(0), DAYS_MS), "it was ended");
        assert!(!is_late(heard(60_000), 60_000));
    }
}
