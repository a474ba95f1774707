//! Reports the clients that send wrong passwords again and again.

use std::time::Instant;

use crate::problem::{Kind, Problem};
use crate::server::Server;
use crate::users::guessers::Suspect;

pub(super) fn wrong_passwords(server: &Server) -> Option<Problem> {
    let suspects = server.users.passwords.guessers().suspects(Instant::now());
    let Suspect { guesser, refusals, is_slowed } = suspects.first()?;
    let user = match &guesser.user {
        Some(user) => format!("the user {}", user.escape_ascii()),
        None => "users that do not exist or are switched off".to_owned(),
    };
    let effect = if *is_slowed { ", so further such logins from there wait or fail" } else { "" };
    let others = if suspects.len() > 1 { " Other users or addresses have this problem too." } else { "" };
    let text = format!(
        "clients at {} have sent {refusals} wrong passwords for {user}{effect}. Give these clients the \
         current password, or stop them. ACL LOG describes them.{others}",
        guesser.network
    );
    Some(Problem { kind: Kind::WrongPasswords, text })
}
