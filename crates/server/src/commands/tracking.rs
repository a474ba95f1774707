//! `CLIENT TRACKING` and the related commands. `quorate-frontend` records which keys each client has read.

use quorate_frontend::{ClientRequest, Mode};
use quorate_keyspace::commands;

use super::{Call, CommandError, Outcome, identity, is_word};
use crate::clients::client::redirect;

/// `CLIENT TRACKING ON | OFF [REDIRECT client-id] [PREFIX prefix …] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`.
pub(super) fn client_tracking(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    if call.arguments.iter().any(|argument| is_word(argument, "bcast")) {
        check_names(call)?;
    }
    Ok(Outcome::Ask(ClientRequest::Track))
}

/// With `BCAST`, a client learns the names of keys that other clients use, so it needs the permission for
/// `SCAN` in every database.
fn check_names(call: &mut Call<'_>) -> Result<(), CommandError> {
    let scan = commands::by_name(b"scan").expect("a command");
    if identity::still_allows(call, scan, &[]) {
        return Ok(());
    }
    call.check_users()?;
    Err(CommandError::Text(
        "NOPERM CLIENT TRACKING with BCAST tells the names of keys, so it needs the permission for SCAN \
         in all databases"
            .to_owned(),
    ))
}

/// `CLIENT CACHING YES | NO`.
pub(super) fn client_caching(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let mode = call.argument(2);
    match is_word(mode, "yes") {
        false if !is_word(mode, "no") => Err(CommandError::Syntax),
        is_on => Ok(Outcome::Ask(ClientRequest::Cache(is_on))),
    }
}

/// `CLIENT GETREDIR`.
pub(super) fn client_getredir(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let redirect = call.server.clients.states().tracking().of_client(call.client.id).map_or(-1, redirect);
    call.reply().integer(redirect);
    Ok(Outcome::Answered)
}

/// `CLIENT TRACKINGINFO`.
pub(super) fn client_trackinginfo(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let (server, id) = (call.server, call.client.id);
    let mut reply = call.reply();
    let clients = server.clients.states();
    let tracker = clients.tracking().of_client(id);
    let flags = match tracker {
        None => vec!["off"],
        Some(tracker) => {
            let has = |mode| tracker.mode == mode;
            let flags = [
                (true, "on"),
                (has(Mode::Prefixes), "bcast"),
                (has(Mode::OptIn), "optin"),
                (tracker.caching == Some(true), "caching-yes"),
                (has(Mode::OptOut), "optout"),
                (tracker.caching == Some(false), "caching-no"),
                (tracker.skips_own, "noloop"),
                (tracker.is_broken, "broken_redirect"),
            ];
            flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect()
        }
    };
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(tracker.map_or(-1, redirect));
    reply.bulk(b"prefixes");
    reply.array(tracker.map_or(0, |tracker| tracker.prefixes.len()));
    tracker.iter().flat_map(|tracker| &tracker.prefixes).for_each(|prefix| reply.bulk(prefix));
    Ok(Outcome::Answered)
}
