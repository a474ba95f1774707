//! Sends encoded Redis commands so that each write runs exactly once. This module passes bytes between a
//! [`Conversation`] and the server that its route has chosen.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::connection::send;
use crate::conversation::{Conversation, Received, Unsendable};
use crate::event::Config;
use crate::failover::End;
use crate::route::{Ended, Route};
use crate::time_limit::milliseconds;
use crate::upstream::{CLOSING_TIMEOUT, IDLE_AFTER, Socket};

/// The maximum number of encoded bytes that wait for the socket. Above this limit, commands wait in the
/// queue.
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// Minimum free space in the buffer for each read.
const READ_BYTES: usize = 16 << 10;

/// Why commands have no answers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unanswered {
    /// The limit of unanswered requests is reached. The field is that limit. Nothing was sent.
    #[error("{0} requests have no answer yet, the limit of this connection")]
    TooMany(usize),
    /// The commands could not be retried safely. Nothing was sent.
    #[error(transparent)]
    Unsendable(#[from] Unsendable),
    /// The cluster refuses the login or the session, with this error. Nothing was sent.
    #[error("{}", String::from_utf8_lossy(.0))]
    Refused(Bytes),
    /// No server has answered in time.
    #[error(
        "no answer from {servers} in time. The command may have run, or may still run. The last attempt ended with: {cause}"
    )]
    Late {
        /// The addresses of all servers.
        servers: String,
        /// How the last attempt has ended.
        cause: String,
    },
    /// The runtime has ended.
    #[error("the runtime of this connection has ended")]
    Closed,
}

/// A connection to the cluster that survives failovers. Clones share the connection and its session.
///
/// A background task on the current runtime does the work. When the last clone is dropped, the task closes
/// the session and ends.
#[derive(Debug, Clone)]
pub struct Pipeline {
    requests: Sender<PipelineRequest>,
    /// The task holds the sender, and sends nothing.
    task: watch::Receiver<()>,
}

#[derive(Debug)]
enum PipelineRequest {
    Send { commands: Bytes, answer: Answer },
    RetryFor(Duration),
    InOneSession,
}

type Answers = Result<Vec<Frame>, Unanswered>;
type Answer = oneshot::Sender<Answers>;

impl Pipeline {
    /// A pipeline that connects at the first request. The Clerk's settings for attempts and for the window
    /// have no effect here.
    ///
    /// # Errors
    /// If there is no server address, or one is malformed.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn new(config: Config) -> io::Result<Self> {
        config.check_servers()?;
        let (requests, inbox) = channel(config.calls_max.max(1));
        let (is_running, task) = watch::channel(());
        let driver = Driver::new(config, inbox);
        tokio::spawn(async move {
            driver.run().await;
            drop(is_running);
        });
        Ok(Self { requests, task })
    }

    /// Drops this clone, and waits until all others are dropped and the session is closed. A program should
    /// do that before its runtime ends, or the session stays until it expires.
    pub async fn close(self) {
        let Self { requests, mut task } = self;
        drop(requests);
        let _ = task.changed().await;
    }

    /// Sets how long commands are retried if no server answers.
    #[must_use]
    pub fn retry_for(self, time: Duration) -> Self {
        // If the background task cannot be reached, the next command fails, too.
        drop(self.requests.try_send(PipelineRequest::RetryFor(time)));
        self
    }

    /// Restricts the pipeline to one session. Once that session has expired or was closed, all requests fail.
    /// So a client that closes the session knows that no command of this pipeline can run any more. The
    /// pipeline itself never closes this session.
    #[must_use]
    pub fn in_one_session(self) -> Self {
        // If the background task cannot be reached, the next command fails, too.
        drop(self.requests.try_send(PipelineRequest::InOneSession));
        self
    }

    /// Sends encoded Redis commands, and returns one answer for each command.
    ///
    /// # Errors
    /// If the commands get no answers. The error says whether they may have run.
    pub async fn request(&self, commands: impl Into<Bytes>) -> Result<Vec<Frame>, Unanswered> {
        let (answer, answers) = oneshot::channel();
        let request = PipelineRequest::Send { commands: commands.into(), answer };
        self.requests.try_send(request).map_err(|error| match error {
            TrySendError::Full(_) => Unanswered::TooMany(self.requests.max_capacity()),
            TrySendError::Closed(_) => Unanswered::Closed,
        })?;
        answers.await.map_err(|_| Unanswered::Closed)?
    }
}

/// The background task.
struct Driver {
    config: Config,
    requests: Receiver<PipelineRequest>,
    conversation: Conversation,
    answers: BTreeMap<u64, Answer>,
    route: Route,
    /// No second session may be opened ([`Pipeline::in_one_session`]).
    has_one_session: bool,
    /// The error that has ended the only session.
    expiry: Option<Bytes>,
    /// The tasks that close the sessions which the relay has released.
    closers: JoinSet<()>,
}

impl Driver {
    fn new(config: Config, requests: Receiver<PipelineRequest>) -> Self {
        Self {
            route: Route::new(&config),
            config,
            requests,
            conversation: Conversation::default(),
            answers: BTreeMap::new(),
            has_one_session: false,
            expiry: None,
            closers: JoinSet::new(),
        }
    }

    async fn run(mut self) {
        self.serve().await;
        self.conversation.close_session(&mut BytesMut::new());
        self.close_released_sessions();
        self.closers.join_all().await;
    }

    /// Runs requests until the last clone of the pipeline is dropped.
    async fn serve(&mut self) {
        loop {
            while self.conversation.is_idle() {
                let Some(request) = self.requests.recv().await else { return };
                self.take(request);
            }
            let ended = match self.route.connect().await {
                Ok(socket) => self.talk(socket).await,
                Err(ended) => Some(ended),
            };
            self.conversation.disconnected();
            match ended {
                None => return,
                Some(Ended::Refused(text)) => {
                    let unknown = self.route.late(String::from_utf8_lossy(&text).into());
                    self.give_up(&Unanswered::Refused(text), &unknown);
                }
                Some(Ended::Failed(..)) if self.conversation.is_idle() => self.route.uplink.restart(),
                Some(Ended::Failed(end, cause)) => {
                    if self.route.fail(end, &cause) {
                        let unknown = self.route.late(cause);
                        self.give_up(&unknown, &unknown);
                    }
                }
            }
        }
    }

    fn close_released_sessions(&mut self) {
        while let Some(session) = self.conversation.take_released_session().filter(|_| !self.has_one_session)
        {
            while self.closers.try_join_next().is_some() {}
            self.closers.spawn(self.route.upstream.clone().close(self.route.chosen().clone(), session));
        }
    }

    fn set_time(&mut self) {
        if !self.has_one_session {
            self.conversation.set_time(self.route.clock.now_ms());
        }
    }

    /// Fails all commands. Commands that were never sent get `refused`, and all others get `unknown`.
    fn give_up(&mut self, refused: &Unanswered, unknown: &Unanswered) {
        self.route.uplink.restart();
        for (batch, was_sent) in self.conversation.give_up() {
            self.answer(batch, Err(if was_sent { unknown.clone() } else { refused.clone() }));
        }
    }

    /// Delivers the complete batches. The relay answers some commands without a server.
    fn hand_out(&mut self) {
        while let Some(Received::Answers { batch, answers }) = self.conversation.next_answers() {
            self.answer(batch, Ok(answers));
        }
    }

    fn answer(&mut self, batch: u64, answers: Answers) {
        if let Some(answer) = self.answers.remove(&batch) {
            // If this fails, the caller no longer waits.
            drop(answer.send(answers));
        }
    }

    fn take(&mut self, request: PipelineRequest) {
        self.set_time();
        match request {
            PipelineRequest::RetryFor(time) => {
                self.route.uplink.set_limit_ms(milliseconds(time));
                self.conversation.retry_for(milliseconds(time));
            }
            PipelineRequest::InOneSession => self.has_one_session = true,
            PipelineRequest::Send { answer, .. } if let Some(error) = &self.expiry => {
                drop(answer.send(Err(Unanswered::Refused(error.clone()))));
            }
            PipelineRequest::Send { answer, .. } if self.answers.len() >= self.config.calls_max => {
                drop(answer.send(Err(Unanswered::TooMany(self.config.calls_max))));
            }
            PipelineRequest::Send { commands, answer } => match self.conversation.add(commands) {
                Ok(batch) => drop(self.answers.insert(batch, answer)),
                Err(unsendable) => drop(answer.send(Err(unsendable.into()))),
            },
        }
    }

    /// Uses a connection until it ends. Returns `None` if nothing uses the pipeline any more.
    async fn talk(&mut self, socket: Box<dyn Socket>) -> Option<Ended> {
        let (mut reader, mut writer) = tokio::io::split(socket);
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        let limits = ReplyLimits { reply_bytes_max: self.config.reply_bytes_max, ..ReplyLimits::default() };
        let mut decoder = ReplyDecoder::new(limits);
        self.set_time();
        self.conversation.connected(&mut output);
        // TLS can buffer bytes after they were written.
        let mut is_flushed = true;
        loop {
            self.hand_out();
            if !self.conversation.is_connected() {
                return Some(Ended::Failed(End::Left, "the connection was reset".to_owned()));
            }
            let is_waiting = self.conversation.patience().is_some();
            input.reserve(READ_BYTES);
            tokio::select! {
                biased;
                read = reader.read_buf(&mut input) => {
                    if !matches!(read, Ok(1..)) {
                        return Some(self.closed(read.err()).await);
                    }
                    self.route.end_silence();
                    if let Err(ended) = self.read(&mut decoder, &mut input, &mut output) {
                        return Some(ended);
                    }
                }
                sent = send(&mut writer, &mut output), if !output.is_empty() || !is_flushed => match sent {
                    Ok(bytes) => is_flushed = bytes == 0,
                    Err(error) => return Some(Ended::unavailable(&error)),
                },
                request = self.requests.recv(), if output.len() < OUTPUT_BYTES_MAX => {
                    if !is_waiting && self.route.end_silence() > IDLE_AFTER {
                        self.conversation.was_idle();
                    }
                    let Some(request) = request else {
                        self.leave(reader.unsplit(writer), output).await;
                        return None;
                    };
                    self.take(request);
                    self.conversation.send(&mut output);
                }
                ended = self.route.watch_silence(|| self.conversation.is_blocked()), if is_waiting => {
                    return Some(ended);
                }
            }
        }
    }

    /// Closes the session behind the last commands, and waits until the server has closed the connection.
    async fn leave(&mut self, mut socket: Box<dyn Socket>, mut output: BytesMut) {
        if !self.has_one_session {
            self.conversation.close_session(&mut output);
        }
        let leaving = async {
            socket.write_all_buf(&mut output).await?;
            socket.shutdown().await?;
            tokio::io::copy(&mut socket, &mut tokio::io::sink()).await
        };
        if timeout(CLOSING_TIMEOUT, leaving).await.is_err() {
            // On another connection, the closing could overtake a write. The session expires instead.
            drop(self.conversation.take_released_session());
        }
    }

    /// Finds out why the connection was closed or has broken, and reports a crash to the relay.
    async fn closed(&mut self, error: Option<io::Error>) -> Ended {
        let reason = error.map_or_else(|| "the connection was closed".to_owned(), |error| error.to_string());
        if self.conversation.patience().is_none() {
            return Ended::unavailable(&reason);
        }
        let end = self.route.cause_of_closing().await;
        if let End::Crashed { is_soon } = end {
            self.conversation.crashed(is_soon);
            self.hand_out();
        }
        Ended::Failed(end, reason)
    }

    fn read(
        &mut self,
        decoder: &mut ReplyDecoder,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Result<(), Ended> {
        self.set_time();
        while let Some(frame) = decoder.decode(input).map_err(|error| Ended::unavailable(&error))? {
            if matches!(frame, Frame::Push(_)) {
                continue;
            }
            if let Frame::Error(text) = &frame
                && self.has_one_session
                && text.starts_with(b"SESSIONEXPIRED")
            {
                return Err(Ended::Refused(self.expiry.insert(text.clone()).clone()));
            }
            match self.conversation.received(frame, output) {
                Received::Nothing => {}
                Received::Answers { batch, answers } => {
                    self.route.uplink.restart();
                    self.answer(batch, Ok(answers));
                    self.hand_out();
                    self.close_released_sessions();
                }
                Received::Unavailable(text) => {
                    return Err(Ended::unavailable(&String::from_utf8_lossy(&text)));
                }
                Received::Refused(text) => return Err(Ended::refused(text)),
            }
        }
        self.conversation.send(output);
        Ok(())
    }
}
