//! Sends encoded Redis commands so that each write runs exactly once. This module gives a [`Conversation`] a
//! clock and sockets, checks the health of silent servers, and chooses the server.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_resp::{Frame, ReplyDecoder, ReplyLimits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::connection::send;
use crate::conversation::{Conversation, Received, Unsendable};
use crate::event::Config;
use crate::message::Refusal;
use crate::pause::Pauses;
use crate::servers::Servers;
use crate::tcp::{now, seed};
use crate::time_limit::{TimeLimit, milliseconds};
use crate::upstream::{CLOSING_TIMEOUT, Condition, IDLE_AFTER, SILENCE, Socket, Upstream};

/// How long commands are retried by default.
pub(crate) const RETRY_FOR: Duration = Duration::from_secs(30);
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const PAUSE_MS: (u64, u64) = (20, 500);
/// If a command makes a server crash, the crash comes within this time after connecting.
const CRASHED_SOON: Duration = Duration::from_secs(1);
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

/// Why a connection has ended.
enum Ended {
    /// The connection is silent, although its address passes the health checks. That is no failure, because
    /// the command may just take long.
    Stalled,
    /// The server cannot be reached, has crashed, or is unhealthy. Another server may answer.
    Failed(String),
    /// The server runs, but has answered with a temporary error or closed the connection. Another server may
    /// answer.
    Unavailable(String),
    /// Every server would refuse the commands.
    Refused(Bytes),
    /// Nothing uses the connection any more.
    Closed,
}

impl Ended {
    /// Classifies an error that refuses the login or the session.
    fn refused(text: Bytes) -> Self {
        if Conversation::is_temporary(&text) {
            Self::Failed(String::from_utf8_lossy(&text).into_owned())
        } else {
            Self::Refused(text)
        }
    }
}

/// The result of a health check of the silent server, or of the other servers.
enum Finding {
    /// The condition of the silent server, and how long its check has taken.
    Condition(Condition, Duration),
    /// Another server whose condition is better, if there is one.
    Better(Option<Arc<str>>),
}

type Question<'a> = Pin<Box<dyn Future<Output = Finding> + Send + 'a>>;

/// The background task.
struct Driver {
    config: Config,
    requests: Receiver<PipelineRequest>,
    conversation: Conversation,
    answers: BTreeMap<u64, Answer>,
    servers: Servers,
    pauses: Pauses,
    limit: TimeLimit,
    started_at: Instant,
    /// No second session may be opened ([`Pipeline::in_one_session`]).
    has_one_session: bool,
    /// The error that has ended the only session.
    expiry: Option<Bytes>,
    failures: u32,
    /// The tasks that close the sessions which the relay has released.
    closers: JoinSet<()>,
}

impl Driver {
    fn new(config: Config, requests: Receiver<PipelineRequest>) -> Self {
        Self {
            servers: Servers::from_any(&config.servers, seed()),
            config,
            requests,
            conversation: Conversation::default(),
            answers: BTreeMap::new(),
            pauses: Pauses::new(PAUSE_MS.0, PAUSE_MS.1, seed()),
            limit: TimeLimit::new(milliseconds(RETRY_FOR)),
            started_at: now(),
            has_one_session: false,
            expiry: None,
            failures: 0,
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
            let server = self.servers.preferred();
            let ended = self.visit(&server).await;
            self.conversation.disconnected();
            let cause = match ended {
                Ended::Closed => return,
                Ended::Stalled => continue,
                Ended::Refused(text) => {
                    let unknown = self.late(String::from_utf8_lossy(&text).into());
                    self.give_up(&Unanswered::Refused(text), &unknown);
                    continue;
                }
                Ended::Failed(_) | Ended::Unavailable(_) if self.conversation.is_idle() => {
                    self.limit.restart();
                    continue;
                }
                Ended::Failed(cause) => {
                    self.limit.server_failed(self.now_ms());
                    cause
                }
                Ended::Unavailable(cause) => {
                    self.limit.note_error(cause.as_bytes());
                    self.limit.server_refused(self.now_ms());
                    cause
                }
            };
            self.servers.avoid(&server);
            self.failures = self.failures.saturating_add(1);
            if self.limit.is_over(self.now_ms()) {
                let unknown = self.late(cause);
                self.give_up(&unknown, &unknown);
            } else {
                sleep(Duration::from_millis(self.pauses.next_ms(self.failures))).await;
            }
        }
    }

    fn upstream(&self) -> Upstream {
        let servers = self.config.servers.iter().map(|server| server.as_str().into()).collect();
        Upstream::new(servers, self.config.tls.clone(), self.config.login.clone())
    }

    fn close_released_sessions(&mut self) {
        while let Some(session) = self.conversation.take_released_session().filter(|_| !self.has_one_session)
        {
            while self.closers.try_join_next().is_some() {}
            self.closers.spawn(self.upstream().close(self.servers.preferred(), session));
        }
    }

    fn set_time(&mut self) {
        if !self.has_one_session {
            self.conversation.set_time(self.now_ms());
        }
    }

    fn now_ms(&self) -> u64 {
        milliseconds(now() - self.started_at)
    }

    fn late(&self, cause: String) -> Unanswered {
        Unanswered::Late { servers: self.config.servers.join(", "), cause }
    }

    /// Fails all commands. Commands that were never sent get `refused`, and all others get `unknown`.
    fn give_up(&mut self, refused: &Unanswered, unknown: &Unanswered) {
        self.limit.restart();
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
                self.limit.set_limit_ms(milliseconds(time));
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

    /// Connects to a server, and uses the connection until it ends.
    async fn visit(&mut self, server: &Arc<str>) -> Ended {
        let upstream = self.upstream();
        match timeout(CONNECT_TIMEOUT, upstream.connect(server)).await {
            Err(_) => Ended::Failed(format!("no connection to {server}")),
            Ok(Err(error)) => Ended::Failed(format!("{server}: {error}")),
            Ok(Ok(Err(Refusal { text, .. }))) => Ended::refused(text.into()),
            Ok(Ok(Ok(socket))) => self.talk(socket, &upstream, server).await,
        }
    }

    async fn talk(&mut self, socket: Box<dyn Socket>, upstream: &Upstream, server: &Arc<str>) -> Ended {
        let (mut reader, mut writer) = tokio::io::split(socket);
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        let limits = ReplyLimits { reply_bytes_max: self.config.reply_bytes_max, ..ReplyLimits::default() };
        let mut decoder = ReplyDecoder::new(limits);
        self.set_time();
        self.conversation.connected(&mut output);
        self.limit.connected(self.now_ms());
        // TLS can buffer bytes after they were written.
        let mut is_flushed = true;
        let began_at = now();
        let mut heard_at = began_at;
        // The running health check: first of this server while it is silent, then of the other servers.
        let mut question = None;
        loop {
            self.hand_out();
            if !self.conversation.is_connected() {
                return Ended::Failed("the connection was reset".to_owned());
            }
            let is_waiting = self.conversation.patience().is_some();
            input.reserve(READ_BYTES);
            tokio::select! {
                biased;
                read = reader.read_buf(&mut input) => {
                    if !matches!(read, Ok(1..)) {
                        return self.closed(upstream, server, began_at, read.err()).await;
                    }
                    (heard_at, question) = (now(), None);
                    if let Err(ended) = self.read(&mut decoder, &mut input, &mut output) {
                        return ended;
                    }
                }
                sent = send(&mut writer, &mut output), if !output.is_empty() || !is_flushed => match sent {
                    Ok(bytes) => is_flushed = bytes == 0,
                    Err(error) => return Ended::Unavailable(error.to_string()),
                },
                request = self.requests.recv(), if output.len() < OUTPUT_BYTES_MAX => {
                    if !is_waiting {
                        let idle_since = std::mem::replace(&mut heard_at, now());
                        if heard_at - idle_since > IDLE_AFTER {
                            self.conversation.was_idle();
                        }
                    }
                    let Some(request) = request else { return self.leave(reader.unsplit(writer), output).await };
                    self.take(request);
                    self.conversation.send(&mut output);
                }
                () = sleep_until(heard_at + SILENCE), if is_waiting && question.is_none() => {
                    // Count the pause from the start of this health check, so that slow checks do not delay
                    // the next check and use up the time limit.
                    heard_at = now();
                    question = Some(Box::pin(check(upstream, server, self.limit.patience())));
                }
                finding = answer_to(&mut question) => match self.on_finding(finding, upstream, server) {
                    Ok(next) => question = next,
                    Err(ended) => return ended,
                },
            }
        }
    }

    /// Closes the session behind the last commands, and waits until the server has closed the connection.
    async fn leave(&mut self, mut socket: Box<dyn Socket>, mut output: BytesMut) -> Ended {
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
        Ended::Closed
    }

    /// Finds out why the connection was closed or has broken, and reports a crash to the relay.
    async fn closed(
        &mut self,
        upstream: &Upstream,
        server: &Arc<str>,
        began_at: Instant,
        error: Option<io::Error>,
    ) -> Ended {
        let reason = error.map_or_else(|| "the connection was closed".to_owned(), |error| error.to_string());
        if self.conversation.patience().is_none() || !upstream.has_ended(server).await {
            return Ended::Unavailable(reason);
        }
        self.conversation.crashed(began_at.elapsed() < CRASHED_SOON);
        self.hand_out();
        Ended::Failed(reason)
    }

    /// Decides whether to stay with a silent server. Returns the next health check, if one follows.
    fn on_finding<'a>(
        &mut self,
        finding: Finding,
        upstream: &'a Upstream,
        server: &'a Arc<str>,
    ) -> Result<Option<Question<'a>>, Ended> {
        let silent = || Ended::Failed(format!("{server} does not answer"));
        let (condition, time) = match finding {
            Finding::Condition(condition, time) => (condition, time),
            Finding::Better(Some(other)) => {
                self.servers.prefer(&other);
                return Err(silent());
            }
            Finding::Better(None) if self.limit.is_over(self.now_ms()) => return Err(silent()),
            Finding::Better(None) => return Ok(None),
        };
        // A blocking command may be waiting in a healthy group. If its group is down, the proxy answers with
        // an error after the proxy's own time limit.
        if condition == Condition::Well
            || condition == Condition::LacksGroups && self.conversation.is_blocked()
        {
            self.limit.server_is_well();
            if self.limit.note_silence(self.conversation.is_blocked()) {
                return Err(Ended::Stalled);
            }
        } else {
            self.limit.server_failed(self.now_ms());
        }
        let patience = self.limit.patience();
        self.limit.check_took(time);
        Ok(Some(Box::pin(
            async move { Finding::Better(upstream.better_than(server, condition, patience).await) },
        )))
    }

    fn read(
        &mut self,
        decoder: &mut ReplyDecoder,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Result<(), Ended> {
        self.set_time();
        while let Some(frame) =
            decoder.decode(input).map_err(|error| Ended::Unavailable(error.to_string()))?
        {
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
                    self.failures = 0;
                    self.limit.restart();
                    self.answer(batch, Ok(answers));
                    self.hand_out();
                    self.close_released_sessions();
                }
                Received::Unavailable(text) => {
                    return Err(Ended::Unavailable(String::from_utf8_lossy(&text).into()));
                }
                Received::Refused(text) => return Err(Ended::refused(text)),
            }
        }
        self.conversation.send(output);
        Ok(())
    }
}

async fn check(upstream: &Upstream, server: &Arc<str>, patience: Duration) -> Finding {
    let began_at = now();
    Finding::Condition(upstream.condition(server, patience).await, now() - began_at)
}

/// Waits for the running health check. Without a health check, never completes.
async fn answer_to(question: &mut Option<Question<'_>>) -> Finding {
    match question {
        Some(question) => question.await,
        None => std::future::pending().await,
    }
}
