//! Who is let in to a service, at its doors: the service says what a right is needed for, and the cluster's
//! tokens who has it.
//!
//! A door that speaks HTTP looks at each request. One whose protocol has a word for it, as Redis' `AUTH`, hands on what its
//! callers say with it. At any other a caller's first line says it: `auth fl_name_…`. Where nothing can be asked, as with
//! datagrams, an operator says that all may come (`access.public`), or the door stays closed.

use access::{Authenticator, Caller};
use http_routes::Permission;
use proto::{Code, DEFAULT_SPACE, Error};
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;

/// The path that tells of the services; none of them may have this name.
pub(crate) const OWN_NAME: &str = "services";

/// What a node knows of who may come.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// Knows who asks.
    pub authenticator: Arc<Authenticator>,
    /// The services whose doors are open to who has no token.
    pub public: Arc<[String]>,
}

/// What stands before a door.
#[derive(Clone, Debug)]
pub(crate) struct Entrance {
    pub(crate) access: Access,
    pub(crate) service: &'static str,
    pub(crate) permission: Permission,
}

impl Entrance {
    /// Who comes to a door with this token, or none.
    pub(crate) fn identify(&self, token: Option<&str>) -> Result<Caller, Error> {
        let caller = self.access.authenticator.identify(token)?;
        if caller == Caller::Nobody && self.is_public() {
            return Ok(Caller::Anybody);
        }
        self.permission.check(&caller, || DEFAULT_SPACE).map(|()| caller)
    }

    /// Whether who has no token is let in.
    pub(crate) fn is_open(&self) -> bool {
        self.identify(None).is_ok()
    }

    fn is_public(&self) -> bool {
        self.access.public.iter().any(|name| name == self.service)
    }
}

/// What a connection at a door has said of who it is. Clones are the same.
#[derive(Clone)]
pub struct Pass {
    entrance: Arc<Entrance>,
    /// `None` until they were let in.
    caller: Arc<watch::Sender<Option<Caller>>>,
}

impl Pass {
    /// Of a connection that has said nothing yet.
    pub(crate) fn new(entrance: Arc<Entrance>) -> Self {
        let caller = entrance.identify(None).ok();
        Self { entrance, caller: Arc::new(watch::Sender::new(caller)) }
    }

    /// Takes a token from the caller. One that is wrong takes nothing away from who was let in before.
    ///
    /// # Errors
    /// [`Code::Unauthorized`] where it is not known, [`Code::Forbidden`] where it is not for this door.
    pub fn show(&self, token: &str) -> Result<(), Error> {
        let caller = self.entrance.identify(Some(token))?;
        self.caller.send_replace(Some(caller));
        Ok(())
    }

    /// Whether the caller may go on.
    pub fn is_good(&self) -> bool {
        self.caller.borrow().is_some()
    }

    /// Whether tokens are looked at here at all.
    pub fn is_asked(&self) -> bool {
        self.entrance.access.authenticator.mode() != access::Mode::Off
    }

    /// Who they are.
    pub fn caller(&self) -> Caller {
        self.caller.borrow().clone().unwrap_or_default()
    }

    /// Who sends one of several requests, each of which says a token or none.
    pub(crate) fn identify(&self, token: Option<&str>) -> Result<Caller, Error> {
        self.entrance.identify(token)
    }

    /// Ends once `caller` would not be let in any more.
    pub(crate) fn ends_for(&self, caller: Caller) -> impl Future<Output = ()> + Send + use<> {
        self.entrance.access.authenticator.revoked(caller)
    }

    /// Takes a line that says a token.
    pub(crate) fn read(&self, line: Option<&str>) -> Result<(), Error> {
        let said = line.and_then(|line| line.trim().split_once(' '));
        match said.filter(|(word, _)| word.eq_ignore_ascii_case("auth")) {
            Some((_, token)) => self.show(token.trim()),
            None => Err(Error::new(Code::Unauthorized, "say first who you are: auth fl_name_…")),
        }
    }

    /// Ends once who was let in would not be any more.
    pub(crate) async fn revoked(&self) {
        let mut shown = self.caller.subscribe();
        loop {
            let caller = shown.borrow_and_update().clone().unwrap_or_default();
            tokio::select! {
                () = self.entrance.access.authenticator.revoked(caller) => return,
                // Another token was shown; the sender is this pass's own.
                _ = shown.changed() => {}
            }
        }
    }
}

impl fmt::Debug for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pass of {}", self.caller().name())
    }
}
