//! The requests of one connection, and its time limits.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::message::Answer;

/// Without keep-alive: how long a request may take, from the connection to the end of the answer.
pub(crate) const REQUEST_WAIT: Duration = Duration::from_secs(10);
/// With keep-alive: how long a client may take to send the head of a request.
const HEAD_WAIT: Duration = Duration::from_secs(5);
/// After this time, a connection takes no more requests.
const CONNECTION_LASTS_MAX: Duration = Duration::from_secs(60);
/// How long the last answer may take after `CONNECTION_LASTS_MAX` has passed.
const LAST_ANSWER_WAIT: Duration = Duration::from_secs(10);

/// A connection, encrypted or not.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// How many requests a connection takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reuse {
    /// The connection is closed after the first answer.
    OneRequest,
    /// The connection stays open for further requests.
    KeepAlive,
}

impl Reuse {
    /// How long a client may take to send its first byte, and again to send the head of a request.
    pub(crate) fn head_wait(self) -> Duration {
        match self {
            Self::OneRequest => REQUEST_WAIT,
            Self::KeepAlive => HEAD_WAIT,
        }
    }
}

/// Answers the requests of a connection. A request with a larger head than `head_bytes_max` gets the status
/// 431. An error is ignored, because it concerns only this client.
pub(crate) async fn serve<F: Future<Output = Answer>>(
    socket: Box<dyn Socket>,
    reuse: Reuse,
    head_bytes_max: usize,
    answer: impl Fn(Parts) -> F,
) {
    let service = service_fn(|request: hyper::Request<Incoming>| {
        let (head, body) = request.into_parts();
        let answering = answer(head);
        async move {
            // Without the body, the library would stop reading before the answer is ready.
            let _body = body;
            Ok::<_, Infallible>(answering.await.0)
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(reuse.head_wait())
        .max_buf_size(head_bytes_max)
        .keep_alive(reuse == Reuse::KeepAlive);
    let mut serving = pin!(http.serve_connection(TokioIo::new(socket), service));
    if timeout(CONNECTION_LASTS_MAX, serving.as_mut()).await.is_err() {
        serving.as_mut().graceful_shutdown();
        // The result does not matter: the connection ends.
        let _ = timeout(LAST_ANSWER_WAIT, serving).await;
    }
}
