//! Changes of scripts and libraries.
//!
//! **The charges in this file are part of the log format.** Change them only for a new format level.

use std::sync::Arc;

use quorate_lua::Edition;

use super::{Edit, Undo};
use crate::basics::costs::CHANGED_KEY_NS;
use crate::basics::error::CommandError;
use crate::cluster::levels::{LEVEL_OF_DATA_BUDGETS, LEVEL_OF_REAL_WORK};
use crate::databases::scripts::{Script, Scripts};
use crate::execution::spec::CommandResult;
use crate::execution::view::Context;
use crate::values::reply::Reply;

impl Edit<'_> {
    /// Keeps a script that `EVAL` runs, unless memory is full.
    pub(crate) fn remember(&mut self, script: &Arc<Script>) -> Result<(), CommandError> {
        let state = self.view().state()?;
        if state.scripts().get(&script.name).is_some() {
            return self.note_use(script);
        }
        if script.compiled(edition_of(self.context)).is_ok() && self.check_memory().is_ok() {
            let version = state.version();
            self.change_scripts()?.remember(Arc::clone(script), version);
        }
        Ok(())
    }

    /// Notes that a script was used. The note stays even if the script's writes are undone.
    pub(crate) fn note_use(&mut self, script: &Script) -> Result<(), CommandError> {
        let state = self.state()?;
        let version = state.version();
        if state.scripts().is_use_new(&script.name, version) {
            Arc::make_mut(state.scripts_mut()).note_use(&script.name, version);
        }
        Ok(())
    }

    /// Keeps a script until `SCRIPT FLUSH` calls [`Edit::forget_scripts`].
    pub(crate) fn load_script(&mut self, script: Arc<Script>) -> Result<(), CommandError> {
        let owner = self.context.script_owner;
        self.change_scripts()?.load(script, owner)
    }

    /// Forgets all scripts, but no library of functions.
    pub(crate) fn forget_scripts(&mut self) -> Result<(), CommandError> {
        self.change_scripts()?.forget_scripts();
        Ok(())
    }

    /// Changes the libraries of functions. Nothing changes if `change` returns an error, which becomes the
    /// reply.
    pub(crate) fn change_libraries(
        &mut self,
        change: impl FnOnce(&mut Scripts) -> Result<(), String>,
    ) -> CommandResult {
        let old = self.view().state()?.scripts();
        old.charge_for_copy();
        let mut scripts = Scripts::clone(old);
        match change(&mut scripts) {
            Ok(()) => {
                *self.change_scripts()? = scripts;
                Ok(Reply::Ok)
            }
            Err(text) => Ok(Reply::other_error(format!("ERR {text}"))),
        }
    }

    fn change_scripts(&mut self) -> Result<&mut Scripts, CommandError> {
        self.view().state()?;
        self.prepare(CHANGED_KEY_NS, 0)?;
        // The oldest copy of the scripts is enough for undoing, because it is restored last. Each further
        // copy would make the next change copy all scripts again.
        if self.undo.is_some() && !std::mem::replace(&mut self.has_old_scripts, true) {
            let old = Arc::clone(self.state()?.scripts_mut());
            old.charge_for_copy();
            self.undo.iter_mut().for_each(|undo| undo.push(Undo::Scripts(Arc::clone(&old))));
        }
        Ok(Arc::make_mut(self.state()?.scripts_mut()))
    }
}

/// The edition of Lua (the version of the interpreter's behaviour) for the format level of this command.
pub(crate) fn edition_of(context: &Context) -> Edition {
    match context.level() {
        _ if context.has_extensions() => Edition::Extended,
        LEVEL_OF_REAL_WORK.. => Edition::Exact,
        LEVEL_OF_DATA_BUDGETS.. => Edition::Second,
        _ => Edition::First,
    }
}
