//! Answers the commands that write nothing, outside of the log.

use quorate_lua::Edition;

use super::{Keyspace, check_keys_of};
use crate::command::{Call, Command};
use crate::commands;
use crate::costs::charge_arguments;
use crate::data_budget::in_portions;
use crate::error::CommandError;
use crate::flags::Flags;
use crate::reply::Reply;
use crate::scripts::split_head;
use crate::spec::Function;
use crate::view::{Context, View};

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

    /// The read-only form of a write, if the write changes nothing: it stores no result, or runs a known
    /// script that has the flag `no-writes`.
    pub fn as_read(&self, call: &Call) -> Option<Call> {
        let (number, changes_nothing) = call.spec.read_form?;
        if !changes_nothing(self, &call.arguments()) {
            return None;
        }
        let mut read = call.clone();
        read.spec = commands::by_number(number)?;
        Some(read)
    }

    /// Whether this command is known to change no key: it has a read-only form, or its script declares
    /// `no-writes`. The script need not be stored yet.
    pub fn changes_no_key(&self, call: &Call) -> bool {
        let is_plain = |text| {
            split_head(text, Edition::Exact).is_ok_and(|(flags, _)| flags.is_some_and(|it| it.no_writes))
        };
        self.as_read(call).is_some()
            || call.spec.has(Flags::HAS_SCRIPT) && call.first_argument().is_some_and(is_plain)
    }
}
