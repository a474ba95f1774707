//! Converts the replies of commands for scripts, and the results of scripts into replies.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use quorate_lua::Reply as Lua;
use quorate_resp::double_text;

use crate::basics::costs::charge_to_read;
use crate::values::encoded_list::{Conversion, EncodedList, Item, ListKind, parse_score};
use crate::values::reply::Reply;

/// The cost of copying a reply for a script, in nanoseconds, from format level 11 on.
pub(crate) fn cost_ns(reply: &Reply) -> u64 {
    const ITEM_NS: u64 = 60;
    const BYTES_PER_NS: usize = 8;
    ITEM_NS
        + match reply {
            Reply::Value(value) => (value.len() / BYTES_PER_NS) as u64,
            Reply::OtherStatus(text) | Reply::OtherError(text) => (text.len() / BYTES_PER_NS) as u64,
            Reply::Pairs(items)
            | Reply::Set(items)
            | Reply::Couples(items)
            | Reply::Keyed(items)
            | Reply::Array(items) => items.iter().map(cost_ns).sum(),
            Reply::Map(pairs) => pairs.iter().map(|(_, reply)| ITEM_NS + cost_ns(reply)).sum(),
            Reply::ByProtocol(both) => both.iter().map(cost_ns).sum(),
            Reply::Hits(hits) => hits.page.iter().map(cost_ns).sum(),
            Reply::Encoded(list) => {
                let bytes = |item| if let Item::Text(text) = item { text.len() } else { 0 };
                list.walk().map(|item| ITEM_NS + (bytes(item) / BYTES_PER_NS) as u64).sum()
            }
            Reply::Ok
            | Reply::Nil
            | Reply::NilArray
            | Reply::Integer(_)
            | Reply::Status(_)
            | Reply::Double(_)
            | Reply::Bool(_)
            | Reply::Error(_) => 0,
        }
}

/// Converts the reply of a command for a script that wants this protocol version.
pub(crate) fn reply_for_script(reply: Reply, protocol: u8) -> Lua {
    let all = |replies: Vec<Reply>| replies.into_iter().map(|reply| reply_for_script(reply, protocol));
    match reply {
        Reply::Ok => Lua::Status(b"OK".to_vec()),
        Reply::Nil | Reply::NilArray => Lua::Nil,
        Reply::Integer(number) => Lua::Integer(number),
        Reply::Status(text) => Lua::Status(text.as_bytes().to_vec()),
        Reply::OtherStatus(text) => Lua::Status(text.to_vec()),
        Reply::Value(value) => {
            let mut text = Vec::with_capacity(value.len());
            value.pieces(0, value.len()).for_each(|piece| text.extend_from_slice(piece));
            Lua::Text(text)
        }
        Reply::Pairs(replies) => Lua::Map(all(replies).collect()),
        Reply::Set(replies) => Lua::Set(all(replies).collect()),
        Reply::Couples(replies) if protocol >= 3 => couples(all(replies)),
        Reply::Keyed(replies) if protocol >= 3 => Lua::Map(all(replies).collect()),
        Reply::Keyed(replies) => couples(all(replies)),
        Reply::Encoded(list) => list_for_script(&list, protocol),
        Reply::Array(replies) | Reply::Couples(replies) => Lua::Array(all(replies).collect()),
        Reply::Map(pairs) => Lua::Map(
            pairs
                .into_iter()
                .flat_map(|(name, reply)| {
                    [Lua::Text(name.as_bytes().to_vec()), reply_for_script(reply, protocol)]
                })
                .collect(),
        ),
        Reply::Double(bits) if protocol >= 3 => Lua::Double(f64::from_bits(bits)),
        Reply::Double(bits) => Lua::Text(double_text(f64::from_bits(bits)).into_bytes()),
        Reply::Bool(bit) => Lua::Bool(bit),
        Reply::ByProtocol(both) => {
            let [in_resp2, in_resp3] = *both;
            reply_for_script(if protocol >= 3 { in_resp3 } else { in_resp2 }, protocol)
        }
        Reply::Hits(hits) => {
            reply_for_script(if protocol >= 3 { hits.in_resp3() } else { hits.in_resp2() }, protocol)
        }
        Reply::Error(error) => Lua::Error(error.to_string().into_bytes()),
        Reply::OtherError(text) => Lua::Error(text.to_vec()),
    }
}

/// An array of arrays with two elements each.
fn couples(mut items: impl Iterator<Item = Lua>) -> Lua {
    Lua::Array(std::iter::from_fn(|| Some(Lua::Array(vec![items.next()?, items.next()?]))).collect())
}

fn list_for_script(list: &EncodedList, protocol: u8) -> Lua {
    let items = list.convert(&Conversion {
        text: |text| {
            charge_to_read(text.len());
            Lua::Text(text.to_vec())
        },
        score: if protocol >= 3 {
            |text| Lua::Double(parse_score(text))
        } else {
            |text| Lua::Text(text.to_vec())
        },
        array: Lua::Array,
    });
    match list.kind() {
        ListKind::Scored if protocol >= 3 => couples(items.into_iter()),
        ListKind::Array | ListKind::Scored => Lua::Array(items),
        ListKind::Set => Lua::Set(items),
        ListKind::Pairs => Lua::Map(items),
    }
}

/// Converts the result of a script into a reply.
pub(super) fn reply_of(reply: Lua) -> Reply {
    let all = |replies: Vec<Lua>| replies.into_iter().map(reply_of).collect();
    match reply {
        Lua::Nil => Reply::Nil,
        Lua::Integer(number) => Reply::Integer(number),
        Lua::Text(text) => Reply::bytes(&text),
        Lua::Status(text) if text == b"OK" => Reply::Ok,
        Lua::Status(text) => Reply::other_status(text),
        Lua::Error(text) => Reply::other_error(text),
        Lua::Array(replies) => Reply::Array(all(replies)),
        Lua::Set(replies) => Reply::Set(all(replies)),
        Lua::Map(replies) => Reply::Pairs(all(replies)),
        Lua::Double(number) => Reply::double(number),
        Lua::Bool(bit) => Reply::Bool(bit),
    }
}
