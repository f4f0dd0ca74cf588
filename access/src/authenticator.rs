//! Knows all tokens of the cluster by heart, and from a token who asks.

use crate::NODE_PREFIX;
use crate::audited_spaces::AuditedSpaces;
use crate::caller::{Caller, Holder};
use crate::clock::TokenClock;
use crate::grant::{CLUSTER, Grant, Role};
use crate::record::Record;
use crate::redaction::redact_audit_entry;
use crate::token::Token;
use proto::{Code, Error};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use tokio::sync::{Notify, mpsc, watch};

/// How many deeds may wait to be written down.
const DEEDS_WAITING_MAX: usize = 1_024;

/// Whether callers need a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Nobody does, and none is looked at.
    #[default]
    Off,
    /// Who has one may do what it allows, and who has none everything, but for [tokens](Authenticator::check_maker): while a
    /// cluster changes over.
    Optional,
    /// Everybody does.
    Required,
}

/// What an admin has done, for the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deed {
    /// The token's name.
    pub who: String,
    /// What was asked.
    pub what: String,
    /// The status of HTTP that it was answered; [`UNANSWERED`](crate::UNANSWERED) where the caller went away before.
    pub status: u16,
}

/// See the module.
#[derive(Debug)]
pub struct Authenticator {
    mode: Mode,
    /// The services that tokens can be for, by their names; any where that is not said.
    services: Option<Box<[String]>>,
    /// This node's own: it is known here before any other is.
    own: Option<(Token, Arc<Holder>)>,
    /// `None` until they have been read.
    known: RwLock<Option<Known>>,
    /// Counts how often they were.
    changes: watch::Sender<u64>,
    clock: TokenClock,
    /// Apart from `changes`, which wakes every open connection.
    clock_corrected: Notify,
    deeds: mpsc::Sender<Deed>,
    written: Mutex<Option<mpsc::Receiver<Deed>>>,
    audited_spaces: Arc<AuditedSpaces>,
}

/// The secrets of all tokens, and the time at which they were last judged.
#[derive(Debug)]
struct Known {
    /// By the tokens' names. Expired ones stay: they are valid again if `now_ms` came from a clock that was ahead.
    secrets: HashMap<Box<str>, Vec<Good>>,
    now_ms: u64,
}

impl Known {
    /// The holders of the valid secrets of the token `name`.
    fn holders(&self, name: &str) -> impl Iterator<Item = &Arc<Holder>> {
        let is_valid = |secret: &&Good| secret.until_ms.is_none_or(|until_ms| self.now_ms < until_ms);
        self.secrets.get(name).into_iter().flatten().filter(is_valid).map(|secret| &secret.holder)
    }
}

/// A secret that is good until it expires.
#[derive(Debug)]
struct Good {
    holder: Arc<Holder>,
    /// Until when, in milliseconds since 1970.
    until_ms: Option<u64>,
}

impl Default for Authenticator {
    /// Nobody needs a token.
    fn default() -> Self {
        Self::new(Mode::Off, None)
    }
}

impl Authenticator {
    /// For a node whose services have the token `own`, which may write all data.
    pub fn new(mode: Mode, own: Option<Token>) -> Self {
        let holder = |own: &Token| {
            let (token, grant) = (own.name().into(), Grant::everything(Role::Write));
            Arc::new(Holder { token, grant, digest: own.digest() })
        };
        let (deeds, written) = mpsc::channel(DEEDS_WAITING_MAX);
        Self {
            mode,
            services: None,
            own: own.map(|own| (own.clone(), holder(&own))),
            known: RwLock::default(),
            changes: watch::Sender::new(0),
            clock: TokenClock::default(),
            clock_corrected: Notify::new(),
            deeds,
            written: Mutex::new(Some(written)),
            audited_spaces: Arc::default(),
        }
    }

    /// The same on a node that has these services and no others.
    #[must_use]
    pub fn with_services(self, services: impl IntoIterator<Item = String>) -> Self {
        Self { services: Some(services.into_iter().collect()), ..self }
    }

    /// The same on a node that records who writes to these spaces.
    #[must_use]
    pub fn with_audited_spaces(self, audited_spaces: Arc<AuditedSpaces>) -> Self {
        Self { audited_spaces, ..self }
    }

    /// The spaces whose writes this node records; `None` where there are none.
    pub fn audited_spaces(&self) -> Option<Arc<[String]>> {
        self.audited_spaces.get()
    }

    /// Refuses a grant for a service that there is not: its token would open nothing.
    ///
    /// # Errors
    /// Which service, and those that there are.
    pub fn check_services(&self, grant: &Grant) -> Result<(), String> {
        let Some(known) = &self.services else { return Ok(()) };
        match grant.services.iter().find(|name| *name != CLUSTER && !known.contains(name)) {
            Some(name) => {
                Err(format!("there is no service {name}: known are {CLUSTER}, {}", known.join(", ")))
            }
            None => Ok(()),
        }
    }

    /// Whether callers need a token.
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// The token of this node's services.
    pub fn own(&self) -> Option<&Token> {
        self.own.as_ref().map(|(own, _)| own)
    }

    /// Who has this token, or none.
    ///
    /// # Errors
    /// [`Code::Unauthorized`] where it is unknown, revoked or none; [`Code::Unavailable`] where this node does not know yet.
    pub fn identify(&self, token: Option<&str>) -> Result<Caller, Error> {
        match (self.mode, token) {
            (Mode::Off, _) | (Mode::Optional, None) => Ok(Caller::Anybody),
            (Mode::Required, None) => Ok(Caller::Nobody),
            (_, Some(token)) => {
                let token: Token = token.parse().map_err(|why| Error::new(Code::Unauthorized, why))?;
                self.find(&token).map(Caller::Holder)
            }
        }
    }

    fn find(&self, token: &Token) -> Result<Arc<Holder>, Error> {
        let digest = token.digest();
        if let Some((_, own)) = &self.own
            && own.digest.is(&digest)
        {
            return Ok(own.clone());
        }
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let mut holders = known.as_ref().ok_or_else(not_yet)?.holders(token.name());
        holders.find(|holder| holder.digest.is(&digest)).cloned().ok_or_else(|| unknown(token.name()))
    }

    /// Refuses those without a token who want to decide who has which. While tokens are optional they may do everything else;
    /// but what they made would be good when they themselves are not let in any more. The first admin's token may come from
    /// them: there is nobody else to make it.
    ///
    /// # Errors
    /// [`Code::Unauthorized`], or [`Code::Unavailable`] where this node does not know yet whether there is an admin.
    pub fn check_maker(&self, caller: &Caller) -> Result<(), Error> {
        if self.mode != Mode::Optional || *caller != Caller::Anybody {
            return Ok(());
        }
        match self.knows_admin()? {
            true => Err(Error::new(Code::Unauthorized, "this needs an admin's token, now that there is one")),
            false => Ok(()),
        }
    }

    /// Whether some admin has a token.
    ///
    /// # Errors
    /// [`Code::Unavailable`] where this node does not know yet.
    pub fn knows_admin(&self) -> Result<bool, Error> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let known = known.as_ref().ok_or_else(not_yet)?;
        let mut holders = known.secrets.keys().flat_map(|name| known.holders(name));
        Ok(holders.any(|holder| holder.grant.role == Role::Admin))
    }

    /// Takes in all records, by the tokens' names, as they hold at `now_ms`.
    pub fn learn(&self, records: impl IntoIterator<Item = (String, Record)>, now_ms: u64) {
        let entry = |(name, record): (String, Record)| {
            let name: Box<str> = name.into();
            let good = record.secrets.iter();
            let holder = |digest| Holder { token: name.clone(), grant: record.grant.clone(), digest };
            let good = good
                .map(|secret| Good { holder: Arc::new(holder(secret.sha256)), until_ms: secret.until_ms });
            let good = good.collect();
            (name, good)
        };
        let known = Known { secrets: records.into_iter().map(entry).collect(), now_ms };
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = Some(known);
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Judges all secrets at `now_ms`, which may be earlier than the last time; returns when the next one expires. It needs no
    /// word from the cluster.
    pub fn expire(&self, now_ms: u64) -> Option<u64> {
        let mut guard = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let known = guard.as_mut()?;
        let before_ms = std::mem::replace(&mut known.now_ms, now_ms);
        let ends = || known.secrets.values().flatten().filter_map(|secret| secret.until_ms);
        let has_changed = ends().any(|until_ms| (before_ms < until_ms) != (now_ms < until_ms));
        let next = ends().filter(|until_ms| now_ms < *until_ms).min();
        drop(guard);
        if has_changed {
            self.changes.send_modify(|changes| *changes += 1);
        }
        next
    }

    /// Sets what to add to this machine's wall clock to get the time that most nodes agree on. Call it after every measurement,
    /// also with an unchanged offset: for 30 s after a call, steps of the wall clock do not affect tokens.
    pub fn correct_clock(&self, offset_ms: i64) {
        self.clock.correct(offset_ms);
        self.clock_corrected.notify_one();
    }

    /// Ends after the next [`correct_clock`](Self::correct_clock), or at once if there was one since it last ended. For the one
    /// task that calls [`expire`](Self::expire).
    pub async fn clock_corrected(&self) {
        self.clock_corrected.notified().await;
    }

    /// The time for tokens and audit entries in milliseconds since 1970, given that this machine's wall clock shows `local_ms`.
    pub fn corrected_time_ms(&self, local_ms: u64) -> u64 {
        self.clock.now_ms(local_ms)
    }

    /// Changes whenever what is known of tokens does.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Whether some secret is good for the token of that name.
    pub fn knows(&self, name: &str) -> bool {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.as_ref().is_some_and(|known| known.holders(name).next().is_some())
    }

    /// Waits until `holds` does, which is asked again whenever tokens have changed.
    pub async fn until(&self, holds: impl Fn(&Self) -> bool) {
        let mut changes = self.changes.subscribe();
        while !holds(self) {
            // The sender is this one's own, and outlasts the wait.
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Whether `caller` would be let in now as they were.
    pub fn still_knows(&self, caller: &Caller) -> bool {
        let Caller::Holder(holder) = caller else { return true };
        if self.own.as_ref().is_some_and(|(_, own)| own == holder) {
            return true;
        }
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.as_ref().is_some_and(|known| known.holders(&holder.token).any(|valid| valid == holder))
    }

    /// Ends once what `caller` has was revoked or changed: for what goes on after a caller was let in.
    pub fn revoked(self: &Arc<Self>, caller: Caller) -> impl Future<Output = ()> + Send + use<> {
        let (own, mut changes) = (self.clone(), self.changes.subscribe());
        async move {
            while own.still_knows(&caller) {
                if !matches!(caller, Caller::Holder(_)) || changes.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        }
    }

    /// Has what an admin did written down, without any secret in `what`. Where too much waits, the log has it alone.
    pub fn note(&self, caller: &Caller, what: String, status: u16) {
        if self.mode == Mode::Off {
            return;
        }
        let (who, what) = (caller.name().to_owned(), redact_audit_entry(&what).into_owned());
        tracing::info!(who, what, status, "admin");
        if self.deeds.try_send(Deed { who, what, status }).is_err() {
            tracing::warn!("the audit log lacks what was just logged: too much waits to be written there");
        }
    }

    /// What was done; for the first who asks.
    pub fn deeds(&self) -> Option<mpsc::Receiver<Deed>> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

fn not_yet() -> Error {
    Error::new(Code::Unavailable, "this node has not read the cluster's tokens yet")
}

/// A node's own token is new at each start: until others have heard of it, the node is to ask again.
fn unknown(name: &str) -> Error {
    match name.starts_with(NODE_PREFIX) {
        true => Error::new(Code::Unavailable, format!("this token of {name} is not known here yet")),
        false => {
            let why = format!("the token {name} is unknown, was revoked or has expired");
            Error::new(Code::Unauthorized, why)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Secret;
    use crate::token::SECRET_BYTES;
    use futures_util::FutureExt;

    fn token(name: &str, secret: u8) -> Token {
        Token::new(name, [secret; SECRET_BYTES])
    }

    fn record(role: Role, secrets: &[(&Token, Option<u64>)]) -> Record {
        let secret = |(token, until_ms): &(&Token, Option<u64>)| Secret {
            sha256: token.digest(),
            until_ms: *until_ms,
        };
        Record {
            grant: Grant::everything(role),
            secrets: secrets.iter().map(secret).collect(),
            created_ms: 0,
        }
    }

    fn said(authenticator: &Authenticator, token: &Token) -> Result<String, Code> {
        let caller = authenticator.identify(Some(&token.reveal()));
        caller.map(|caller| caller.name().to_owned()).map_err(|error| error.code)
    }

    /// A token is for services that there are, and for the cluster itself.
    #[test]
    fn unknown_services_are_refused() {
        let known = Authenticator::default().with_services(["chat", "redis"].map(str::to_owned));
        let check = |authenticator: &Authenticator, services: &[&str]| {
            let services = services.iter().map(|name| (*name).to_owned()).collect();
            authenticator.check_services(&Grant { services, ..Grant::everything(Role::Read) })
        };
        assert_eq!(check(&known, &["cluster", "redis"]), Ok(()));
        let why = "there is no service nosuch: known are cluster, chat, redis";
        assert_eq!(check(&known, &["chat", "nosuch"]), Err(why.to_owned()));
        assert_eq!(check(&Authenticator::default(), &["nosuch"]), Ok(()));
    }

    /// Nobody is let in before the tokens are known, but the node itself; then each whose secret is good, by its name.
    #[test]
    fn what_is_not_known_is_refused() {
        let (own, app) = (token("node-1", 1), token("app", 2));
        let authenticator = Authenticator::new(Mode::Required, Some(own.clone()));
        assert_eq!(said(&authenticator, &app), Err(Code::Unavailable));
        assert_eq!(said(&authenticator, &own), Ok("node-1".into()));
        assert_eq!(authenticator.identify(None), Ok(Caller::Nobody));
        let next = token("app", 3);
        let records = || [("app".to_owned(), record(Role::Read, &[(&app, Some(10)), (&next, None)]))];
        authenticator.learn(records(), 9);
        assert_eq!(
            (said(&authenticator, &app), said(&authenticator, &next)),
            (Ok("app".into()), Ok("app".into()))
        );
        assert_eq!(said(&authenticator, &token("app", 4)), Err(Code::Unauthorized));
        assert_eq!(said(&authenticator, &token("other", 2)), Err(Code::Unauthorized));
        authenticator.learn(records(), 10);
        assert_eq!(
            (said(&authenticator, &app), said(&authenticator, &next)),
            (Err(Code::Unauthorized), Ok("app".into()))
        );
        let error = authenticator.identify(Some("secret")).expect_err("no token");
        assert!(error.code == Code::Unauthorized && !error.message.contains("secret"));
    }

    /// Where tokens are optional a wrong one is refused, so that its holder learns of it in time.
    #[test]
    fn a_wrong_token_is_never_none() {
        let authenticator = Authenticator::new(Mode::Optional, None);
        authenticator.learn([], 0);
        assert_eq!(authenticator.identify(None), Ok(Caller::Anybody));
        assert_eq!(said(&authenticator, &token("app", 1)), Err(Code::Unauthorized));
        assert_eq!(said(&Authenticator::default(), &token("app", 1)), Ok("anybody".into()));
    }

    /// While tokens are optional, who has none makes the first admin's, and no other after it.
    #[test]
    fn strangers_make_the_first_admin_alone() {
        let refused = |mode, role: Option<Role>| {
            let authenticator = Authenticator::new(mode, None);
            let known = role.map(|role| ("app".to_owned(), record(role, &[(&token("app", 1), None)])));
            authenticator.learn(known, 0);
            authenticator.check_maker(&Caller::Anybody).err().map(|error| error.code)
        };
        for (mode, role, expected) in [
            (Mode::Off, Some(Role::Admin), None),
            (Mode::Optional, None, None),
            (Mode::Optional, Some(Role::Write), None),
            (Mode::Optional, Some(Role::Admin), Some(Code::Unauthorized)),
        ] {
            assert_eq!(refused(mode, role), expected, "{mode:?} {role:?}");
        }
        let unread = Authenticator::new(Mode::Optional, None);
        assert_eq!(unread.check_maker(&Caller::Anybody).expect_err("not yet").code, Code::Unavailable);
    }

    /// A secret ends at its time although nothing more is heard of the cluster, and who was let in with it hears so.
    #[test]
    fn secrets_end_by_themselves() {
        let (old, new) = (token("app", 1), token("app", 2));
        let authenticator = Arc::new(Authenticator::new(Mode::Required, None));
        assert_eq!(authenticator.expire(0), None);
        let secrets = record(Role::Read, &[(&old, Some(10)), (&new, Some(20))]);
        authenticator.learn([("app".to_owned(), secrets)], 0);
        let caller = authenticator.identify(Some(&old.reveal())).expect("it is known");
        let mut revoked = std::pin::pin!(authenticator.revoked(caller));
        assert_eq!((authenticator.expire(9), said(&authenticator, &old)), (Some(10), Ok("app".into())));
        assert!(revoked.as_mut().now_or_never().is_none());
        assert_eq!(
            (authenticator.expire(10), said(&authenticator, &old)),
            (Some(20), Err(Code::Unauthorized))
        );
        assert!(revoked.as_mut().now_or_never().is_some());
        assert_eq!((authenticator.expire(20), authenticator.knows("app")), (None, false));
    }

    /// A secret that expired by a clock that was ahead is valid again once the time is right, without a new read of the records.
    #[test]
    fn a_wrong_clock_expires_nothing_for_good() {
        let (app, authenticator) = (token("app", 1), Authenticator::new(Mode::Required, None));
        authenticator.learn([("app".to_owned(), record(Role::Admin, &[(&app, Some(10))]))], 7_200_000);
        assert_eq!(
            (said(&authenticator, &app), authenticator.knows_admin()),
            (Err(Code::Unauthorized), Ok(false))
        );
        assert_eq!(authenticator.expire(5), Some(10));
        assert_eq!((said(&authenticator, &app), authenticator.knows_admin()), (Ok("app".into()), Ok(true)));
    }

    /// A node that has just started is told to ask again, for others are about to hear of its token.
    #[test]
    fn nodes_are_known_soon() {
        let authenticator = Authenticator::new(Mode::Required, None);
        authenticator.learn([("node-1".to_owned(), record(Role::Write, &[(&token("node-1", 1), None)]))], 0);
        assert_eq!(said(&authenticator, &token("node-1", 2)), Err(Code::Unavailable));
        assert_eq!(said(&authenticator, &token("node-2", 2)), Err(Code::Unavailable));
    }

    /// Who was let in hears when that secret is good no more, or allows something else; and not of other tokens.
    #[test]
    fn callers_hear_of_their_end() {
        let (app, other) = (token("app", 1), token("other", 2));
        let authenticator = Arc::new(Authenticator::new(Mode::Required, None));
        let both = |role, secrets: &[_]| {
            [
                ("app".to_owned(), record(role, secrets)),
                ("other".to_owned(), record(Role::Read, &[(&other, None)])),
            ]
        };
        for (role, secret) in [(Role::Write, &app), (Role::Read, &token("app", 9))] {
            authenticator.learn(both(Role::Read, &[(&app, None)]), 0);
            let caller = authenticator.identify(Some(&app.reveal())).expect("it is known");
            let mut revoked = std::pin::pin!(authenticator.revoked(caller));
            assert!(revoked.as_mut().now_or_never().is_none());
            authenticator.learn([("app".to_owned(), record(Role::Read, &[(&app, None)]))], 0);
            assert!(revoked.as_mut().now_or_never().is_none());
            authenticator.learn(both(role, &[(secret, None)]), 0);
            assert!(revoked.as_mut().now_or_never().is_some());
        }
    }
}
