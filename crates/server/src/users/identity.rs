//! The user of a client.

use std::sync::{Arc, LazyLock};

use quorate_replica::machine::users::{BY_CERTIFICATE, Caller, DEFAULT_USER, Login, User, Users};

/// The permissions of the owner of the server.
static EVERYTHING: LazyLock<Arc<User>> =
    LazyLock::new(|| Arc::clone(Users::default().get(DEFAULT_USER).expect("it always exists")));

/// The user of a client.
#[derive(Debug)]
pub(crate) struct Identity {
    caller: Caller,
    /// `None` if the login is not valid, or not any more.
    user: Option<Arc<User>>,
    /// The value of `Users::changes` when `user` was looked up.
    seen: Option<u64>,
    pub(crate) has_logged_in: bool,
}

impl Identity {
    /// A client that has not logged in. It is the default user, if that user needs no password.
    pub(crate) fn stranger() -> Self {
        Self::new(DEFAULT_USER.into(), 0, false)
    }

    /// A client whose certificate names this user. While that user does not exist or is off, the client has
    /// no permissions, not even those of the default user.
    pub(crate) fn certified(user: Arc<[u8]>) -> Self {
        assert!(!user.is_empty(), "the empty name belongs to the owner");
        Self::new(user, BY_CERTIFICATE, false)
    }

    /// The user, if the client has logged in with its certificate.
    pub(crate) fn certified_user(&self) -> Option<&Arc<[u8]>> {
        let Login { user, password, .. } = self.caller.login();
        (*password == BY_CERTIFICATE).then_some(user)
    }

    /// The owner of the server's process, who may do everything.
    pub(crate) fn owner() -> Self {
        Self::new(Arc::default(), 0, true)
    }

    /// A user who has given the password with this id.
    pub(crate) fn new(user: Arc<[u8]>, password: u64, has_logged_in: bool) -> Self {
        let caller = Caller::new(Login { user, checked: 0, password });
        Self { caller, user: None, seen: None, has_logged_in }
    }

    /// The name of the user in `CLIENT LIST`.
    pub(crate) fn name(&self) -> &[u8] {
        match &*self.caller.login().user {
            b"" => b"(owner)",
            name => name,
        }
    }

    /// The permissions of the user; `None` if the client is not logged in.
    pub(crate) fn user(&mut self, users: &Users) -> Option<&Arc<User>> {
        if self.seen != Some(users.changes()) {
            self.seen = Some(users.changes());
            let Login { user, password, .. } = self.caller.login();
            self.user = match &**user {
                b"" => Some(Arc::clone(&EVERYTHING)),
                name => users.get(name).filter(|user| user.accepts(*password)).cloned(),
            };
            let login = Login { user: Arc::clone(user), password: *password, checked: users.changes() };
            self.caller = Caller::new(login);
        }
        self.user.as_ref()
    }

    /// Whether the client need not log in, or has done so.
    pub(crate) fn is_valid(&mut self, users: &Users) -> bool {
        self.user(users).is_some()
    }

    pub(crate) fn is_owner(&self) -> bool {
        self.caller.login().user.is_empty()
    }

    /// Whether the client has proven its identity, with a password or a certificate. A user that needs no
    /// password can log in with any password, which proves nothing.
    pub(crate) fn has_password(&self) -> bool {
        self.is_owner() || self.caller.login().password != 0
    }

    /// The caller for the next request to the replica. Its permissions were checked.
    pub(crate) fn caller(&self) -> Caller {
        self.caller.clone()
    }
}
