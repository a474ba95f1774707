//! `MEMBERS`: shows and changes the members of the cluster.

use std::collections::BTreeMap;

use quorate_basis::address::Address;
use quorate_raft::{Index, NodeId};
use quorate_replica::Event;
use quorate_replica::cluster::member_info::ADDRESS_BYTES_MAX;
use quorate_replica::cluster::members::{Change, MembersAsk, MembersCall, Neighbour};
use quorate_replica::command::Operation;
use quorate_storage::WritePlace;

use super::{Call, CommandError, Outcome, integer, is_word};
use crate::server::Server;

/// `MEMBERS LIST`.
pub(super) fn list(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    ask(call, MembersAsk::List)
}

/// `MEMBERS ADD <id> <address> [LEARNER] [FORCE]`.
pub(super) fn add(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let (id, address) = (id(call, 2)?, address(call, 3)?);
    if call.arguments.get(4).is_some_and(|word| is_word(word, "learner")) {
        return change(call, 5, Change::AddLearner { id, address });
    }
    change(call, 4, Change::Add { id, address })
}

/// `MEMBERS REMOVE <id> [FORCE]`.
pub(super) fn remove(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let id = id(call, 2)?;
    change(call, 3, Change::Remove { id })
}

/// `MEMBERS REPLACE <old> <new> <address> [FORCE]`.
pub(super) fn replace(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let (old, new, address) = (id(call, 2)?, id(call, 3)?, address(call, 4)?);
    if old == new {
        let text = format!(
            "server {id} cannot replace itself: to give it a new data directory under the same id, run \
             `quorate members rebuild {id} --servers {client}`",
            id = old.get(),
            client = call.server.config.client_address(),
        );
        return Err(CommandError::err(text));
    }
    change(call, 5, Change::Replace { old, new, address })
}

/// `MEMBERS REBUILD <id> [FORCE]`.
pub(super) fn rebuild(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let id = id(call, 2)?;
    change(call, 3, Change::Rebuild { id })
}

/// `MEMBERS PROMOTE <id> [FORCE]`.
pub(super) fn promote(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let id = id(call, 2)?;
    change(call, 3, Change::Promote { id })
}

/// `MEMBERS DEMOTE <id> [FORCE]`.
pub(super) fn demote(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let id = id(call, 2)?;
    change(call, 3, Change::Demote { id })
}

/// `MEMBERS TRANSFER [<id>] [FORCE]`.
pub(super) fn transfer(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let is_named =
        call.arguments.get(2).is_some_and(|word| !is_word(word, "force") && !is_word(word, "if-index"));
    let to = if is_named { Some(id(call, 2)?) } else { None };
    change(call, 2 + usize::from(is_named), Change::Transfer { to })
}

/// `MEMBERS FINISH-UPGRADE`.
pub(super) fn finish_upgrade(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    ask(call, MembersAsk::FinishUpgrade { level: None })
}

/// `MEMBERS SKIP-WRITE <index> <write>`. Any server that has quarantined this write accepts the command.
pub(super) fn skip_write(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let number = |at| integer(call.argument(at)).ok().and_then(|number| u64::try_from(number).ok());
    let ordinal = number(3).and_then(|number| u32::try_from(number).ok());
    let place = number(2).zip(ordinal).map(|(index, ordinal)| WritePlace { index: Index(index), ordinal });
    let status = call.server.replica.status();
    let Some(place) = place.filter(|place| status.held == Some(*place)) else {
        return Err(CommandError::err("this server has not stopped before this write"));
    };
    call.server.inbox.event(Event::SkipWrite(place));
    call.reply().simple("OK");
    Ok(Outcome::Answered)
}

/// `MEMBERS SET-ADDRESS <id> <address> [FORCE]`.
pub(super) fn set_address(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let (id, address) = (id(call, 2)?, address(call, 3)?);
    change(call, 4, Change::SetAddress { id, address })
}

/// Asks for a change. The arguments from `rest` on may only be `FORCE`, or `IF-INDEX <index>`.
fn change(call: &mut Call<'_>, rest: usize, change: Change) -> Result<Outcome, CommandError> {
    let (is_forced, planned_at) = match &call.arguments[rest..] {
        [] => (false, None),
        [word] if is_word(word, "force") => (true, None),
        [word, index] if is_word(word, "if-index") => {
            (false, Some(u64::try_from(integer(index)?).map_err(|_| CommandError::NotAnInteger)?))
        }
        _ => return Err(CommandError::Syntax),
    };
    ask(call, MembersAsk::Change { change, is_forced, planned_at })
}

fn ask(call: &Call<'_>, ask: MembersAsk) -> Result<Outcome, CommandError> {
    let neighbours = neighbours(call.server);
    Ok(Outcome::ask(Operation::Members(Box::new(MembersCall { ask, neighbours }))))
}

fn id(call: &Call<'_>, at: usize) -> Result<NodeId, CommandError> {
    let id = integer(call.argument(at)).ok().and_then(|id| u64::try_from(id).ok()).and_then(NodeId::new);
    id.ok_or_else(|| CommandError::err("a node id is a number from 1 on"))
}

/// Parses an address and normalizes its text, so that equal addresses compare equal.
fn address(call: &Call<'_>, at: usize) -> Result<Box<str>, CommandError> {
    let text = String::from_utf8_lossy(call.argument(at));
    let address: Address =
        text.parse().map_err(|problem| CommandError::err(format!("'{text}': {problem}")))?;
    let address = address.to_string();
    if address.len() > ADDRESS_BYTES_MAX {
        return Err(CommandError::err("the address is too long"));
    }
    Ok(address.into())
}

/// The addresses of all servers that this server knows, and this server's own version. The replica adds the
/// versions of the other servers.
fn neighbours(server: &Server) -> BTreeMap<NodeId, Neighbour> {
    let config = &server.config;
    let others = server.peers.addresses().into_iter().map(|(id, address)| {
        let client = server.peers.client_address(id).map_or_else(String::new, |client| client.to_string());
        (id, Neighbour { dialled: address.to_string().into(), client: client.into(), ..Neighbour::default() })
    });
    let own = Neighbour {
        dialled: config.peer_advertise().to_string().into(),
        client: config.client_address().to_string().into(),
        version: env!("CARGO_PKG_VERSION").into(),
        ..Neighbour::default()
    };
    others.chain([(config.id, own)]).collect()
}
