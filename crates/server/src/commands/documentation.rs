//! `COMMAND`: describes all commands.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use bytes::Bytes;
use quorate_frontend::{ClientRequest, Message};
use quorate_keyspace::{Categories, Flags, Keys, Spec, matches};
use quorate_resp::{Encoder, Protocol, parse_integer};

use super::key_specifications::{self, KeyFlags};
use super::table::{self, CONTAINERS};
use super::{Call, CommandError, Outcome, is_word, session, syntax, tips};

/// The cached answer about all commands, for each protocol version. Many clients ask for this answer when
/// they connect.
type Whole = [OnceLock<Message>; 2];

fn answer_whole(call: &Call<'_>, whole: &Whole, put: impl FnOnce(&mut Encoder<'_>)) -> Outcome {
    let protocol = call.protocol();
    let answer = whole[usize::from(protocol == Protocol::Resp3)].get_or_init(|| Message::new(protocol, put));
    Outcome::Ask(ClientRequest::Answer(answer.clone()))
}

fn subcommands(container: &Spec) -> Vec<&'static Spec> {
    if table::container(container.name.as_bytes()).is_none() {
        return Vec::new();
    }
    let is_inside = |spec: &&Spec| spec.name.split_once('|').is_some_and(|(name, _)| name == container.name);
    table::all().filter(is_inside).collect()
}

/// `COMMAND`.
pub(super) fn command(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    static WHOLE: Whole = [const { OnceLock::new() }; 2];
    Ok(answer_whole(call, &WHOLE, |reply| {
        let all: Vec<&Spec> = table::top_level().collect();
        reply.array(all.len());
        all.into_iter().for_each(|spec| describe(reply, spec));
    }))
}

/// `COMMAND COUNT`.
pub(super) fn count(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    call.reply().integer(table::top_level().count() as i64);
    Ok(Outcome::Answered)
}

/// `COMMAND LIST [FILTERBY PATTERN pattern | FILTERBY ACLCAT category | FILTERBY MODULE name]`.
pub(super) fn list(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let all = || {
        let containers =
            CONTAINERS.iter().flat_map(|Spec { name, .. }| [(*name).to_owned(), format!("{name}|help")]);
        let all: BTreeSet<String> = table::all().map(|spec| spec.name.to_owned()).chain(containers).collect();
        all.into_iter()
    };
    let names: Vec<String> = match &call.arguments[2..] {
        [] => all().collect(),
        [filter, kind, pattern] if is_word(filter, "filterby") && is_word(kind, "pattern") => {
            let pattern = pattern.to_ascii_lowercase();
            all().filter(|name| matches(&pattern, name.as_bytes())).collect()
        }
        [filter, kind, category] if is_word(filter, "filterby") && is_word(kind, "aclcat") => {
            let category = Categories::named(category).unwrap_or_default();
            let inside = table::all().filter(|spec| spec.categories().overlaps(category));
            inside.map(|spec| spec.name.to_owned()).collect()
        }
        // There are no modules.
        [filter, kind, _] if is_word(filter, "filterby") && is_word(kind, "module") => Vec::new(),
        _ => return Err(CommandError::Syntax),
    };
    let mut reply = call.reply();
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
    Ok(Outcome::Answered)
}

/// `COMMAND INFO [name …]`.
pub(super) fn info(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let names = &call.arguments[2..];
    if names.is_empty() {
        return command(call);
    }
    let mut reply = call.reply();
    reply.array(names.len());
    for name in names {
        match named(name) {
            Some(spec) => describe(&mut reply, spec),
            None => reply.null_array(),
        }
    }
    Ok(Outcome::Answered)
}

/// `COMMAND DOCS [name …]`. Skips unknown names.
pub(super) fn docs(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    static WHOLE: Whole = [const { OnceLock::new() }; 2];
    let names = &call.arguments[2..];
    if names.is_empty() {
        return Ok(answer_whole(call, &WHOLE, |reply| {
            document_all(reply, &table::top_level().collect::<Vec<_>>());
        }));
    }
    let found: Vec<&Spec> = names.iter().filter_map(|name| named(name)).collect();
    document_all(&mut call.reply(), &found);
    Ok(Outcome::Answered)
}

fn document_all(reply: &mut Encoder<'_>, found: &[&Spec]) {
    reply.map(found.len());
    for spec in found {
        reply.bulk(spec.name.as_bytes());
        document(reply, spec);
    }
}

/// The subcommand `HELP` of any command with subcommands, such as `CLIENT HELP`.
pub(super) fn help(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let container = String::from_utf8_lossy(call.argument(0)).to_lowercase();
    let mut lines = vec![format!("{} <subcommand> [<arg> ...]. Subcommands are:", container.to_uppercase())];
    for Spec { name, syntax, summary, .. } in table::all() {
        if let Some((_, name)) = name.split_once('|').filter(|(inside, _)| *inside == container) {
            lines.push(format!("{} {syntax}", name.to_uppercase()).trim_end().to_owned());
            lines.push(format!("    {summary}"));
        }
    }
    let mut reply = call.reply();
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.simple(line));
    Ok(Outcome::Answered)
}

/// `COMMAND GETKEYS command [argument …]`.
pub(super) fn getkeys(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let keys = keys(&call.arguments[2..])?;
    let mut reply = call.reply();
    reply.array(keys.len());
    for (key, _) in keys {
        reply.bulk(&key);
    }
    Ok(Outcome::Answered)
}

/// `COMMAND GETKEYSANDFLAGS command [argument …]`.
pub(super) fn getkeysandflags(call: &mut Call<'_>) -> Result<Outcome, CommandError> {
    let keys = keys(&call.arguments[2..])?;
    let mut reply = call.reply();
    reply.array(keys.len());
    for (key, flags) in keys {
        reply.array(2);
        reply.bulk(&key);
        reply.set(flags.len());
        flags.iter().for_each(|flag| reply.simple(flag));
    }
    Ok(Outcome::Answered)
}

/// The keys of a command, including the keys that follow options such as `STORE`.
fn keys(arguments: &[Bytes]) -> Result<Vec<(Bytes, KeyFlags)>, CommandError> {
    let no_keys = || CommandError::err("The command has no key arguments");
    let spec = match super::find(arguments) {
        Ok(command) => command.spec,
        Err(CommandError::Arity { .. }) => {
            let found = table::command(&arguments[0]).map(|command| command.spec);
            if found.is_some_and(|spec| spec.keys == Keys::NONE && !spec.has(Flags::TAKES_COMMAND)) {
                return Err(no_keys());
            }
            return Err(CommandError::err("Invalid number of arguments specified for command"));
        }
        Err(_) => return Err(CommandError::err("Invalid command specified")),
    };
    if spec.name == "once" {
        let wrapped = &arguments[session::WRAPPED_AT..];
        if is_word(&wrapped[0], "once") {
            return Err(CommandError::err("Invalid command specified"));
        }
        return keys(wrapped);
    }
    if spec.keys == Keys::NONE {
        return Err(no_keys());
    }
    let words: Vec<&[u8]> = arguments[spec.names()..].iter().map(|argument| &argument[..]).collect();
    let listed = spec.accesses(&words);
    // Patterns, such as those of `SORT … GET`, are not keys.
    let others = (spec.other_keys)(&words).into_iter().filter(|(_, access)| !access.begins);
    let flags = |at, access| key_specifications::flags(spec, at == 0, access);
    let keys = listed.chain(others).enumerate();
    let keys: Vec<_> =
        keys.map(|(at, (key, access))| (Bytes::copy_from_slice(key), flags(at, access))).collect();
    match has_all_keys(spec, arguments) && !keys.is_empty() {
        true => Ok(keys),
        // A script may have no keys.
        false if spec.runs_script() => Ok(Vec::new()),
        false => Err(CommandError::err("Invalid arguments specified for command")),
    }
}

/// Whether the command has as many keys as its `numkeys` argument announces.
fn has_all_keys(spec: &Spec, arguments: &[Bytes]) -> bool {
    let Keys { counted_by, step, .. } = spec.keys;
    let count = || usize::try_from(parse_integer(&arguments[counted_by])?).ok()?.checked_mul(step.max(1));
    counted_by == 0 || count().is_some_and(|count| (1..arguments.len() - counted_by).contains(&count))
}

/// `name` or `container|subcommand`, in upper or lower case.
fn named(name: &[u8]) -> Option<&'static Spec> {
    table::command(name).map(|command| command.spec).or_else(|| table::container(name))
}

/// The ten fields of `COMMAND`: name, arity, flags, first key, last key, step, categories, tips, key
/// specifications, subcommands.
fn describe(reply: &mut Encoder<'_>, spec: &Spec) {
    reply.array(10);
    reply.bulk(spec.name.as_bytes());
    reply.integer(spec.arity.into());
    let flags = spec.flag_names();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.simple(flag));
    let step = if spec.keys.first == 0 { 0 } else { spec.keys.step };
    for number in [spec.keys.first as i64, spec.keys.last as i64, step as i64] {
        reply.integer(number);
    }
    let categories: Vec<&str> = spec.categories().names().collect();
    reply.set(categories.len());
    categories.iter().for_each(|category| reply.simple(&format!("@{category}")));
    tips::put(reply, spec);
    key_specifications::put(reply, spec);
    let subcommands = subcommands(spec);
    reply.array(subcommands.len());
    subcommands.into_iter().for_each(|subcommand| describe(reply, subcommand));
}

fn document(reply: &mut Encoder<'_>, spec: &Spec) {
    let arguments = syntax::parse(spec.syntax);
    let subcommands = subcommands(spec);
    reply.map(3 + usize::from(!arguments.is_empty()) + usize::from(!subcommands.is_empty()));
    for (field, text) in [("summary", spec.summary), ("since", spec.since), ("group", spec.group)] {
        reply.bulk(field.as_bytes());
        reply.bulk(text.as_bytes());
    }
    if !arguments.is_empty() {
        reply.bulk(b"arguments");
        reply.array(arguments.len());
        arguments.iter().for_each(|argument| argument.put(reply));
    }
    if !subcommands.is_empty() {
        reply.bulk(b"subcommands");
        reply.map(subcommands.len());
        for subcommand in subcommands {
            reply.bulk(subcommand.name.as_bytes());
            document(reply, subcommand);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quorate_resp::Protocol;

    use super::*;

    /// The whole documentation, to see in tests that it is well formed.
    fn documentation(protocol: Protocol) -> BytesMut {
        let mut out = BytesMut::new();
        document_all(&mut Encoder::new(&mut out, protocol), &table::top_level().collect::<Vec<_>>());
        out
    }

    #[test]
    fn the_documentation_is_one_well_formed_reply_in_both_protocols() {
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let mut out = documentation(protocol);
            let mut decoder = quorate_resp::ReplyDecoder::new(quorate_resp::ReplyLimits::default());
            assert!(decoder.decode(&mut out).unwrap().is_some());
            assert!(out.is_empty());
        }
    }

    #[test]
    fn keys_have_the_flags_of_redis() {
        for (command, expected) in [
            ("get a", "RO access"),
            ("set a b", "OW update"),
            ("set a b get", "RW access update"),
            ("bitfield a get u8 0", "RO access"),
            ("del a b", "RM delete; RM delete"),
            ("smove a b c", "RW access delete; RW insert"),
            ("zunionstore a 2 b c", "OW update; RO access; RO access"),
            ("sort a store b", "RO access; OW update"),
        ] {
            let words: Vec<Bytes> =
                command.split(' ').map(|word| Bytes::from_static(word.as_bytes())).collect();
            let found: Vec<String> =
                keys(&words).unwrap().into_iter().map(|(_, flags)| flags.join(" ")).collect();
            assert_eq!(found.join("; "), expected, "{command}");
        }
    }

    #[test]
    fn keys_are_found_by_the_table() {
        let arguments = |text: &str| -> Vec<Bytes> {
            text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
        };
        let found = |text: &str| -> Vec<Bytes> {
            keys(&arguments(text)).unwrap().into_iter().map(|(key, _)| key).collect()
        };
        assert_eq!(found("mget a b c"), arguments("a b c"));
        assert_eq!(found("set a b nx"), arguments("a"));
        assert_eq!(found("once s 2 1 del a b"), arguments("a b"));
        assert_eq!(found("sort a by x* get y* store b"), arguments("a b"));
        assert_eq!(found("georadius a 1 1 1 m store b"), arguments("a b"));
        assert_eq!(found("georadiusbymember a x 1 m storedist b"), arguments("a b"));
        assert_eq!(found("eval x 2 a b c"), arguments("a b"));
        assert!(found("eval x 0").is_empty() && found("fcall f 0 a").is_empty());
        assert!(keys(&arguments("once s 2 1 once s 2 1 del a")).is_err());
        for wrong in ["zunion 3 a b", "zunion 0 a b", "zdiffstore d x a b", "xread a b 0 0"] {
            let error = keys(&arguments(wrong)).unwrap_err().to_string();
            assert_eq!(error, "ERR Invalid arguments specified for command", "{wrong}");
        }
        assert_eq!(keys(&arguments("ping")).unwrap_err().to_string(), "ERR The command has no key arguments");
        assert_eq!(
            keys(&arguments("get")).unwrap_err().to_string(),
            "ERR Invalid number of arguments specified for command"
        );
    }
}
