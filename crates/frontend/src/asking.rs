//! Turns the commands of a client into requests for the replica, which answers them.

use bytes::{Bytes, BytesMut};
use quorate_keyspace::{self as keyspace, Transaction};
use quorate_replica::command::Operation;
use quorate_replica::machine::entry::LoggedWrite;
use quorate_replica::machine::users::Caller;
use quorate_replica::replica::Request;
use quorate_resp::Encoder;

use crate::asked::Asked;
use crate::client::Client;
use crate::messages::{ClientCommand, ClientRequest, Exec, Executed, Output, Then};
use crate::outbox::Expected;
use crate::transaction::Queued;

impl Client {
    /// Adds a request for the replica to `out`.
    pub(crate) fn ask(
        &mut self,
        call: &ClientCommand<'_>,
        operation: Operation,
        then: Then,
        out: &mut Output,
    ) {
        let request = self.expect(call, operation, then);
        out.requests.push(request);
        out.request_bytes += call.bytes;
    }

    /// Reserves a place for the answer in the client's outbox, and returns the request for the replica.
    pub(crate) fn expect(&mut self, call: &ClientCommand<'_>, operation: Operation, then: Then) -> Request {
        let caller = match (&then, &operation) {
            // These reads only show that the server is up to date, so the client needs no permission for
            // them.
            (Then::Subscribe(..) | Then::Tell, _) => Caller::owner(),
            // The replica checks the permissions for the command in ONCE, and for the commands of a
            // transaction, because the permissions may have changed since the commands were queued.
            (Then::Exec(_), _) | (_, Operation::InSession(_, LoggedWrite::Once { .. })) => {
                call.caller.unchecked()
            }
            _ => call.caller.clone(),
        };
        let caller = caller
            .routed_by(self.splits.filter(|_| !matches!(then, Then::Tell)))
            .with_no_touch(self.is_no_touch);
        // Keep no statistics for a blocking command, whose waiting time must not count as latency, or for a
        // request of the server itself.
        let asked = (!matches!(then, Then::Take | Then::Tell))
            .then(|| Asked::new(call.name, &operation, call.arrived));
        self.asked_in = asked.as_ref().and_then(|it| it.call.as_ref()).map_or(0, |call| call.database);
        self.is_held |= then.holds();
        let is_silent =
            matches!(then, Then::Tell) || self.is_silent() && !matches!(then, Then::Subscribe(..));
        let tag = self.outbox.expect(self.protocol, is_silent, Expected { bytes: call.bytes, then, asked });
        Request { connection: call.from, tag, caller, operation }
    }

    /// Runs `EXEC`. `counts` has the number of receivers of each `PUBLISH` ([`Executed::counts`]). Returns
    /// the answer if it is known already.
    pub(crate) fn exec(
        &mut self,
        call: &ClientCommand<'_>,
        Exec { once, own }: Exec,
        counts: Vec<(usize, usize)>,
        out: &mut Output,
    ) -> Result<Option<Bytes>, String> {
        let Some(multi) = self.multi.take() else { return Err("ERR EXEC without MULTI".to_owned()) };
        // A retried transaction counts as having unknown watched keys: they may have changed between the
        // `WATCH` on the earlier connection and the `WATCH` on this connection.
        let repeats = self.repeats();
        let watched = self.watched.take().filter(|watched| watched.is_empty() || !repeats);
        let bytes = multi.bytes();
        let once = once?;
        if multi.has_error {
            return Err("EXECABORT Transaction discarded because of previous errors.".to_owned());
        }
        if once.is_some() && multi.commands.iter().any(|queued| !matches!(queued, Queued::Data(_))) {
            // A retry would get only the stored reply, which lacks the answers to commands that the server
            // runs itself.
            let text = "EXECABORT Transaction discarded because ONCE EXEC accepts only commands on keys.";
            return Err(text.to_owned());
        }
        let (mut commands, mut own) = (Vec::new(), own.into_iter());
        let answers = multi.commands.into_iter().map(|queued| match queued {
            Queued::Data(command) => {
                commands.push(command);
                None
            }
            Queued::Own(_) => Some(own.next().unwrap_or_default()),
            Queued::Answered(answer) => Some(answer),
        });
        let answers: Vec<Option<Bytes>> = answers.collect();
        let answers_bytes: usize = answers.iter().flatten().map(Bytes::len).sum();
        if commands.is_empty() && watched.as_ref().is_some_and(Vec::is_empty) && once.is_none() {
            self.database = multi.database;
            let mut answer = BytesMut::new();
            Encoder::new(&mut answer, self.protocol).array(answers.len());
            answers.iter().flatten().for_each(|own| answer.extend_from_slice(own));
            return Ok(Some(answer.freeze()));
        }
        let is_known = watched.is_some();
        let transaction = Transaction { watched: watched.unwrap_or_default(), commands };
        let command = keyspace::Command::Transaction(Box::new(transaction));
        // The reply to `ONCE … EXEC` is stored under the number that it names, even if the connection
        // continues another session.
        let once = once.or(self.once(&command));
        let operation = match once {
            _ if is_known => self.operation(command, once),
            // The transaction may have run on another connection. If it has not, `discard` uses up its
            // sequence number, so that it never runs.
            Some(once) => once.discard(),
            None => {
                // The versions of the watched keys are not known, so any of them may have changed.
                let mut answer = BytesMut::new();
                Encoder::new(&mut answer, self.protocol).null_array();
                return Ok(Some(answer.freeze()));
            }
        };
        let answers = answers.iter().any(Option::is_some).then_some(answers);
        let is_plain = answers.is_none() && counts.is_empty() && multi.database == self.database;
        let executed = (!is_plain).then(|| Box::new(Executed { answers, database: multi.database, counts }));
        // The size includes the queued commands of the transaction.
        let bytes = call.bytes + bytes;
        let call = ClientCommand { bytes: bytes + answers_bytes, order: ClientRequest::Later, ..*call };
        out.requests.push(self.expect(&call, operation, Then::Exec(executed)));
        out.request_bytes += bytes;
        Ok(None)
    }
}
