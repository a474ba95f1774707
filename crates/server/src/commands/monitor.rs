//! `MONITOR`: shows the commands of all clients of this server.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_frontend::Input;
use quorate_keyspace::{self as keyspace, Flags, Spec};

use super::{Call, CommandError, Outcome};

/// The flags of the commands whose arguments can be secret.
const SECRET: Flags = Flags::ADMIN.and(Flags::NO_LOGIN);

/// `MONITOR`.
pub(super) fn monitor(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.server.clients.note(Input::Monitor(call.client.id));
    call.ok()
}

/// Shows this command to the clients that have sent `MONITOR`.
pub(super) fn show(call: &Call<'_>, spec: &Spec) {
    let clients = call.server.clients.states();
    if clients.monitors().is_empty() || spec.has(SECRET) {
        return;
    }
    let database = clients.get(call.client.id).map_or(0, |state| state.database);
    drop(clients);
    let line = line(database, &call.client.address.to_string(), call.arguments.iter().map(|word| &word[..]));
    call.server.clients.note(Input::Monitored(line.as_bytes()));
}

/// A command that a script has run, as monitors see it.
pub(crate) fn line_of_script(call: &keyspace::Call) -> String {
    let (names, arguments) = (call.spec.name.split('|').map(str::as_bytes), call.arguments());
    line(call.database, "lua", names.chain(arguments.iter().copied()))
}

fn line<'a>(database: u8, from: &str, words: impl Iterator<Item = &'a [u8]>) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let (seconds, micros) = (now.as_secs(), now.subsec_micros());
    let mut line = format!("+{seconds}.{micros:06} [{database} {from}]");
    for argument in words {
        line.push_str(" \"");
        argument.iter().for_each(|byte| push_escaped(&mut line, *byte));
        line.push('"');
    }
    line.push_str("\r\n");
    line
}

fn push_escaped(line: &mut String, byte: u8) {
    match byte {
        b'"' | b'\\' => line.extend(['\\', char::from(byte)]),
        b'\n' => line.push_str("\\n"),
        b'\r' => line.push_str("\\r"),
        b'\t' => line.push_str("\\t"),
        0x07 => line.push_str("\\a"),
        0x08 => line.push_str("\\b"),
        b' '..=b'~' => line.push(char::from(byte)),
        _ => {
            let digit = |bits: u8| char::from(b"0123456789abcdef"[usize::from(bits & 15)]);
            line.extend(['\\', 'x', digit(byte >> 4), digit(byte)]);
        }
    }
}
