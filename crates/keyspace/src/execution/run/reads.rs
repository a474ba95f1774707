//! Answers the commands that write nothing, outside of the log.

use super::{charge_arguments, check_keys_of};
use crate::basics::data_budget::in_portions;
use crate::basics::error::CommandError;
use crate::databases::keyspace::Keyspace;
use crate::execution::command::{Call, Command};
use crate::execution::spec::Function;
use crate::execution::view::{Context, View};
use crate::values::reply::Reply;

impl Keyspace {
    /// Answers a command that writes nothing.
    pub fn read(&self, command: &Command, context: &Context) -> Reply {
        let _lit = context.data_budget().light();
        self.run_read(command, context)
    }

    /// Like [`Keyspace::read`], but asks `may_go_on` after about each millisecond of charged work. If it
    /// returns false, the read ends with the error for an exhausted budget.
    pub fn read_while(
        &self,
        command: &Command,
        context: &Context,
        may_go_on: Box<dyn Fn() -> bool>,
    ) -> Reply {
        let _lit = context.data_budget().light();
        in_portions(may_go_on, || self.run_read(command, context))
    }

    #[inline(always)]
    fn run_read(&self, command: &Command, context: &Context) -> Reply {
        let answer = |call: &Call| self.read_one(call, context).into();
        match command {
            Command::Single(call) => {
                context.begin_single(call.spec);
                answer(call)
            }
            Command::Transaction(transaction) => {
                if let Some(reply) = self.refusal_of(&transaction.watched, context) {
                    return reply;
                }
                let replies: Vec<Reply> = transaction.commands.iter().map(answer).collect();
                let bytes = replies.iter().map(Reply::value_bytes).sum();
                context.charge_bytes(bytes).and_then(|()| context.checked_all(replies)).into()
            }
        }
    }

    fn read_one(&self, call: &Call, context: &Context) -> Result<Reply, CommandError> {
        let arguments = call.arguments();
        check_keys_of(call, &arguments, context)?;
        charge_arguments(call.spec, &arguments, call.bytes())?;
        self.check_slots(call, &arguments, context)?;
        match call.spec.run {
            Function::Read(run) => {
                context.checked(run(&View::new(Some(self), context, call.database), &arguments))
            }
            Function::Write(_) | Function::Server => unreachable!("only reads are answered without the log"),
        }
    }
}
