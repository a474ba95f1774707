//! Replies as text.

use quorate_keyspace::Reply;

pub(crate) fn text(reply: &Reply) -> String {
    match reply {
        Reply::Ok => "OK".to_owned(),
        Reply::Nil => "nil".to_owned(),
        Reply::NilArray => "no list".to_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Status(status) => (*status).to_owned(),
        Reply::Value(value) => format!("\"{}\"", value.to_bytes().escape_ascii()),
        Reply::Array(items) => format!("[{}]", items.iter().map(text).collect::<Vec<_>>().join(" ")),
        Reply::Pairs(items) => format!("{{{}}}", items.iter().map(text).collect::<Vec<_>>().join(" ")),
        Reply::Set(items) => format!("set[{}]", items.iter().map(text).collect::<Vec<_>>().join(" ")),
        Reply::Couples(items) => format!("couples[{}]", items.iter().map(text).collect::<Vec<_>>().join(" ")),
        Reply::Keyed(items) => format!("keyed[{}]", items.iter().map(text).collect::<Vec<_>>().join(" ")),
        Reply::Double(bits) => format!("{:?}", f64::from_bits(*bits)),
        Reply::Map(pairs) => {
            let pairs = pairs.iter().map(|(name, reply)| format!("{name}={}", text(reply)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(" "))
        }
        Reply::Error(error) => format!("({error})"),
        Reply::OtherStatus(status) => format!("+{}", String::from_utf8_lossy(status)),
        Reply::OtherError(error) => format!("({})", String::from_utf8_lossy(error)),
        Reply::Bool(bit) => bit.to_string(),
        Reply::Hits(hits) => {
            format!("{} or {}", text(&hits.clone().in_resp2()), text(&hits.clone().in_resp3()))
        }
        Reply::Encoded(_) => text(&reply.clone().expanded()),
        Reply::ByProtocol(both) => format!("{} or {}", text(&both[0]), text(&both[1])),
    }
}
