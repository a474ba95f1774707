//! The problems of a long log: a server that cannot catch up, and damage that a read has found.

use quorate_basis::wording::Bytes;
use quorate_replica::{Laggard, LogDamage, Pace, Shortfall, Status};

use crate::problem::{Kind, Problem};
use crate::server::Server;

/// The problem of a server that cannot catch up with the log. The text names the cause: that server is too
/// slow, or this server's disk cannot hold the log for it.
pub(super) fn cannot_catch_up(shortfall: Shortfall) -> Problem {
    let text = match shortfall {
        Shortfall::Speed { server, behind_bytes, taken_per_second, written_per_second } => format!(
            "server {} is too slow to catch up: it is {} of the log behind and takes in {} a second, while \
             clients write {} a second. Give it a faster disk, network or processor, or write less",
            server.get(),
            Bytes(behind_bytes),
            Bytes(taken_per_second),
            Bytes(written_per_second)
        ),
        Shortfall::Room { server, log_bytes, room_bytes } => format!(
            "server {} has to begin again with a snapshot, because this server's disk cannot hold the log that \
             clients write meanwhile: the log had reached {}, and there is room for {}. Free some space here, or \
             write less",
            server.get(),
            Bytes(log_bytes),
            Bytes(room_bytes)
        ),
    };
    Problem { kind: Kind::CannotCatchUp, text }
}

pub(super) fn writes_paced(Pace { laggard, bytes_per_second }: Pace) -> Problem {
    let who = match laggard {
        Laggard::Server(server) => format!("server {}", server.get()),
        Laggard::Child(_) => "the new group of the split".to_owned(),
    };
    let text = format!(
        "clients may write only {} a second, so that {who} can catch up. This ends by itself",
        Bytes(bytes_per_second)
    );
    Problem { kind: Kind::WritesPaced, text }
}

/// Reports a damaged log file for as long as the file exists, because the server could not restart with it.
pub(super) fn log_damaged(server: &Server, status: &Status) -> Option<Problem> {
    let LogDamage { file, why } = status.log_damage.as_ref()?;
    server.config.data.join(file.as_ref()?).exists().then(|| Problem {
        kind: Kind::LogDamaged,
        text: format!(
            "the log in {} is damaged: {why}. The data in memory is intact, but this server may not start again \
             before snapshots have replaced that file. Check the disk",
            server.config.data.display()
        ),
    })
}
