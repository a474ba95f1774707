//! A command that crashes a server would crash the whole cluster if it was retried on one server after
//! another. So the relay *stops* a command during which two servers have crashed: no third server gets the
//! command. The relay then probes the command's sequence number. If the command has run, the client gets the
//! stored reply. If not, the probe uses up the number, so the command never runs.

use quorate_resp::encode_command;
use quorate_resp::phrases::TAKEN;

use super::effect::Effect;
use super::reply::Reply;
use super::request::{Role, words};
use super::state::{ClientTransaction, ConnectionState, Watch};
use super::{Command, Output, Relay};

/// A command is stopped after this many crashes. A single crash almost always has another cause.
const CRASHES_MAX: u32 = 2;

pub(super) const STOPPED: &str = "ERR not executed: two servers have crashed during this command, so it was not sent to another one. \
     Their logs say why. If it was not the reason, send it again";
pub(super) const IN_DOUBT: &str = "INDOUBT the command may have run: two servers have crashed during it, so it was not sent to another one. \
     Their logs say why";

/// A harmless command that is sent with the sequence number of a stopped command. A probe uses up the number,
/// so the stopped command never runs if it has not run yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    /// `EXISTS` gets a normal reply only if the sequence number was unused.
    IsFree,
    /// `DISCARD` gets the stored reply if the command has run, and otherwise `OK`.
    Answer(MeaningOfOk),
}

/// How to interpret an `OK` as the reply to the `DISCARD` probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MeaningOfOk {
    /// The `EXISTS` probe has shown that the command has run, so `OK` is the stored reply.
    HasRun,
    /// The command is `EXEC`, whose reply is never `OK`. So the transaction has not run.
    HasNotRun,
    /// The `EXISTS` probe was refused, for example without the permission. So `OK` proves nothing.
    Either,
}

impl Relay {
    /// Reports that the connection has ended because its server has crashed. `is_soon` means that the
    /// connection had just begun, so that even a blocking command that was retried on it can be the cause.
    pub fn crashed<R: Reply>(&mut self, is_soon: bool, out: &mut Output<R>) {
        let in_progress = match self.state {
            ConnectionState::AwaitingReplies => self.answered..self.sent,
            ConnectionState::AwaitingMessages { has_first_reply: false } => 0..self.listening_commands(),
            ConnectionState::AwaitingMessages { .. }
            | ConnectionState::Disconnected
            | ConnectionState::AwaitingSetup(_)
            | ConnectionState::AwaitingSessionClose
            | ConnectionState::AwaitingPool
            | ConnectionState::AwaitingSessionOpen
            | ConnectionState::AwaitingSessionUse
            | ConnectionState::AwaitingLastEntry
            | ConnectionState::AwaitingOutcome(_) => 0..0,
        };
        for command in self.commands.range_mut(in_progress).filter(|command| !command.is_setting()) {
            let counts = is_soon || !command.request.waits();
            command.crashes = if counts { command.crashes + 1 } else { 1 };
        }
        self.lost(false, out);
        let must_stop = |command: &Command| command.crashes >= CRASHES_MAX && !command.is_stopped();
        if let Some(last) = self.commands.iter().rposition(must_stop) {
            self.stop(self.with_watched_transactions(last));
            self.send(out);
        }
    }

    /// Moves `last`, the index of the last command to stop, to the last `EXEC` if a `WATCH` is stopped. A
    /// transaction must not be sent without its `WATCH`, even if it has seen fewer crashes.
    pub(super) fn with_watched_transactions(&self, last: usize) -> usize {
        sabotage!(with_watched_transactions(last));
        let stops_watch = self.commands.range(..=last).any(|command| command.request.role == Role::Watch);
        let exec = self.commands.iter().rposition(|command| command.request.role == Role::Exec);
        exec.filter(|_| stops_watch).map_or(last, |exec| exec.max(last))
    }

    /// Stops the commands of the queue up to and including `last`. A transaction is sent as a whole, so it is
    /// stopped as a whole.
    pub(super) fn stop(&mut self, last: usize) {
        let (mut place, is_parallel) = (0, self.is_parallel());
        while place <= last {
            if self.commands[place].request.role != Role::Multi {
                // A setting is never stopped: later commands would run in another database, or as another
                // user.
                if !self.commands[place].is_stopped() && !self.commands[place].is_setting() {
                    self.commands[place].stop(is_parallel, self.reads.stores);
                }
                place += 1;
                continue;
            }
            let end = self.end_of_transaction(place);
            let sent_exec = end.filter(|end| self.commands[*end].is_sent_exec());
            let transaction: Vec<Command> =
                sent_exec.map(|end| self.commands.range(place..end).cloned().collect()).unwrap_or_default();
            let next = end.map_or(self.commands.len(), |end| end + 1);
            for command in self.commands.range_mut(place..next) {
                command.stop_in_transaction(sent_exec.is_some());
            }
            if let Some(end) = sent_exec {
                self.keep_transaction(end, transaction);
            }
            if end.is_some() {
                self.watch = Watch::None;
            } else {
                self.client_transaction = ClientTransaction::Aborted;
            }
            place = next;
        }
        self.commands.retain(|command| !command.is_answered);
    }

    /// Stores the commands of a transaction in its stopped `EXEC`, which is at `end` in the queue.
    fn keep_transaction(&mut self, end: usize, transaction: Vec<Command>) {
        let exec = &mut self.commands[end];
        if exec.has_run {
            // The reply of the transaction is lost, but its settings are in effect.
            exec.request.role = Role::Refused(IN_DOUBT);
            transaction.iter().for_each(|command| self.remember(&command.request, true));
        } else {
            exec.transaction = transaction;
        }
    }

    /// Completes the reply of a transaction that has run. Its `EXEC` is the next command.
    ///
    /// The cluster stores only the replies to commands on keys, and none for commands such as `SELECT` or
    /// `PING`. So the relay sends the transaction again after `SESSION USE … WATCHED`. The server then runs
    /// no command on keys, adds the missing replies to the stored ones, and applies the settings to the
    /// connection.
    fn repeat_transaction(&mut self) {
        let exec = &mut self.commands[self.sent];
        (exec.request.role, exec.has_run, exec.crashes) = (Role::Exec, true, CRASHES_MAX - 1);
        for command in std::mem::take(&mut exec.transaction).into_iter().rev() {
            let command = Command { is_answered: true, crashes: CRASHES_MAX - 1, ..command };
            self.commands.insert(self.sent, command);
        }
        (self.watch, self.has_lost_connection) = (Watch::Lost, true);
    }

    /// Sends the first probe, to find out whether the next command has run.
    pub(super) fn ask_for_outcome<R>(&mut self, out: &mut Output<R>) {
        let is_transaction = self.commands[self.sent].request.role == Role::Stopped { is_transaction: true };
        self.send_probe(
            if is_transaction { Probe::Answer(MeaningOfOk::HasNotRun) } else { Probe::IsFree },
            out,
        );
    }

    fn send_probe<R>(&mut self, probe: Probe, out: &mut Output<R>) {
        let command = &self.commands[self.sent];
        let number = command.number.to_string();
        let session = self.session.as_deref().unwrap_or_default();
        let mut text = vec![b"ONCE", session, number.as_bytes(), b"0"];
        match probe {
            // The probe names the key of the command, because the client has the permission for that key.
            Probe::IsFree => {
                text.extend([&b"EXISTS"[..], words(&command.request.bytes).nth(1).unwrap_or(b"quorate")]);
            }
            Probe::Answer(_) => text.push(b"DISCARD"),
        }
        encode_command(&mut out.server, &text);
        // The server counts the probe like any command, so its next sequence number no longer matches the
        // relay's.
        (self.state, self.is_counted) = (ConnectionState::AwaitingOutcome(probe), false);
    }

    /// Ends the probing if the lost `DISCARD` may have used up the number. Another `EXISTS` would then find
    /// the number taken, and the relay would take the `OK` of that `DISCARD` for the reply of the command.
    pub(super) fn doubt_probe(&mut self) {
        if self.state == ConnectionState::AwaitingOutcome(Probe::Answer(MeaningOfOk::Either)) {
            self.commands[self.sent].request.role = Role::Refused(IN_DOUBT);
        }
    }

    pub(super) fn on_outcome<R: Reply>(&mut self, reply: R, probe: Probe, out: &mut Output<R>) {
        self.state = ConnectionState::AwaitingReplies;
        let is_ok = reply.text().is_some_and(|text| text == "OK");
        let error = reply.error().unwrap_or_default();
        let transaction = &self.commands[self.sent].transaction;
        let lacks_replies = reply.length().is_some_and(|length| length + 1 < transaction.len());
        let refusal = match probe {
            // The second word of a command such as `KEYS` is no key, and can belong to another group. The
            // probe has then used up the number all the same.
            Probe::IsFree if error.is_empty() || error.starts_with(b"WRONGGROUP") => STOPPED,
            Probe::IsFree => {
                let meaning =
                    if error.ends_with(TAKEN.as_bytes()) { MeaningOfOk::HasRun } else { MeaningOfOk::Either };
                return self.send_probe(Probe::Answer(meaning), out);
            }
            Probe::Answer(MeaningOfOk::HasNotRun) if is_ok => STOPPED,
            // A server uses up the number of a blocking command with `DISCARD` when its time is over.
            Probe::Answer(_) if is_ok && self.commands[self.sent].request.blocks() => STOPPED,
            Probe::Answer(MeaningOfOk::Either) if is_ok => IN_DOUBT,
            // The cluster had no memory to record that the command must never run.
            Probe::Answer(_) if error.starts_with(b"OOM") => IN_DOUBT,
            Probe::Answer(_) if lacks_replies => return self.repeat_transaction(),
            Probe::Answer(_) => return self.answer_next_with(reply, out),
        };
        self.writes -= i64::from(refusal == STOPPED && self.commands[self.sent].is_sent_write());
        self.commands[self.sent].request.role = Role::Refused(refusal);
    }
}

impl Command {
    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.request.role, Role::Stopped { .. }) || self.request.is_for_relay()
    }

    /// A setting is a command such as `SELECT` or `AUTH`. Every new connection begins with the settings, so
    /// stopping a setting would not protect a server.
    fn is_setting(&self) -> bool {
        matches!(self.request.role, Role::Setting { .. })
    }

    /// Stops a command outside a transaction. Only a command in the log needs a probe.
    fn stop(&mut self, is_parallel: bool, stores_reads: bool) {
        // The write behind a stored read may have run. With parallel groups, the read may have several parts.
        let is_stored = stores_reads && !is_parallel && self.request.effect == Effect::Read;
        let needs_probe =
            self.number > 0 && self.request.role == Role::Ordinary && (is_stored || !self.request.is_read());
        self.request.role = match needs_probe {
            // A probe would return the reply of one group, although the other groups may not have run their
            // parts.
            true if is_parallel && self.request.is_divided_write() => Role::Refused(IN_DOUBT),
            true => self.stopped(false),
            false => Role::Refused(STOPPED),
        };
    }

    /// The role of a stopped write that may have run. `ONCE` carries a sequence number of the client, which
    /// only the client may probe.
    fn stopped(&self, is_transaction: bool) -> Role {
        if self.request.is_once { Role::Refused(IN_DOUBT) } else { Role::Stopped { is_transaction } }
    }

    fn stop_in_transaction(&mut self, has_perhaps_run: bool) {
        let role = self.request.role;
        self.request.role = if self.request.is_for_relay() {
            role
        } else if self.request.ends_transaction() {
            if role == Role::Discard || !has_perhaps_run {
                return self.request.abort();
            }
            self.stopped(true)
        } else if !has_perhaps_run {
            Role::Refused(STOPPED)
        } else {
            Role::Status(if role == Role::Multi { "OK" } else { "QUEUED" })
        };
    }

    fn is_sent_exec(&self) -> bool {
        self.request.role == Role::Exec && self.sends > 0
    }
}
