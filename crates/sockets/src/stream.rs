//! The socket of a client, encrypted or not.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, BufRead, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use bytes::BufMut;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustls::ServerConnection;
use rustls::pki_types::CertificateDer;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::runtime::Handle;

/// The maximum number of encrypted bytes that may wait for the socket.
const ENCRYPTED_BYTES_MAX: usize = 64 << 10;

/// The most bytes that `linger` reads and discards after the last answer, before the connection is closed.
const LINGER_BYTES_MAX: usize = 16 << 20;
/// The size of the buffer into which discarded input is read.
const LINGER_READ_BYTES: usize = 16 << 10;

/// The most bytes of one [`ClientStream::read_now`] without TLS.
const READ_NOW_BYTES: usize = 16 << 10;

/// The TCP stream of a client, with its TLS state if the connection is encrypted.
#[derive(Debug)]
pub struct ClientStream {
    /// Only [`ClientStream::weak`] shares it.
    socket: Arc<TcpStream>,
    /// The number of the socket thread with whose runtime the socket is registered.
    pub(crate) thread: Option<usize>,
    /// The TLS state after the handshake; `None` without encryption.
    tls: Option<RefCell<Box<ServerConnection>>>,
}

/// Lets rustls use the socket without waiting.
struct Socket<'a>(&'a TcpStream);

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.try_read(buffer)?;
        if (1..buffer.len()).contains(&read) {
            is_empty(self.0);
        }
        Ok(read)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(pieces)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads from the kernel, whatever the runtime knows about the socket.
struct Kernel<'a>(&'a TcpStream);

impl Read for Kernel<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(self.0, buffer)?)
    }
}

/// Clears the readiness of a socket that has nothing left to read, so that the next poll costs no system
/// call.
fn is_empty(socket: &TcpStream) {
    let end = || Err::<(), _>(io::ErrorKind::WouldBlock.into());
    let _ = socket.try_io(Interest::READABLE, end);
}

/// Whether the client has closed the connection, or at least its side of it.
pub(crate) fn is_gone(socket: &TcpStream) -> bool {
    let polled = poll(&mut [PollFd::new(socket, PollFlags::RDHUP)], Some(&Timespec::default()));
    polled.is_ok_and(|ready| ready > 0)
}

/// Moves decrypted bytes into the buffer, and reads from `socket` if there are none. Returns 0 at the end of
/// the connection.
fn read_decrypted(
    tls: &mut ServerConnection,
    socket: &mut dyn Read,
    buffer: &mut impl BufMut,
) -> io::Result<usize> {
    loop {
        match tls.reader().fill_buf() {
            Ok(plain) => {
                let count = plain.len().min(buffer.chunk_mut().len());
                buffer.put_slice(&plain[..count]);
                tls.reader().consume(count);
                return Ok(count);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(0),
            Err(error) => return Err(error),
        }
        tls.read_tls(socket)?;
        tls.process_new_packets().map_err(io::Error::other)?;
    }
}

impl ClientStream {
    /// Wraps a TCP stream. `tls` is the state after the handshake, or `None` without encryption.
    pub fn new(socket: TcpStream, tls: Option<ServerConnection>) -> Self {
        let tls = tls.map(|mut tls| {
            tls.set_buffer_limit(Some(ENCRYPTED_BYTES_MAX));
            RefCell::new(Box::new(tls))
        });
        Self { socket: Arc::new(socket), thread: None, tls }
    }

    /// Moves the stream to the socket thread with this number and runtime.
    pub(crate) fn move_to(self, thread: usize, runtime: &Handle) -> io::Result<Self> {
        let socket = Arc::into_inner(self.socket).expect("nothing shares it yet").into_std()?;
        let _entered = runtime.enter();
        Ok(Self { socket: Arc::new(TcpStream::from_std(socket)?), thread: Some(thread), tls: self.tls })
    }

    /// A weak reference to the TCP stream, for another thread.
    pub(crate) fn weak(&self) -> Weak<TcpStream> {
        Arc::downgrade(&self.socket)
    }

    /// The underlying TCP stream.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Writes as much of the two pieces as fits. With TLS, some of it may wait for
    /// [`ClientStream::try_flush`].
    pub fn try_write(&self, first: &[u8], second: &[u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else {
            return match (first.is_empty(), second.is_empty()) {
                (false, true) => self.socket.try_write(first),
                _ => self.socket.try_write_vectored(&[IoSlice::new(first), IoSlice::new(second)]),
            };
        };
        let tls = &mut **tls.borrow_mut();
        self.send(tls)?;
        let mut written = tls.writer().write(first)?;
        if written == first.len() {
            written += tls.writer().write(second)?;
        }
        match self.send(tls) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(written),
        }
    }

    /// Sends what was encrypted and is still waiting.
    pub fn try_flush(&self) -> io::Result<()> {
        self.tls.as_ref().map_or(Ok(()), |tls| self.send(&mut tls.borrow_mut()))
    }

    fn send(&self, tls: &mut ServerConnection) -> io::Result<()> {
        while tls.wants_write() {
            if tls.write_tls(&mut Socket(&self.socket))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Whether no encrypted bytes are still waiting for the socket.
    pub fn is_flushed(&self) -> bool {
        self.tls.as_ref().is_none_or(|tls| !tls.borrow().wants_write())
    }

    /// `Ready` if the socket can take more bytes.
    pub fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_write_ready(context)
    }

    /// `Ready` if there may be something to read.
    pub fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(tls) = &self.tls {
            // Decrypted bytes may be left from the last read.
            match tls.borrow_mut().process_new_packets() {
                Ok(state) if state.plaintext_bytes_to_read() == 0 => {}
                Ok(_) => return Poll::Ready(Ok(())),
                Err(error) => return Poll::Ready(Err(io::Error::other(error))),
            }
        }
        self.socket.poll_read_ready(context)
    }

    /// Whether unread bytes have arrived. Asks the kernel, because the runtime may not have heard of them
    /// yet.
    pub fn has_unread(&self) -> bool {
        let mut byte = [0; 1];
        let peeked = rustix::net::recv(self.socket(), &mut byte, rustix::net::RecvFlags::PEEK);
        matches!(peeked, Ok((1.., _)))
    }

    /// Reads into a buffer. Returns 0 at the end of the connection.
    pub fn try_read_buf(&self, buffer: &mut impl BufMut) -> io::Result<usize> {
        let Some(tls) = &self.tls else {
            let room_bytes = buffer.chunk_mut().len();
            let read = self.socket.try_read_buf(buffer)?;
            if (1..room_bytes).contains(&read) {
                is_empty(&self.socket);
            }
            return Ok(read);
        };
        read_decrypted(&mut tls.borrow_mut(), &mut Socket(&self.socket), buffer)
    }

    /// Like [`ClientStream::try_read_buf`], but also finds bytes of which the runtime has not heard yet.
    pub(crate) fn read_now(&self, buffer: &mut impl BufMut) -> io::Result<usize> {
        if let Some(tls) = &self.tls {
            return read_decrypted(&mut tls.borrow_mut(), &mut Kernel(&self.socket), buffer);
        }
        let mut bytes = [MaybeUninit::uninit(); READ_NOW_BYTES];
        let (read, _) = rustix::io::read(self.socket(), &mut bytes)?;
        buffer.put_slice(read);
        Ok(read.len())
    }

    /// Waits for the first decrypted byte, and leaves it unread. `None` if the client closes the connection
    /// first, or uses no TLS.
    pub async fn first_decrypted_byte(&self) -> io::Result<Option<u8>> {
        let Some(tls) = &self.tls else { return Ok(None) };
        loop {
            poll_fn(|context| self.poll_read_ready(context)).await?;
            let tls = &mut **tls.borrow_mut();
            // A read without room only decrypts.
            match read_decrypted(tls, &mut Socket(&self.socket), &mut &mut [0_u8; 0][..]) {
                Ok(_) => return Ok(tls.reader().fill_buf().ok().and_then(|plain| plain.first().copied())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The certificates with which the client has identified itself. Empty if there are none.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.tls
            .as_ref()
            .and_then(|tls| tls.borrow().peer_certificates().map(<[_]>::to_vec))
            .unwrap_or_default()
    }

    /// Sends the TLS `close_notify` if the socket takes it, so that the client can distinguish the end from a
    /// lost connection.
    pub fn say_goodbye(&self) {
        if let Some(tls) = &self.tls {
            tls.borrow_mut().send_close_notify();
            let _ = self.try_flush();
        }
    }

    /// Closes the sending side, and discards what the client still sends until it closes its side.
    pub async fn linger(&self) -> io::Result<()> {
        let stream = self.socket();
        rustix::net::shutdown(stream, rustix::net::Shutdown::Write)?;
        // The buffer is on the heap, because a local array would enlarge the task of every connection.
        let mut discarded = vec![0; LINGER_READ_BYTES];
        let mut discarded_bytes = 0;
        while discarded_bytes < LINGER_BYTES_MAX {
            stream.readable().await?;
            match stream.try_read(&mut discarded) {
                Ok(0) => break,
                Ok(bytes) => discarded_bytes += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
