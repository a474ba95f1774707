//! A blocking connection to one server, for one request after another.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use quorate_basis::address::Address;
use quorate_basis::backup_ages::{Age, BackupAges};
use quorate_basis::database_figures::{DatabaseFigures, INFO_PREFIX};
use quorate_basis::owner_path::OwnerPath;
use quorate_client::{Login, Tls};
use quorate_keyspace::{GroupReply, Sharding};
use quorate_resp::phrases::DEMANDS_TLS;
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use rustls::{AlertDescription, ClientConfig, ClientConnection, StreamOwned};
use serde::Serialize;

use crate::groups::expected;
use crate::{Access, CERTIFICATE_ADVICE, LOGIN, TLS, discovery};

/// Bytes to read from the socket at once.
const READ_BYTES: usize = 64 << 10;
/// The first byte of the answer of a port that accepts only TLS. No reply begins with it.
const TLS_ALERT: u8 = 0x15;

/// The fields of a server's `INFO`.
#[derive(Serialize)]
pub struct Info(BTreeMap<String, String>);

impl Info {
    /// The sharding of this server's cluster, which has this number of groups.
    pub fn sharding(&self, groups: u8) -> Option<Sharding> {
        let is_whole = self.number("quorate_whole_database_0") == 1;
        match u8::try_from(self.number("quorate_founding_groups")).ok().filter(|_| groups > 1) {
            None => Sharding::new(groups, is_whole),
            Some(1) => Sharding::chosen(is_whole).grown_to(groups),
            Some(founding) => Sharding::new(founding, is_whole)?.grown_to(groups),
        }
    }

    /// Parses the reply to `INFO`.
    pub fn parse(reply: &Frame) -> io::Result<Self> {
        if let Frame::Error(text) = reply {
            return Err(refusal(text));
        }
        let text =
            reply.as_text().ok_or_else(|| io::Error::other(format!("no answer to INFO: {reply:?}")))?;
        let text = String::from_utf8_lossy(text);
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(Self(fields.map(|(field, value)| (field.to_owned(), value.to_owned())).collect()))
    }

    /// The text of a field; empty if there is none.
    pub fn text(&self, field: &str) -> &str {
        self.0.get(field).map_or("", String::as_str)
    }

    /// The name and the description of each problem that the server reports.
    pub fn problems(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields_after("quorate_problem_")
    }

    /// The fields that begin with this text: the rest of their names, and their values.
    pub fn fields_after(&self, begin: &str) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(move |(field, text)| Some((field.strip_prefix(begin)?, &**text)))
    }

    /// The databases that are in use.
    pub fn databases(&self) -> impl Iterator<Item = DatabaseFigures> {
        self.fields_after(INFO_PREFIX).filter_map(DatabaseFigures::of_info)
    }

    /// The ages of the latest backup and verification.
    pub fn backup_ages(&self) -> BackupAges {
        let [backup, verification] = ["backup", "verification"].map(|event| {
            let field = |name: &str| self.number(&format!("quorate_{event}_{name}"));
            Age::at(self.number("quorate_time_ms"), field("time_ms"), field("age_max_ms"))
        });
        BackupAges { backup, verification }
    }

    /// The number of keys in all databases.
    pub fn keys(&self) -> u64 {
        let keys = self
            .0
            .iter()
            .filter(|(field, _)| field.starts_with("db"))
            .filter_map(|(_, text)| text.strip_prefix("keys=")?.split(',').next()?.parse::<u64>().ok());
        keys.sum()
    }

    /// The number in a field; 0 if there is none.
    pub fn number(&self, field: &str) -> u64 {
        self.text(field).parse().unwrap_or(0)
    }
}

/// The user and the certificates for new connections, if they were read again since the start.
static RENEWED: Mutex<Option<(Option<Login>, Option<Tls>)>> = Mutex::new(None);

/// Reads the password and the certificates again, because they may have been replaced. If that fails, for
/// example while a file is being written, the previous values stay in use.
pub fn renew(access: &Access) {
    if let Ok(secrets) = access.secrets() {
        *RENEWED.lock().unwrap_or_else(PoisonError::into_inner) = Some(secrets);
    }
}

/// The latest user and certificates.
fn secrets() -> (Option<Login>, Option<Tls>) {
    let renewed = RENEWED.lock().unwrap_or_else(PoisonError::into_inner).clone();
    renewed.unwrap_or_else(|| (LOGIN.get().cloned(), TLS.get().cloned()))
}

/// A TCP connection, with or without TLS.
pub enum Stream {
    /// Not encrypted.
    Plain(TcpStream),
    /// Encrypted.
    Encrypted(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Stream {
    /// Connects to a server. `wait` limits the time to connect, and the time of each write.
    pub fn connect(server: &Address, tls: Option<&Arc<ClientConfig>>, wait: Duration) -> io::Result<Self> {
        let mut stream = Err(io::Error::other("the name has no address"));
        for address in (server.host.as_str(), server.port).to_socket_addrs()? {
            stream = TcpStream::connect_timeout(&address, wait);
            if stream.is_ok() {
                break;
            }
        }
        let stream = stream?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(wait.max(Duration::from_millis(1))))?;
        let Some(tls) = tls else { return Ok(Self::Plain(stream)) };
        let name = Tls::name_of(&server.to_string())?;
        let client = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;
        Ok(Self::Encrypted(Box::new(StreamOwned::new(client, stream))))
    }

    /// The underlying socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            Self::Encrypted(stream) => &stream.sock,
        }
    }

    /// Writes all bytes.
    pub fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.write_all(bytes),
            Self::Encrypted(stream) => stream.write_all(bytes).and_then(|()| stream.flush()),
        }
    }

    /// Reads what has arrived, or waits for it.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.read(buffer),
            Self::Encrypted(stream) => stream.read(buffer),
        }
    }
}

/// A connection to one server. It must not be used again after an error.
pub struct ServerConnection {
    stream: Stream,
    decoder: ReplyDecoder,
    received: BytesMut,
    read_buffer: Vec<u8>,
    has_answered: bool,
    /// Only silence counts towards the timeout, because a large reply takes long.
    is_patient: bool,
    /// The server belongs to the cluster, so the flags of [`Access`] apply to it.
    is_of_cluster: bool,
}

impl ServerConnection {
    /// Connects to a server of the cluster, logs in, and checks that the server belongs to the group that the
    /// command expects there.
    pub fn open(server: &Address, wait: Duration) -> io::Result<Self> {
        let mut connection = Self::open_as_stranger(server, wait)?;
        discovery::prove(&mut connection, server, wait)?;
        connection.log_in(secrets().0.as_ref(), wait)?;
        expected::check(&mut connection, server, wait)?;
        Ok(connection)
    }

    /// Connects to a server or proxy of the cluster, and does not log in.
    pub(crate) fn open_as_stranger(server: &Address, wait: Duration) -> io::Result<Self> {
        let connection = Self::open_to(server, None, secrets().1.as_ref().map(Tls::config), wait)?;
        Ok(Self { is_of_cluster: true, ..connection })
    }

    /// Connects and logs in without checking the group, for a server that does not belong to the cluster.
    pub fn open_to(
        server: &Address,
        login: Option<&Login>,
        tls: Option<&Arc<ClientConfig>>,
        wait: Duration,
    ) -> io::Result<Self> {
        let mut connection = Self::new(Stream::connect(server, tls, wait)?);
        connection.log_in(login, wait)?;
        Ok(connection)
    }

    fn log_in(&mut self, login: Option<&Login>, wait: Duration) -> io::Result<()> {
        let Some(login) = login else { return Ok(()) };
        // A server that demands TLS refuses the first command, which therefore must not be the login.
        if matches!(self.stream, Stream::Plain(_))
            && !self.has_answered
            && let Frame::Error(text) = self.call(&["PING"], wait)?
            && String::from_utf8_lossy(&text).contains(DEMANDS_TLS)
        {
            return Err(refusal(&text));
        }
        if let Frame::Error(text) = self.call(&login_command(login), wait)? {
            return Err(refusal(&text));
        }
        Ok(())
    }

    /// Connects to the server that runs with this data directory, through the Unix socket for the directory's
    /// owner.
    pub fn open_as_owner(data: &Path) -> io::Result<Self> {
        let owner = OwnerPath::new(data)?;
        let stream = UnixStream::connect(&owner.path)?;
        // The Unix socket can be wrapped in a `TcpStream`, because all connected sockets are read and written
        // in the same way.
        Ok(Self::new(Stream::Plain(TcpStream::from(OwnedFd::from(stream)))))
    }

    fn new(stream: Stream) -> Self {
        let decoder = ReplyDecoder::new(ReplyLimits::default());
        Self {
            stream,
            decoder,
            received: BytesMut::new(),
            read_buffer: vec![0; READ_BYTES],
            has_answered: false,
            is_patient: false,
            is_of_cluster: false,
        }
    }

    /// Sets the limits for replies, to accept larger replies than a Quorate cluster sends. Afterwards, only
    /// silence counts towards the timeout.
    pub fn with_limits(mut self, limits: ReplyLimits) -> Self {
        self.decoder = ReplyDecoder::new(limits);
        self.is_patient = true;
        self
    }

    /// Sends a command and waits for the reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, command: &[A], wait: Duration) -> io::Result<Frame> {
        let mut bytes = BytesMut::new();
        encode_command(&mut bytes, command);
        let mut left = wait;
        self.send(&bytes, wait)?;
        self.receive(&mut left)
    }

    /// Sends commands in one pipeline, and waits for their replies. All replies but the last must be small,
    /// because no reply is read until all commands are written.
    pub fn call_all<A: AsRef<[u8]>>(
        &mut self,
        commands: &[Vec<A>],
        wait: Duration,
    ) -> io::Result<Vec<Frame>> {
        let mut bytes = BytesMut::new();
        commands.iter().for_each(|command| encode_command(&mut bytes, command));
        let mut left = wait;
        self.send(&bytes, wait)?;
        commands.iter().map(|_| self.receive(&mut left)).collect()
    }

    fn send(&mut self, bytes: &[u8], wait: Duration) -> io::Result<()> {
        // The read timeout is needed here too, because with TLS the first write performs the handshake.
        self.stream.socket().set_read_timeout(Some(wait.max(Duration::from_millis(1))))?;
        self.stream
            .write_all(bytes)
            .map_err(|error| if is_late(&error) { late() } else { self.explained(error) })
    }

    /// Reads one reply. `left` is the remaining timeout. Time in which this process was suspended does not
    /// count.
    fn receive(&mut self, left: &mut Duration) -> io::Result<Frame> {
        loop {
            if let Some(frame) = self.decoder.decode(&mut self.received).map_err(io::Error::other)? {
                return Ok(frame);
            }
            if left.is_zero() {
                return Err(late());
            }
            self.stream.socket().set_read_timeout(Some(*left))?;
            let begun = Instant::now();
            match self.stream.read(&mut self.read_buffer) {
                Ok(0) => return Err(io::Error::other("the server closed the connection")),
                Ok(_) if !self.has_answered && self.read_buffer[0] == TLS_ALERT => {
                    let text = "this port accepts only TLS, like that for the other servers: use the port for clients";
                    return Err(io::Error::other(text));
                }
                Ok(count) => {
                    if !self.is_patient {
                        *left = left.saturating_sub(begun.elapsed());
                    }
                    self.has_answered = true;
                    self.received.extend_from_slice(&self.read_buffer[..count]);
                }
                Err(error) if is_late(&error) => return Err(late()),
                // This process was suspended, and has resumed.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.explained(error)),
            }
        }
    }

    fn explained(&self, error: io::Error) -> io::Error {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        if self.is_of_cluster
            && cause == Some(&rustls::Error::AlertReceived(AlertDescription::CertificateRequired))
        {
            let text = format!("{error}. The servers demand a client certificate: {CERTIFICATE_ADVICE}");
            return io::Error::new(error.kind(), text);
        }
        error
    }

    /// Sends `GROUP`. `None` if the server does not know its group yet, or is older than sharding.
    pub fn group(&mut self, wait: Duration) -> io::Result<Option<GroupReply>> {
        Ok(GroupReply::parse(&self.call(&["GROUP"], wait)?))
    }

    /// Asks for the server's `INFO`.
    pub fn info(&mut self, wait: Duration) -> io::Result<Info> {
        Info::parse(&self.call(&["INFO"], wait)?)
    }
}

/// The `AUTH` command for this login. The command has no user name if the name is empty, because older
/// servers know only a password.
pub fn login_command(login: &Login) -> Vec<&str> {
    let Login { user, password } = login;
    if user.is_empty() { vec!["AUTH", password] } else { vec!["AUTH", user, password] }
}

/// Whether this error is a timeout of the socket.
pub fn is_late(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

fn late() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "no answer in time")
}

/// Converts an error reply. The kind is [`io::ErrorKind::PermissionDenied`] if the login or a permission has
/// failed, because all servers would give the same reply then.
pub fn refusal(text: &[u8]) -> io::Error {
    let is_about_user =
        ["NOAUTH ", "WRONGPASS ", "NOPERM "].iter().any(|class| text.starts_with(class.as_bytes()));
    let kind = if is_about_user { io::ErrorKind::PermissionDenied } else { io::ErrorKind::Other };
    io::Error::new(kind, String::from_utf8_lossy(text))
}

/// Connects to a server, and sends it one command.
pub fn ask(server: &Address, command: &[&str], wait: Duration) -> io::Result<Frame> {
    let deadline = Instant::now() + wait;
    let mut connection = ServerConnection::open(server, wait)?;
    connection.call(command, deadline.saturating_duration_since(Instant::now()))
}

/// The `INFO` of this server.
pub fn ask_info(server: &Address, wait: Duration) -> io::Result<Info> {
    Info::parse(&ask(server, &["INFO"], wait)?)
}
