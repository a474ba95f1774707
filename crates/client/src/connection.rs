//! One connection of the Clerk to one server. It connects, sends requests, and reports how each send ended. A
//! send is one attempt to transmit a request.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits, encode_command};
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;

use crate::clusters::KnownClusters;
use crate::event::{AttemptId, Event, Login};
use crate::message::{Refusal, Request, Response, Unsent};
use crate::relay::UNSENT;
use crate::tls::Tls;
use crate::upstream::Socket;
use crate::wire::{self, Expected};

/// The maximum number of encoded bytes that wait for the socket. Above this limit, requests stay in the
/// queue, so they are known to be unsent.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// The time without a packet before the kernel sends a TCP keepalive probe, and between its probes.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Minimum free space in the buffer for each read.
const READ_BYTES: usize = 16 << 10;

/// A server, and how to connect to it.
pub(crate) struct Target {
    pub(crate) server: Arc<str>,
    pub(crate) tls: Option<Tls>,
    pub(crate) login: Option<Login>,
    pub(crate) proof: Option<Bytes>,
    /// `None` if the caller verifies the cluster itself.
    pub(crate) clusters: Option<Arc<KnownClusters>>,
}

/// A request from the Clerk's driver to a connection.
#[derive(Debug)]
pub(crate) enum ConnectionRequest {
    /// Sends a request.
    Send { attempt: AttemptId, request: Request },
    /// The answer to this send is late: closes the connection if it has received nothing since the send.
    Suspect { attempt: AttemptId },
}

/// A request that was not answered yet.
struct Pending {
    attempt: AttemptId,
    expected: Expected,
    /// The offset of the request's first byte in the output stream.
    begins_at: u64,
    /// The number of bytes that the connection had received when the request was encoded.
    received_before: u64,
}

/// Connects to the target and executes requests until the connection or the queue ends. Every send is
/// reported exactly once, including the sends that are still in the queue at the end.
pub(crate) async fn run(
    target: Target,
    connect_timeout: Duration,
    mut requests: UnboundedReceiver<ConnectionRequest>,
    events: UnboundedSender<Event>,
) {
    // Resolves the name for each connection, because the address may have changed.
    let reason = match timeout(connect_timeout, open(&target)).await {
        Ok(Ok((_, Ok(Err(refusal))))) => {
            let refused = |attempt| Event::Answered { attempt, response: Response::Refused(refusal.clone()) };
            return report_all(requests, &events, refused).await;
        }
        // This is also how a server refuses a client without a certificate.
        Ok(Ok((_, Err(_)))) => return report_all(requests, &events, |attempt| Event::Lost { attempt }).await,
        Ok(Ok((stream, Ok(Ok(()))))) => {
            let pipe = Pipe::new(&events);
            match stream {
                Stream::Plain(mut stream) => {
                    let (reader, writer) = stream.split();
                    pipe.serve(reader, writer, &mut requests).await;
                }
                Stream::Encrypted(stream) => {
                    let (reader, writer) = tokio::io::split(stream);
                    pipe.serve(reader, writer, &mut requests).await;
                }
            }
            Unsent::Unreachable
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Unsent::ConnectionRefused,
        // The TLS handshake has failed.
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => Unsent::Untrusted,
        Ok(Err(_)) | Err(_) => Unsent::Unreachable,
    };
    report_all(requests, &events, |attempt| Event::Unsent { attempt, reason }).await;
}

/// Closes the queue, and reports this event for each of its sends.
async fn report_all(
    mut requests: UnboundedReceiver<ConnectionRequest>,
    events: &UnboundedSender<Event>,
    event: impl Fn(AttemptId) -> Event,
) {
    requests.close();
    while let Some(request) = requests.recv().await {
        if let ConnectionRequest::Send { attempt, .. } = request {
            report(events, event(attempt));
        }
    }
}

pub(crate) enum Stream {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

/// Connects, verifies the server, and logs in. The second result is the refusal of a server that cannot be
/// used, or of the login.
pub(crate) async fn connect(target: &Target) -> io::Result<(Stream, Result<(), Refusal>)> {
    let (stream, answer) = open(target).await?;
    Ok((stream, answer?))
}

/// Like [`connect`], but a failure after the connection was established is an inner error.
async fn open(target: &Target) -> io::Result<(Stream, io::Result<Result<(), Refusal>>)> {
    let Target { server, tls, .. } = target;
    let stream = TcpStream::connect(&**server).await?;
    // Without `TCP_NODELAY`, a request may wait for the acknowledgement of the previous request. If setting
    // the option fails, the connection is only slower.
    let _ = stream.set_nodelay(true);
    // TCP keepalive detects a server that loses power during a blocking command.
    let _ = set_socket_keepalive(&stream, true);
    let _ = set_tcp_keepidle(&stream, KEEPALIVE);
    let _ = set_tcp_keepintvl(&stream, KEEPALIVE);
    let mut stream = match tls {
        None => Stream::Plain(stream),
        Some(tls) => Stream::Encrypted(Box::new(tls.connect(server, stream).await?)),
    };
    let answer = match &mut stream {
        Stream::Plain(stream) => begin(stream, target).await,
        Stream::Encrypted(stream) => begin(stream, target).await,
    };
    Ok((stream, answer))
}

async fn begin(stream: &mut dyn Socket, target: &Target) -> io::Result<Result<(), Refusal>> {
    // A server that demands TLS refuses the first command, which therefore must not be the login.
    if (target.clusters.is_some() || target.login.is_some() && target.tls.is_none())
        && let Err(refusal) = verify(stream, &target.server, target.clusters.as_deref()).await?
    {
        return Ok(Err(refusal));
    }
    match &target.login {
        Some(login) => log_in(stream, login, target.proof.as_ref()).await,
        None => Ok(Ok(())),
    }
}

/// Asks a server for its map, without a login. The inner error says why the server must not be used.
pub(crate) async fn verify(
    stream: &mut dyn Socket,
    server: &str,
    clusters: Option<&KnownClusters>,
) -> io::Result<Result<(), Refusal>> {
    let temporary = |reason: &str| Refusal::parse(&format!("CLUSTERDOWN {reason}"));
    let reply = call(stream, &[&["GROUP", "MAP"]]).await?;
    let Frame::Error(text) = &reply else {
        let map = reply.as_text().map_or(&[][..], |map| map);
        return Ok(clusters.map_or(Ok(()), |it| it.accept(server, map)).map_err(|reason| temporary(&reason)));
    };
    Ok(match String::from_utf8_lossy(text) {
        // The next commands get errors that explain more.
        text if is_of_redis(&text) && clusters.is_none_or(KnownClusters::is_empty) => Ok(()),
        text if is_of_redis(&text) || text.starts_with(UNSENT) => Err(temporary(&text)),
        text => Err(Refusal::parse(&text)),
    })
}

fn is_of_redis(error: &str) -> bool {
    error.starts_with("ERR unknown command") || error.starts_with("NOAUTH")
}

pub(crate) async fn log_in(
    stream: &mut dyn Socket,
    login: &Login,
    proof: Option<&Bytes>,
) -> io::Result<Result<(), Refusal>> {
    let auth = [&b"AUTH"[..], login.user.as_bytes(), login.password.as_bytes()];
    // The login works without the proof, too.
    let reply = match proof {
        Some(proof) => call(stream, &[&[&b"GROUP"[..], b"PROOF", proof], &auth]).await?,
        None => call(stream, &[&auth]).await?,
    };
    Ok(if let Frame::Error(text) = reply {
        Err(Refusal::parse(&String::from_utf8_lossy(&text)))
    } else {
        Ok(())
    })
}

/// Sends these commands, and returns the reply to the last one.
pub(crate) async fn call(mut stream: &mut dyn Socket, commands: &[&[impl AsRef<[u8]>]]) -> io::Result<Frame> {
    let (mut bytes, mut missing) = (BytesMut::new(), commands.len());
    commands.iter().for_each(|words| encode_command(&mut bytes, words));
    (&mut stream).write_all_buf(&mut bytes).await?;
    stream.flush().await?;
    let mut decoder = ReplyDecoder::new(ReplyLimits::default());
    loop {
        match decoder.decode(&mut bytes).map_err(io::Error::other)? {
            Some(reply) if missing <= 1 => return Ok(reply),
            Some(_) => missing -= 1,
            None if (&mut stream).read_buf(&mut bytes).await? == 0 => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            None => {}
        }
    }
}

/// Writes some of the output, and returns the number of bytes. If the output is empty, flushes the writer and
/// returns 0.
pub(crate) async fn send(writer: &mut (impl AsyncWrite + Unpin), output: &mut BytesMut) -> io::Result<usize> {
    if output.is_empty() {
        return writer.flush().await.map(|()| 0);
    }
    match writer.write_buf(output).await {
        Ok(0) => Err(io::ErrorKind::WriteZero.into()),
        written => written,
    }
}

/// Reports an event. If the receiver is gone, no call is waiting for it.
fn report(events: &UnboundedSender<Event>, event: Event) {
    drop(events.send(event));
}

/// The connection must be closed.
struct Ended;

struct Pipe<'a> {
    events: &'a UnboundedSender<Event>,
    decoder: ReplyDecoder,
    input: BytesMut,
    output: BytesMut,
    /// Bytes handed to the operating system.
    written: u64,
    received: u64,
    pending: VecDeque<Pending>,
}

impl<'a> Pipe<'a> {
    fn new(events: &'a UnboundedSender<Event>) -> Self {
        Self {
            events,
            decoder: ReplyDecoder::new(ReplyLimits::default()),
            input: BytesMut::new(),
            output: BytesMut::new(),
            written: 0,
            received: 0,
            pending: VecDeque::new(),
        }
    }

    async fn serve(
        mut self,
        mut reader: impl AsyncRead + Unpin,
        mut writer: impl AsyncWrite + Unpin,
        requests: &mut UnboundedReceiver<ConnectionRequest>,
    ) {
        // TLS can buffer bytes after they were written.
        let mut is_flushed = true;
        loop {
            self.input.reserve(READ_BYTES);
            let outcome = tokio::select! {
                biased;
                read = reader.read_buf(&mut self.input) => self.on_read(read),
                sent = send(&mut writer, &mut self.output), if !self.output.is_empty() || !is_flushed => {
                    is_flushed = matches!(sent, Ok(0));
                    self.on_written(sent)
                }
                request = requests.recv(), if self.output.len() < OUTPUT_BYTES_MAX => self.execute(request),
            };
            if let Err(Ended) = outcome {
                break;
            }
        }
        self.end();
    }

    fn on_read(&mut self, read: io::Result<usize>) -> Result<(), Ended> {
        let bytes = read.map_err(|_| Ended)?;
        if bytes == 0 {
            return Err(Ended);
        }
        self.received += bytes as u64;
        loop {
            let Some(frame) = self.decoder.decode(&mut self.input).map_err(|_| Ended)? else { return Ok(()) };
            // A push message answers no request.
            if matches!(frame, Frame::Push(_)) {
                continue;
            }
            let Some(pending) = self.pending.front() else { return Err(Ended) };
            let response = wire::decode(pending.expected, frame).ok_or(Ended)?;
            report(self.events, Event::Answered { attempt: pending.attempt, response });
            self.pending.pop_front();
        }
    }

    fn on_written(&mut self, wrote: io::Result<usize>) -> Result<(), Ended> {
        let bytes = wrote.map_err(|_| Ended)?;
        self.written += bytes as u64;
        Ok(())
    }

    fn execute(&mut self, request: Option<ConnectionRequest>) -> Result<(), Ended> {
        match request.ok_or(Ended)? {
            ConnectionRequest::Send { attempt, request } => {
                let begins_at = self.written + self.output.len() as u64;
                let expected = wire::encode(&request, &mut self.output);
                self.pending.push_back(Pending {
                    attempt,
                    expected,
                    begins_at,
                    received_before: self.received,
                });
                Ok(())
            }
            ConnectionRequest::Suspect { attempt } => {
                let suspect = self.pending.iter().find(|pending| pending.attempt == attempt);
                match suspect {
                    Some(pending) if pending.received_before == self.received => Err(Ended),
                    Some(_) | None => Ok(()),
                }
            }
        }
    }

    /// Reports all unanswered requests. A request is `Unsent` only if the operating system took none of its
    /// bytes.
    fn end(self) {
        for Pending { attempt, begins_at, .. } in self.pending {
            let event = if begins_at >= self.written {
                Event::Unsent { attempt, reason: Unsent::Unreachable }
            } else {
                Event::Lost { attempt }
            };
            report(self.events, event);
        }
    }
}
