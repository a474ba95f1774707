//! A separate thread does the TLS handshakes, because each handshake takes as long as many commands. After
//! the handshake, [`ClientStream`] encrypts on the thread that serves the socket.

use std::io;
use std::time::Duration;

use rustls::ServerConnection;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::stream::ClientStream;

/// The first byte of every TLS connection. No command begins with it.
pub const FIRST_BYTE: u8 = 0x16;
/// How long a client may take for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client that wants TLS.
struct Newcomer {
    acceptor: TlsAcceptor,
    stream: std::net::TcpStream,
    answer: oneshot::Sender<io::Result<(std::net::TcpStream, ServerConnection)>>,
}

/// The thread that does the handshakes.
#[derive(Debug)]
pub struct TlsThread {
    newcomers: UnboundedSender<Newcomer>,
}

impl TlsThread {
    /// Starts the thread. It ends when the returned value is dropped.
    pub fn start() -> io::Result<Self> {
        // The channel needs no bound: each item is a client, and `--max-connections` limits the clients.
        let (newcomers, receiver) = unbounded_channel();
        std::thread::Builder::new().name("tls".to_owned()).spawn(|| {
            let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
            runtime.expect("a runtime like that of the main thread").block_on(run(receiver));
        })?;
        Ok(Self { newcomers })
    }

    /// Performs the TLS handshake with a client.
    pub async fn handshake(&self, acceptor: TlsAcceptor, stream: TcpStream) -> io::Result<ClientStream> {
        let (answer, outcome) = oneshot::channel();
        let newcomer = Newcomer { acceptor, stream: stream.into_std()?, answer };
        self.newcomers.send(newcomer).map_err(io::Error::other)?;
        let (stream, tls) = outcome.await.map_err(io::Error::other)??;
        Ok(ClientStream::new(TcpStream::from_std(stream)?, Some(tls)))
    }
}

async fn run(mut newcomers: UnboundedReceiver<Newcomer>) {
    while let Some(Newcomer { acceptor, stream, answer }) = newcomers.recv().await {
        tokio::task::spawn_local(async move {
            // The receiver is gone only if the server is stopping.
            let _ = answer.send(shake_hands(&acceptor, stream).await);
        });
    }
}

async fn shake_hands(
    acceptor: &TlsAcceptor,
    stream: std::net::TcpStream,
) -> io::Result<(std::net::TcpStream, ServerConnection)> {
    let handshake = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(TcpStream::from_std(stream)?));
    let secured = handshake.await.map_err(|_| io::Error::other("the TLS handshake took too long"))??;
    let (stream, tls) = secured.into_inner();
    Ok((stream.into_std()?, tls))
}
