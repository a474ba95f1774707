//! A server that speaks as much of the protocol of Redis as an import needs. A test decides what happens at
//! which step.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use bytes::{Bytes, BytesMut};
use quorate_harness::{SOON, text};
use quorate_keyspace::dump::{put_length, put_text, seal};
use quorate_rdb::{Key, Writer};
use quorate_resp::{
    CommandDecoder, CommandLimits, CommandWords, Encoder, Frame, Incoming, Protocol, encode_command,
};

/// A scripted source of an import. It runs until the test process ends.
pub(crate) struct OldServer {
    pub(crate) port: u16,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// A key, after the number of its database.
type Name = (u8, Vec<u8>);

struct State {
    /// What `DUMP` returns.
    keys: BTreeMap<Name, Vec<u8>>,
    /// Names of the history that replicas can continue. The last one is the current name.
    histories: Vec<String>,
    /// What replicas get behind the position `first`.
    stream: Vec<u8>,
    first: usize,
    /// The first position that earlier histories do not have.
    differs: usize,
    database: u8,
    settings: BTreeMap<String, String>,
    /// All commands, also those of replicas.
    heard: Vec<String>,
    /// Commands that begin with this text have to wait, after this number of others.
    held: Option<(String, usize)>,
    is_holding: bool,
    /// Connections with another number have ended.
    era: u64,
}

impl Default for State {
    fn default() -> Self {
        let settings = [("version", "7.0.0"), ("min-replicas-to-write", "0"), ("min-replicas-max-lag", "10")];
        Self {
            keys: BTreeMap::new(),
            histories: vec!["a".repeat(40)],
            stream: Vec::new(),
            first: 1_000,
            differs: 0,
            database: 0,
            settings: settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            heard: Vec::new(),
            held: None,
            is_holding: false,
            era: 0,
        }
    }
}

/// The payload of a list.
pub(crate) fn list(elements: &[&str]) -> Vec<u8> {
    let mut payload = vec![1];
    put_length(&mut payload, elements.len() as u64);
    elements.iter().for_each(|element| put_text(&mut payload, element.as_bytes()));
    seal(&mut payload, 9);
    payload
}

/// The payload of a string.
pub(crate) fn string(value: &str) -> Vec<u8> {
    let mut payload = vec![0];
    put_text(&mut payload, value.as_bytes());
    seal(&mut payload, 9);
    payload
}

/// What the payload of a JSON document of Redis 8.8 begins with.
const BINARY_JSON: &[u8] = b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05";

/// A payload that claims to be a binary JSON document. It has a short text, which `JSON.GET` returns.
pub(crate) fn binary_json(text: &str) -> Vec<u8> {
    let mut payload = BINARY_JSON.to_vec();
    put_text(&mut payload, text.as_bytes());
    payload.push(0);
    seal(&mut payload, 14);
    payload
}

impl OldServer {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = Arc::new(Shared::default());
        let own = Arc::clone(&shared);
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let shared = Arc::clone(&own);
                // An error is the end of the connection.
                thread::spawn(move || drop(Connection::new(socket, &shared).serve(&shared)));
            }
        });
        Self { port, shared }
    }

    /// The address as `quorate import` takes it.
    pub(crate) fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// An application changes keys of this database; `None` deletes. Replicas get these commands in a
    /// transaction.
    pub(crate) fn change(&self, database: u8, keys: &[(&str, Option<Vec<u8>>)], commands: &[&str]) {
        let mut state = self.shared.lock();
        for (name, payload) in keys {
            state.store(database, name, payload.clone());
        }
        let mut sent = BytesMut::new();
        if state.database != database {
            state.database = database;
            encode_command(&mut sent, &["SELECT", &database.to_string()]);
        }
        encode_command(&mut sent, &["MULTI"]);
        commands.iter().for_each(|line| encode_command(&mut sent, &line.split(' ').collect::<Vec<_>>()));
        encode_command(&mut sent, &["EXEC"]);
        state.stream.extend_from_slice(&sent);
        self.shared.changed.notify_all();
    }

    /// An application sets a key of database 0.
    pub(crate) fn set(&self, name: &str, value: &str) {
        self.change(0, &[(name, Some(string(value)))], &[&format!("SET {name} {value}")]);
    }

    /// An application swaps two databases.
    pub(crate) fn swap(&self, first: u8, second: u8) {
        let mut state = self.shared.lock();
        let other = |number| match number {
            number if number == first => second,
            number if number == second => first,
            number => number,
        };
        let keys = std::mem::take(&mut state.keys).into_iter();
        state.keys = keys.map(|((number, name), value)| ((other(number), name), value)).collect();
        drop(state);
        self.change(first, &[], &[&format!("SWAPDB {first} {second}")]);
    }

    /// The next command that begins with this text gets no answer until [`Self::release`], after this number
    /// of others that do.
    pub(crate) fn hold(&self, command: &str, others: usize) {
        self.shared.lock().held = Some((command.to_owned(), others));
    }

    /// Returns when the last command to hold has come. Those before it may wait, too.
    #[track_caller]
    pub(crate) fn is_held(&self) {
        let state = self.shared.lock();
        let is_early = |state: &mut State| !state.is_holding || state.held.is_some();
        let (_state, result) = self.shared.changed.wait_timeout_while(state, SOON, is_early).unwrap();
        assert!(!result.timed_out(), "no such command has come");
    }

    pub(crate) fn release(&self) {
        self.shared.lock().is_holding = false;
        self.shared.changed.notify_all();
    }

    /// Another server with these keys takes the place of the source. `continues`: replicas can go on with the
    /// stream.
    pub(crate) fn fail_over(&self, continues: bool) {
        let mut state = self.shared.lock();
        state.era += 1;
        state.is_holding = false;
        let name = char::from(b'a' + u8::try_from(state.era).unwrap()).to_string().repeat(40);
        if !continues {
            state.histories.clear();
            state.first += state.stream.len();
            (state.stream, state.database) = (Vec::new(), 0);
        }
        state.differs = state.position() + 1;
        state.histories.push(name);
        self.shared.changed.notify_all();
    }

    /// Another server takes the place of the source. That server never received the last change, which set
    /// this key.
    pub(crate) fn fail_over_without(&self, name: &str) {
        let mut state = self.shared.lock();
        state.keys.remove(&(0, name.as_bytes().to_vec())).unwrap();
        let begin = state.stream.windows(5).rposition(|word| word == b"MULTI").unwrap();
        state.stream.truncate(begin - b"*1\r\n$5\r\n".len());
        drop(state);
        self.fail_over(true);
    }

    /// Changes a key of database 0, or removes it, without telling replicas.
    pub(crate) fn alter(&self, name: &str, payload: Option<Vec<u8>>) {
        self.shared.lock().store(0, name, payload);
    }

    /// The position behind the last change.
    pub(crate) fn position(&self) -> usize {
        self.shared.lock().position()
    }

    /// Makes the source report this version of Redis.
    pub(crate) fn is_version(&self, version: &str) {
        self.shared.lock().settings.insert("version".to_owned(), version.to_owned());
    }

    /// Makes the source act as a Redis before 6.0, which has no users, with this password.
    pub(crate) fn requires(&self, password: &str) {
        self.shared.lock().settings.insert("requirepass".to_owned(), password.to_owned());
    }

    pub(crate) fn setting(&self, name: &str) -> String {
        self.shared.lock().settings[name].clone()
    }

    /// The commands that begin with this text.
    pub(crate) fn heard(&self, command: &str) -> Vec<String> {
        let state = self.shared.lock();
        state.heard.iter().filter(|line| line.starts_with(command)).cloned().collect()
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    fn store(&mut self, database: u8, name: &str, payload: Option<Vec<u8>>) {
        let name = (database, name.as_bytes().to_vec());
        match payload {
            Some(payload) => drop(self.keys.insert(name, payload)),
            None => drop(self.keys.remove(&name)),
        }
    }

    fn position(&self) -> usize {
        self.first + self.stream.len()
    }

    fn info(&self) -> String {
        let mut info = format!(
            "redis_version:{}\r\nrole:master\r\nmaster_repl_offset:{}\r\nsecond_repl_offset:{}\r\nrepl_backlog_size:1000\r\n",
            self.settings["version"],
            self.position(),
            self.differs
        );
        for database in 0..16 {
            let keys = self.keys.keys().filter(|(number, _)| *number == database).count();
            if keys > 0 {
                info += &format!("db{database}:keys={keys},expires=0,avg_ttl=0\r\n");
            }
        }
        info
    }

    /// The data as a file.
    fn file(&self) -> Vec<u8> {
        let mut writer = Writer::new(Vec::new(), 10).unwrap();
        for ((database, name), payload) in &self.keys {
            let (database, name, value) = (u64::from(*database), name.clone(), Ok(payload.clone()));
            writer.key(&Key { database, name, deadline_ms: None, value }).unwrap();
        }
        writer.finish().unwrap()
    }
}

struct Connection {
    socket: TcpStream,
    decoder: CommandDecoder,
    input: BytesMut,
    era: u64,
    database: u8,
    /// The commands since `MULTI`.
    queued: Option<Vec<Vec<Bytes>>>,
    is_trusted: bool,
}

impl Connection {
    fn new(socket: TcpStream, shared: &Shared) -> Self {
        let decoder = CommandDecoder::new(CommandLimits::DEFAULT);
        let era = shared.lock().era;
        Self { socket, decoder, input: BytesMut::new(), era, database: 0, queued: None, is_trusted: false }
    }

    fn receive(&mut self) -> std::io::Result<Vec<Bytes>> {
        let mut buffer = [0; 4 << 10];
        loop {
            if let Some(Incoming::Command(command)) = self.decoder.decode(&mut self.input).unwrap() {
                return Ok(CommandWords::into_arguments(command));
            }
            match self.socket.read(&mut buffer)? {
                0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
                count => self.input.extend_from_slice(&buffer[..count]),
            }
        }
    }

    fn serve(&mut self, shared: &Shared) -> std::io::Result<()> {
        loop {
            let words = self.receive()?;
            let line = words.iter().map(|word| word.escape_ascii().to_string()).collect::<Vec<_>>().join(" ");
            let mut state = shared.lock();
            if let Some((held, others)) = state.held.take() {
                match (line.starts_with(&held), others) {
                    (false, others) => state.held = Some((held, others)),
                    (true, 0) => {
                        state.is_holding = true;
                        shared.changed.notify_all();
                        state = shared.changed.wait_while(state, |state| state.is_holding).unwrap();
                    }
                    (true, others) => state.held = Some((held, others - 1)),
                }
            }
            if state.era != self.era {
                return Ok(());
            }
            state.heard.push(line);
            if let Some(refusal) = self.refusal(&state, &words) {
                drop(state);
                self.socket.write_all(format!("-{refusal}\r\n").as_bytes())?;
                continue;
            }
            if words[0].eq_ignore_ascii_case(b"psync") {
                drop(state);
                return self.replicate(&words, shared);
            }
            let answer = self.answer(&mut state, words);
            drop(state);
            let mut out = BytesMut::new();
            Encoder::new(&mut out, Protocol::Resp2).frame(&answer);
            self.socket.write_all(&out)?;
        }
    }

    /// Why this client may not do this.
    fn refusal(&mut self, state: &State, words: &[Bytes]) -> Option<&'static str> {
        let password = state.settings.get("requirepass")?;
        match words {
            [name, given] if name.eq_ignore_ascii_case(b"auth") => {
                self.is_trusted = **given == *password.as_bytes();
                (!self.is_trusted).then_some("ERR invalid password")
            }
            [name, ..] if name.eq_ignore_ascii_case(b"auth") => {
                Some("ERR wrong number of arguments for 'auth' command")
            }
            _ => (!self.is_trusted).then_some("NOAUTH Authentication required."),
        }
    }

    fn answer(&mut self, state: &mut State, words: Vec<Bytes>) -> Frame {
        let name = words[0].to_ascii_lowercase();
        if let Some(queued) = &mut self.queued
            && name != b"exec"
        {
            queued.push(words);
            return Frame::simple("QUEUED");
        }
        let word = |at: usize| words.get(at).map_or(String::new(), |word| text(&Frame::Bulk(word.clone())));
        let key = || (self.database, words[1].to_vec());
        match &name[..] {
            b"multi" => self.queued = Some(Vec::new()),
            b"exec" => {
                let queued = self.queued.take().unwrap();
                return Frame::Array(queued.into_iter().map(|words| self.answer(state, words)).collect());
            }
            b"select" => self.database = word(1).parse().unwrap(),
            b"info" => return Frame::bulk(state.info()),
            b"time" => return Frame::Array(vec![Frame::bulk("1800000000"), Frame::bulk("0")]),
            b"dump" => {
                return state.keys.get(&key()).map_or(Frame::Null, |payload| Frame::bulk(payload.clone()));
            }
            b"json.get" if words.len() > 1 => {
                let text = state.keys.get(&key()).and_then(|payload| payload.strip_prefix(BINARY_JSON));
                return text.map_or(Frame::Null, |text| Frame::bulk(text[1..=usize::from(text[0])].to_vec()));
            }
            b"pttl" => return Frame::Integer(if state.keys.contains_key(&key()) { -1 } else { -2 }),
            b"exists" => return Frame::Integer(state.keys.contains_key(&key()).into()),
            b"scan" => {
                let names = state.keys.keys().filter(|(database, _)| *database == self.database);
                let names = names.map(|(_, name)| Frame::bulk(name.clone())).collect();
                return Frame::Array(vec![Frame::bulk("0"), Frame::Array(names)]);
            }
            // Commands that the cluster does not know have their key there.
            b"command" => {
                return Frame::Array(words[3..].iter().map(|word| Frame::Bulk(word.clone())).collect());
            }
            b"config" if word(1) == "GET" => {
                let value = state.settings.get(&word(2)).cloned().unwrap_or_default();
                return Frame::Array(vec![Frame::bulk(word(2)), Frame::bulk(value)]);
            }
            b"config" if word(1) == "SET" => drop(state.settings.insert(word(2), word(3))),
            b"config" | b"client" | b"replconf" | b"ping" | b"auth" => {}
            _ => return Frame::Error(format!("ERR unknown command '{}'", word(0)).into()),
        }
        Frame::simple("OK")
    }

    /// Sends everything behind a position, or a snapshot first.
    fn replicate(&mut self, words: &[Bytes], shared: &Shared) -> std::io::Result<()> {
        let mut state = shared.lock();
        let next: i64 = text(&Frame::Bulk(words[2].clone())).parse().unwrap();
        let after =
            usize::try_from(next - 1).ok().filter(|after| (state.first..=state.position()).contains(after));
        let is_known = state.histories.iter().any(|name| name.as_bytes() == &words[1][..]);
        let history = state.histories.last().unwrap();
        let mut position = match after {
            Some(after) if is_known => {
                self.socket.write_all(format!("+CONTINUE {history}\r\n").as_bytes())?;
                after
            }
            _ => {
                let (position, file) = (state.position(), state.file());
                let head = format!("+FULLRESYNC {history} {position}\r\n${}\r\n", file.len());
                self.socket.write_all(&[head.as_bytes(), &file].concat())?;
                // A new replica is told which database is selected.
                state.database = u8::MAX;
                position
            }
        };
        while state.era == self.era {
            let bytes = state.stream[position - state.first..].to_vec();
            drop(state);
            self.socket.write_all(&bytes)?;
            position += bytes.len();
            state = shared.lock();
            let is_idle = |state: &mut State| state.era == self.era && state.position() == position;
            state = shared.changed.wait_while(state, is_idle).unwrap();
        }
        Ok(())
    }
}
