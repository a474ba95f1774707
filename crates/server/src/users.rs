//! Logins: passwords, the first user, the user of each client, and the record of denials.

pub(crate) mod denials;
pub(crate) mod first_user;
pub(crate) mod guessers;
pub(crate) mod identity;
pub(crate) mod login_proof;
pub(crate) mod passwords;

use std::cell::{Ref, RefCell};
use std::sync::Arc;

use quorate_replica::machine::users::Users;
use quorate_replica::{Machine, Replica};

use denials::Denials;
use passwords::PasswordThread;

/// The users as this server knows them.
pub(crate) struct KnownUsers {
    /// While the server loads its data directory, this has only the default user.
    current: RefCell<Arc<Users>>,
    pub(crate) passwords: PasswordThread,
    pub(crate) denials: Denials,
}

impl KnownUsers {
    pub(crate) fn new(passwords: PasswordThread) -> Self {
        Self { current: RefCell::default(), passwords, denials: Denials::default() }
    }

    pub(crate) fn current(&self) -> Ref<'_, Arc<Users>> {
        self.current.borrow()
    }

    /// Takes over the users of the replica. Returns whether they have changed.
    pub(crate) fn refresh(&self, replica: Option<&Replica>) -> bool {
        let Some(users) = replica.and_then(Replica::machine).map(Machine::users) else {
            return false;
        };
        let has_changed = !Arc::ptr_eq(users, &self.current.borrow());
        if has_changed {
            self.current.replace(Arc::clone(users));
        }
        has_changed
    }
}
