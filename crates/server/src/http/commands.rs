//! `/data`: runs commands that only read, and answers with JSON. The commands run on a connection like any
//! other, so the same permissions and limits apply.
//!
//! The query consists of commands, separated by `&`; their words are separated by `+`:
//! `/data?SERVERS&SLOWLOG+GET+10`.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_basis::json::to_json;
use quorate_http::header::WWW_AUTHENTICATE;
use quorate_http::{Answer, Request, StatusCode};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use quorate_sockets::ClientStream;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{text, with_type};
use crate::commands::find;
use crate::dispatch;
use crate::server::Server;
use crate::users::identity::Identity;

/// The commands that the console needs. None changes anything, and none returns the value of a key. The
/// commands marked `true` look at thousands of items, so each is allowed only once in a request.
const ALLOWED: [(&str, bool); 12] = [
    ("acl|whoami", false),
    ("client|list", true),
    ("history", true),
    ("info", false),
    ("latency|top", true),
    ("memory|usage", false),
    ("pttl", false),
    ("scan", true),
    ("select", false),
    ("servers", true),
    ("slowlog|get", false),
    ("type", false),
];
/// The most commands in one request.
const COMMANDS_MAX: usize = 256;
/// The most bytes of all replies to the commands of one request.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// The most requests whose commands run at the same time. Further requests wait.
const RUNNING_MAX: usize = 16;
/// The most bytes of all unsent answers together. Above this, new requests are refused.
const UNSENT_BYTES_MAX: usize = 64 << 20;
/// How long the commands of one request may take together.
const WAIT_MAX: Duration = Duration::from_secs(8);

type Words = Vec<Bytes>;

static RUNNING: Semaphore = Semaphore::const_new(RUNNING_MAX);
/// Bytes of all answers that were not sent yet.
static UNSENT_BYTES: AtomicUsize = AtomicUsize::new(0);

/// An answer whose size counts in [`UNSENT_BYTES`] as long as it is in memory.
struct Counted(String);

impl Counted {
    fn new(text: String) -> Self {
        UNSENT_BYTES.fetch_add(text.len(), Relaxed);
        Self(text)
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        UNSENT_BYTES.fetch_sub(self.0.len(), Relaxed);
    }
}

/// Answers with a list: `{"ok": …}` or `{"error": "…"}` for each command. `connection` opens a new
/// connection to a server, on which no user has logged in.
///
/// # Errors
/// The refusal, if the query is not allowed, the user must log in, or the server does not answer.
pub async fn answer(
    request: &Request,
    connection: impl Future<Output = io::Result<impl AsyncRead + AsyncWrite + Unpin>>,
) -> Result<Answer, Answer> {
    let query = request.head.uri.query().unwrap_or_default();
    let commands = parse(query).map_err(|problem| text(StatusCode::BAD_REQUEST, problem))?;
    let busy = || text(StatusCode::SERVICE_UNAVAILABLE, "too many large requests at once: try again later\n");
    let _running = timeout(WAIT_MAX, RUNNING.acquire()).await.map_err(|_| busy())?;
    if UNSENT_BYTES.load(Relaxed) > UNSENT_BYTES_MAX {
        return Err(busy());
    }
    let replies = run(request, connection, &commands).await?;
    let replies: Vec<Value> = replies.iter().map(to_result).collect();
    let answer = Counted::new(Value::from(replies).to_string());
    Ok(with_type(StatusCode::OK, "application/json", Bytes::from_owner(answer)))
}

fn parse(query: &str) -> Result<Vec<Words>, String> {
    let words = |command: &str| command.split('+').map(decode).collect::<Option<Words>>();
    let commands: Option<Vec<Words>> = query.split('&').take(COMMANDS_MAX + 1).map(words).collect();
    let commands = commands.ok_or("a % must be followed by two hexadecimal digits\n")?;
    if commands.len() > COMMANDS_MAX {
        return Err(format!("too many commands: the limit is {COMMANDS_MAX}\n"));
    }
    let mut large = BTreeSet::new();
    for command in &commands {
        let name = find(command).map(|command| command.spec.name).unwrap_or_default();
        let Some((_, is_large)) = ALLOWED.iter().find(|(allowed, _)| *allowed == name) else {
            let names = ALLOWED.map(|(name, _)| name).join(", ").replace('|', " ");
            return Err(format!("only these commands are possible here: {names}\n"));
        };
        if *is_large && !large.insert(name) {
            let name = name.replace('|', " ").to_uppercase();
            return Err(format!("only one {name} is possible in one request\n"));
        }
    }
    Ok(commands)
}

/// Decodes the percent-encoding of a URL, such as `%41` for `A`.
fn decode(word: &str) -> Option<Bytes> {
    let mut parts = word.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    Some(bytes.into())
}

/// Runs the commands as the user who has sent the request. Fails with an answer if that user must log in.
pub(super) async fn run(
    request: &Request,
    connection: impl Future<Output = io::Result<impl AsyncRead + AsyncWrite + Unpin>>,
    commands: &[Words],
) -> Result<Vec<Frame>, Answer> {
    let replies = timeout(WAIT_MAX, async { exchange(connection.await?, request, commands).await }).await;
    let unavailable = |why: String| text(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"));
    let mut replies = match replies {
        Ok(Ok(replies)) => replies,
        Ok(Err(error)) => return Err(unavailable(error.to_string())),
        Err(_) => return Err(unavailable("the commands took too long".to_owned())),
    };
    if request.login().is_some()
        && let Some(Frame::Error(error)) = replies.first()
    {
        return Err(needs_login(&String::from_utf8_lossy(error)));
    }
    let needs_login_now =
        |reply: &Frame| matches!(reply, Frame::Error(error) if error.starts_with(b"NOAUTH"));
    if let Some(Frame::Error(error)) = replies.iter().find(|reply| needs_login_now(reply)) {
        return Err(needs_login(&String::from_utf8_lossy(error)));
    }
    Ok(replies.split_off(replies.len() - commands.len()))
}

/// Takes the reply to a single command, and fails with 403 if that reply is an error.
pub(super) fn permission(replies: Vec<Frame>) -> Result<(), Answer> {
    match replies.into_iter().next() {
        Some(Frame::Error(error)) => Err(text(StatusCode::FORBIDDEN, [&error[..], b"\n"].concat())),
        _ => Ok(()),
    }
}

/// Makes a browser ask for the name and the password.
fn needs_login(why: &str) -> Answer {
    text(StatusCode::UNAUTHORIZED, format!("{why}\n"))
        .with(&[(WWW_AUTHENTICATE, "Basic realm=\"Quorate\", charset=\"UTF-8\"")])
}

/// Opens a connection within this process, once the future is polled. The server sees the address of the
/// client that has sent the request.
#[allow(clippy::unused_async, reason = "a request that is refused or waits must not have a connection")]
pub(super) async fn connect(server: &Rc<Server>, request: &Request) -> io::Result<UnixStream> {
    let (here, there) = UnixStream::pair()?;
    // A connected socket is read and written in the same way, whatever its kind.
    let there = TcpStream::from_std(std::net::TcpStream::from(OwnedFd::from(there.into_std()?)))?;
    dispatch::serve_here(
        server,
        ClientStream::new(there, None),
        Identity::stranger(),
        (request.client, request.reached),
    );
    Ok(here)
}

/// Sends the commands. The first replies are those to the login, if there is one, and to `CLIENT SETNAME`.
async fn exchange(
    mut here: impl AsyncRead + AsyncWrite + Unpin,
    request: &Request,
    commands: &[Words],
) -> io::Result<Vec<Frame>> {
    let mut encoded = BytesMut::new();
    let mut missing = commands.len() + 1;
    if let Some((user, password)) = request.login() {
        encode_command(&mut encoded, &["AUTH", &user, &password]);
        missing += 1;
    }
    encode_command(&mut encoded, &["CLIENT", "SETNAME", "console"]);
    commands.iter().for_each(|command| encode_command(&mut encoded, command));
    here.write_all(&encoded).await?;
    here.flush().await?;
    let (mut decoder, mut received) = (ReplyDecoder::new(ReplyLimits::default()), BytesMut::new());
    let (mut replies, mut bytes) = (Vec::new(), 0);
    while replies.len() < missing {
        if let Some(reply) = decoder.decode(&mut received).map_err(io::Error::other)? {
            replies.push(reply);
            continue;
        }
        match here.read_buf(&mut received).await? {
            0 => return Err(io::Error::other("the server is stopping")),
            read => bytes += read,
        }
        if bytes > ANSWER_BYTES_MAX {
            return Err(io::Error::other("the answer is too long: ask for less"));
        }
    }
    Ok(replies)
}

fn to_result(reply: &Frame) -> Value {
    if let Frame::Error(error) = reply {
        json!({ "error": String::from_utf8_lossy(error) })
    } else {
        json!({ "ok": to_json(reply) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_consists_of_commands_that_only_read() {
        let commands = parse("SERVERS&scan+0+MATCH+a%2Bb%26%FF*").unwrap();
        assert_eq!(commands[0], ["SERVERS"]);
        assert_eq!(commands[1][3], b"a+b&\xff*"[..]);
        for query in [
            "",
            "SET+a+b",
            "SERVERS&GET+a",
            "SLOWLOG+RESET",
            "SCAN",
            "SCAN+0&SCAN+0",
            "CLIENT+LIST&INFO&client+list+TYPE+normal",
            "TYPE+%zz",
            "TYPE+%4",
            "TYPE+%+1",
            "%",
        ] {
            assert!(parse(query).is_err(), "{query}");
        }
        assert!(parse(&["INFO"; COMMANDS_MAX].join("&")).is_ok());
        assert!(parse(&["INFO"; COMMANDS_MAX + 1].join("&")).is_err());
    }

    #[test]
    fn replies_become_json() {
        let reply =
            Frame::Array(vec![Frame::bulk("a"), Frame::bulk(&b"\xff\0"[..]), Frame::Integer(1), Frame::Null]);
        assert_eq!(to_result(&reply).to_string(), r#"{"ok":["a",{"encoded":"%FF%00"},1,null]}"#);
        assert_eq!(to_result(&Frame::Error("ERR x".into())).to_string(), r#"{"error":"ERR x"}"#);
    }
}
