//! Converts Redis replies to JSON.

use quorate_resp::Frame;
use serde_json::{Map, Value, json};

/// Converts a reply to JSON. JSON allows only strings as keys, so any other key of a map becomes its JSON
/// text: 1 becomes `"1"`.
pub fn to_json(frame: &Frame) -> Value {
    match frame {
        Frame::Simple(text)
        | Frame::Error(text)
        | Frame::Bulk(text)
        | Frame::Verbatim { text, .. }
        | Frame::BigNumber(text) => to_text(text),
        Frame::Integer(number) => json!(number),
        Frame::Double(number) => json!(number),
        Frame::Boolean(value) => json!(value),
        Frame::Null => Value::Null,
        Frame::Array(items) | Frame::Set(items) | Frame::Push(items) => items.iter().map(to_json).collect(),
        Frame::Map(pairs) => {
            let pairs = pairs.iter().map(|(name, value)| {
                let name = to_json(name);
                (name.as_str().map_or_else(|| name.to_string(), str::to_owned), to_json(value))
            });
            Value::Object(pairs.collect::<Map<_, _>>())
        }
    }
}

/// Text that is not valid UTF-8 becomes `{"encoded": "%FF"}`, so that no byte is lost and a client can use
/// the text in a later request.
fn to_text(text: &[u8]) -> Value {
    match std::str::from_utf8(text) {
        Ok(text) => json!(text),
        Err(_) => json!({ "encoded": text.iter().map(|byte| format!("%{byte:02X}")).collect::<String>() }),
    }
}
