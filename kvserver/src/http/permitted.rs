//! Keys and leases as callers may use them: what their tokens are not for is refused before the node hears of it, and what they
//! write to a protected space is noted in the audit log.
//!
//! Endpoints say what their callers must be allowed at least. Which keys a request is about may stand in its body, and is
//! looked at here.

use crate::service::{
    Answer, Answers, BatchAnswer, Call, ExtendedTransaction, KeyAction, KeyNumbered, KeyPlace, LeaseAsk,
    LeaseTerms, LeaseView, Operation, ReadAfterWrite, Service, Transacted, Transaction, Wanted, Watch,
    Watched,
};
use crate::tokens::Leases;
use access::{Authenticator, Caller, Mode, SPACE, What, Witness, is_protected_space};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::{BatchReply, BatchRequest, Code, DEFAULT_SPACE, Error, LeaseId, LeaseWord, Right, Stay};
use std::future::ready;
use std::time::Duration;
use tokio::time::Instant;

/// Of a lease with more keys than these, nobody looks at each.
const LEASE_KEYS_MAX: u32 = 100;

/// So many keys are named in one entry of the audit log.
const DEED_KEYS_MAX: usize = 10;

/// See the [module](self).
#[derive(Clone, Copy)]
pub(crate) struct Permitted<'a> {
    pub(crate) service: &'a dyn Service,
    pub(crate) caller: &'a Caller,
    pub(crate) authenticator: &'a Authenticator,
    pub(crate) leases: &'a Leases,
}

/// When to have answered, and the request's id.
type Terms = (Instant, u128);

/// What a request does beside reading and writing keys that its caller may.
#[derive(Default)]
struct Beside {
    /// The leases that it keeps alive or attaches keys to.
    leases: Vec<LeaseId>,
    /// Those of them that it attaches keys of protected spaces to.
    protected_leases: Vec<LeaseId>,
    /// What it writes to protected spaces.
    deed: Option<ProtectedWrites>,
}

impl Beside {
    /// Of a write of one key of `space`, which stays as `stay` says.
    fn of_write(space: &str, stay: Stay, deed: Option<ProtectedWrites>) -> Self {
        let protected_leases = leased(stay).filter(|_| is_protected_space(space)).into_iter().collect();
        Self { leases: leased(stay).into_iter().collect(), protected_leases, deed }
    }
}

/// The writes of one request to protected spaces.
#[derive(Debug, PartialEq, Eq)]
struct ProtectedWrites {
    /// What the audit log says of them.
    description: String,
    /// Whether one of them is in the space of tokens.
    changes_tokens: bool,
}

/// What a caller wants with a lease whose number they know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    /// To see how long it lasts.
    Look,
    /// To keep it alive, or to attach a key to it.
    Use,
    /// To end it.
    End,
}

impl<'a> Permitted<'a> {
    /// See [`Service::execute_in`], and [`Service::execute_after`] for `after`; in `default` where no space is named.
    pub(crate) fn execute(
        &self,
        space: Option<&'a str>,
        call: Call,
        after: Option<&'a ReadAfterWrite>,
    ) -> BoxFuture<'a, Result<Answers, Error>> {
        let named = space.unwrap_or(DEFAULT_SPACE);
        let mut operations = call.operations.iter().map(Operation::wire);
        if let Err(error) =
            operations.try_for_each(|operation| check_operation(self.caller, named, &operation))
        {
            return refused(error);
        }
        if let (None, None) = (space, after) {
            return self.service.execute(call);
        }
        let space = named;
        let writes = call.operations.iter().filter_map(|operation| written(&operation.wire()));
        let beside = Beside { deed: deed(space, writes), ..Beside::default() };
        let terms = (call.deadline, call.request_id);
        let executing = match after {
            None => self.service.execute_in(space, call),
            Some(after) => self.service.execute_after(space, call, after),
        };
        self.beside(beside, terms, status_of_answers, executing)
    }

    /// See [`Service::batch`], and [`Service::batch_after`] for `after`.
    pub(crate) fn batch(
        &self,
        space: Option<&'a str>,
        request: Bytes,
        after: Option<&'a ReadAfterWrite>,
    ) -> BoxFuture<'a, Result<BatchAnswer, Error>> {
        let (beside, terms) = match self.check_batch(space.unwrap_or(DEFAULT_SPACE), &request) {
            Ok(checked) => checked,
            Err(error) => return refused(error),
        };
        let answering = match (space, after) {
            (None, None) => self.service.batch(request),
            (Some(space), None) => self.service.batch_in(space, request),
            (space, Some(after)) => self.service.batch_after(space.unwrap_or(DEFAULT_SPACE), request, after),
        };
        self.beside(beside, terms, status_of_batch, answering)
    }

    /// What is no batch is left to the service, which says so.
    fn check_batch(&self, space: &str, request: &Bytes) -> Result<(Beside, Terms), Error> {
        let unlooked = (Beside::default(), (Instant::now(), 0));
        if self.caller.may_write_all_keys() && !is_protected_space(space) {
            return Ok(unlooked);
        }
        let check_space = || self.caller.may(Right::Read, What::SomeKeys(space));
        let Ok(batch) = proto::decode::<BatchRequest<'_>>(request) else {
            return check_space().map(|()| unlooked);
        };
        let operations = || batch.items.iter().map(|item| &item.operation);
        operations().try_for_each(|operation| check_operation(self.caller, space, operation))?;
        // After the keys, whose refusal says more.
        check_space()?;
        let kept = operations().filter_map(|operation| match operation {
            proto::Operation::Lease { word: LeaseWord::KeepAlive(lease), .. } => Some(*lease),
            _ => None,
        });
        let deed = deed(space, operations().filter_map(written));
        let beside = Beside { leases: kept.collect(), deed, ..Beside::default() };
        let deadline = Instant::now() + Duration::from_millis(batch.deadline_ms.into());
        Ok((beside, (deadline, batch.request_id)))
    }

    /// See [`Service::transact`].
    pub(crate) fn transact(
        &self,
        space: &'a str,
        transaction: Transaction,
    ) -> BoxFuture<'a, Result<Transacted, Error>> {
        let beside = match self.check_transaction(space, &transaction, &[]) {
            Ok(beside) => beside,
            Err(error) => return refused(error),
        };
        let terms = (transaction.deadline, transaction.request_id);
        self.beside(beside, terms, |_| DONE, self.service.transact(space, transaction))
    }

    /// See [`Service::transact_extended`].
    pub(crate) fn transact_extended(
        &self,
        space: &'a str,
        extended: ExtendedTransaction,
    ) -> BoxFuture<'a, Result<proto::ExtendedReply, Error>> {
        let beside = match self.check_extended(space, &extended) {
            Ok(beside) => beside,
            Err(error) => return refused(error),
        };
        let terms = (extended.transaction.deadline, extended.transaction.request_id);
        self.beside(beside, terms, |_| DONE, self.service.transact_extended(space, extended))
    }

    fn check_extended(&self, space: &str, extended: &ExtendedTransaction) -> Result<Beside, Error> {
        let may = |needs, prefix: &KeyPlace| {
            self.caller.may(needs, What::Keys(space_of(prefix, space), &prefix.key))
        };
        let claimed: Vec<_> = extended.claims.iter().map(|claim| &claim.prefix).collect();
        extended.ranges.iter().try_for_each(|range| may(Right::Read, &range.prefix))?;
        claimed
            .iter()
            .copied()
            .chain(&extended.sequences)
            .try_for_each(|prefix| may(Right::Write, prefix))?;
        self.check_transaction(space, &extended.transaction, &claimed)
    }

    /// Checks the keys of a transaction. `claimed` has the prefixes of the sequences that it advances, for the audit log.
    fn check_transaction(
        &self,
        space: &str,
        transaction: &Transaction,
        claimed: &[&KeyPlace],
    ) -> Result<Beside, Error> {
        let may =
            |needs, place: &KeyPlace| self.caller.may(needs, What::Key(space_of(place, space), &place.key));
        let of_action = |action: &KeyAction| match action {
            KeyAction::Get(place) => may(Right::Read, place),
            KeyAction::Put(place, ..) | KeyAction::Delete(place) => may(Right::Write, place),
        };
        let mut conditions = transaction.conditions.iter();
        let actions = || transaction.then.iter().chain(&transaction.otherwise);
        let checked = conditions.try_for_each(|(place, _)| may(Right::Read, place));
        checked.and_then(|()| actions().try_for_each(of_action))?;
        let writes = actions().filter_map(|action| match action {
            KeyAction::Put(place, ..) => Some(("put", space_of(place, space), &*place.key)),
            KeyAction::Delete(place) => Some(("delete", space_of(place, space), &*place.key)),
            KeyAction::Get(_) => None,
        });
        let writes =
            writes.chain(claimed.iter().map(|prefix| ("put next", space_of(prefix, space), &*prefix.key)));
        let mut beside = Beside { deed: protected_writes(writes), ..Beside::default() };
        for action in actions() {
            if let KeyAction::Put(place, _, Stay::WithLease(lease)) = action {
                beside.leases.push(*lease);
                if is_protected_space(space_of(place, space)) && !beside.protected_leases.contains(lease) {
                    beside.protected_leases.push(*lease);
                }
            }
        }
        Ok(beside)
    }

    /// See [`Service::lease`].
    pub(crate) async fn lease(
        &self,
        ask: LeaseAsk,
        deadline: Instant,
        request_id: u128,
    ) -> Result<LeaseView, Error> {
        let terms = (deadline, request_id);
        match &ask {
            LeaseAsk::Grant { near, .. } => {
                // It tells how many leases there were in the key's shard.
                near.iter().try_for_each(|near| self.caller.may(Right::Write, What::KeyAnywhere(near)))?;
            }
            LeaseAsk::Look(lease) => self.check_lease(*lease, Claim::Look, terms).await?,
            LeaseAsk::KeepAlive(lease) => self.check_lease(*lease, Claim::Use, terms).await?,
            LeaseAsk::Revoke(lease) => return self.revoke_lease(*lease, terms).await,
        }
        let is_new = matches!(ask, LeaseAsk::Grant { .. });
        let view = self.service.lease(ask, deadline, request_id).await?;
        if is_new
            && !self.caller.may_write_all_keys()
            && let Caller::Holder(holder) = self.caller
        {
            // Where that fails nobody hears of the lease, and it ends by itself.
            self.leases.note(self.service, (view.lease, &holder.token), deadline, request_id).await?;
        }
        Ok(view)
    }

    /// Ends a lease. Where that deletes keys of a protected space, it needs an admin and leaves an audit entry.
    async fn revoke_lease(&self, lease: LeaseId, terms: Terms) -> Result<LeaseView, Error> {
        self.check_lease(lease, Claim::End, terms).await?;
        let mut witness = None;
        if self.is_protected_lease(lease, terms).await? {
            self.caller.may(Right::Admin, What::Anything)?;
            let description = format!("revoke the lease {lease}, which holds keys of a protected space");
            witness = Some(Witness::new(self.authenticator, self.caller, description));
        }
        let answer = self.service.lease(LeaseAsk::Revoke(lease), terms.0, terms.1).await;
        if let Some(witness) = witness {
            witness.saw(answer.as_ref().map_or_else(|error| error.code.http_status(), |_| DONE));
        }
        answer
    }

    /// Whether the lease is marked as protected. `check_lease` has refused such a lease to tokens for some keys.
    async fn is_protected_lease(&self, lease: LeaseId, (deadline, request_id): Terms) -> Result<bool, Error> {
        if !self.is_audited() || !self.caller.may_write_all_keys() {
            return Ok(false);
        }
        match self.leases.owner(self.service, lease, deadline, request_id).await {
            // No node has created the space of tokens yet, so no lease is marked.
            Err(error) if error.code == Code::UnknownSpace => Ok(false),
            owner => Ok(owner?.as_deref() == Some(Leases::PROTECTED.as_bytes())),
        }
    }

    /// Whether the caller's writes to protected spaces are audited. A node's are not: the service that received the request has
    /// written the entry, and the cluster's clock would fill the log.
    fn is_audited(&self) -> bool {
        self.authenticator.mode() != Mode::Off && !self.caller.is_node()
    }

    /// See [`Service::write_leased`].
    pub(crate) fn write_leased(
        &self,
        space: &'a str,
        operation: Operation,
        terms: LeaseTerms,
        deadline: Instant,
        request_id: u128,
    ) -> BoxFuture<'a, Answer> {
        if let Err(error) = check_operation(self.caller, space, &operation.wire()) {
            return refused(error);
        }
        let deed = deed(space, written(&operation.wire()).into_iter());
        let beside = Beside::of_write(space, terms.stay, deed);
        let writing = self.service.write_leased(space, operation, terms, deadline, request_id);
        self.beside(beside, (deadline, request_id), |_| DONE, writing)
    }

    /// See [`Service::write_numbered`].
    pub(crate) fn write_numbered(
        &self,
        space: &'a str,
        written: (Bytes, Bytes),
        terms: LeaseTerms,
        deadline: Instant,
        request_id: u128,
    ) -> BoxFuture<'a, Result<KeyNumbered, Error>> {
        if let Err(error) = self.caller.may(Right::Write, What::Keys(space, &written.0)) {
            return refused(error);
        }
        let deed = deed(space, [("put next", &*written.0)].into_iter());
        let beside = Beside::of_write(space, terms.stay, deed);
        let writing = self.service.write_numbered(space, written, terms, deadline, request_id);
        self.beside(beside, (deadline, request_id), |_| DONE, writing)
    }

    /// See [`Service::forget_sequence`].
    pub(crate) fn forget_sequence(
        &self,
        space: &'a str,
        prefix: Bytes,
        deadline: Instant,
        request_id: u128,
    ) -> BoxFuture<'a, Result<(), Error>> {
        if let Err(error) = self.caller.may(Right::Write, What::Keys(space, &prefix)) {
            return refused(error);
        }
        let deed = deed(space, [("forget the last number of", &*prefix)].into_iter());
        let beside = Beside { deed, ..Beside::default() };
        let forgetting = self.service.forget_sequence(space, prefix, deadline, request_id);
        self.beside(beside, (deadline, request_id), |()| DONE, forgetting)
    }

    /// See [`Service::raise_sequence`].
    pub(crate) fn raise_sequence(
        &self,
        space: &'a str,
        prefix: Bytes,
        number: u64,
        deadline: Instant,
        request_id: u128,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        if let Err(error) = self.caller.may(Right::Write, What::Keys(space, &prefix)) {
            return refused(error);
        }
        let deed = deed(space, [("raise the last number of", &*prefix)].into_iter());
        let beside = Beside { deed, ..Beside::default() };
        let raising = self.service.raise_sequence(space, prefix, number, deadline, request_id);
        self.beside(beside, (deadline, request_id), |_| DONE, raising)
    }

    /// See [`Service::watch`].
    pub(crate) fn watch(
        &self,
        space: &'a str,
        wanted: Wanted<'a>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Box<dyn Watch>, Error>> {
        let what = match &wanted.watched {
            Watched::Key(key) => What::Key(space, key),
            Watched::Prefix(prefix) => What::Keys(space, prefix),
        };
        match self.caller.may(Right::Read, what) {
            Ok(()) => self.service.watch(space, wanted, deadline),
            Err(error) => refused(error),
        }
    }

    /// `answering`, once its caller is known to be allowed what it does beside, and with a word in the audit log where there is to
    /// be one. `status` says how an answer went.
    fn beside<T: Send + 'a>(
        &self,
        beside: Beside,
        terms: Terms,
        status: fn(&T) -> u16,
        answering: BoxFuture<'a, Result<T, Error>>,
    ) -> BoxFuture<'a, Result<T, Error>> {
        if beside.leases.is_empty() && beside.deed.is_none() {
            return answering;
        }
        let own = *self;
        Box::pin(async move {
            for lease in beside.leases {
                own.check_lease(lease, Claim::Use, terms).await?;
            }
            let Some(deed) = beside.deed.filter(|_| own.is_audited()) else { return answering.await };
            if deed.changes_tokens {
                own.authenticator.check_maker(own.caller)?;
            }
            for lease in beside.protected_leases {
                own.leases.note(own.service, (lease, Leases::PROTECTED), terms.0, terms.1).await?;
            }
            let witness = Witness::new(own.authenticator, own.caller, deed.description);
            let answer = answering.await;
            witness.saw(answer.as_ref().map_or_else(|error| error.code.http_status(), status));
            answer
        })
    }

    /// Refuses what a caller may not do with a lease: whose token is for some keys uses the leases that it was granted, and those
    /// whose keys it may change.
    async fn check_lease(
        &self,
        lease: LeaseId,
        claim: Claim,
        (deadline, request_id): Terms,
    ) -> Result<(), Error> {
        let needs = if claim == Claim::Look { Right::Read } else { Right::Write };
        let Caller::Holder(holder) = self.caller else { return Ok(()) };
        if self.caller.may(needs, What::AllKeys).is_ok() {
            return Ok(());
        }
        let owner = self.leases.owner(self.service, lease, deadline, request_id).await?;
        if owner.as_deref() == Some(holder.token.as_bytes()) {
            return Ok(());
        }
        // One more than is looked at, and the note.
        let keys = self.service.keys_of_lease(lease, LEASE_KEYS_MAX + 2, deadline).await?;
        let keys: Vec<_> = keys.into_iter().filter(|place| !Leases::is_note(place)).collect();
        let may = |place: &KeyPlace<String>| self.caller.may(needs, What::Key(&place.space, &place.key));
        let mays = keys.len() <= LEASE_KEYS_MAX as usize && keys.iter().all(|place| may(place).is_ok());
        if is_open_to_others(claim, owner.is_some(), (!keys.is_empty()).then_some(mays)) {
            return Ok(());
        }
        if keys.is_empty() {
            // One that has ended says so itself.
            self.service.lease(LeaseAsk::Look(lease), deadline, request_id).await?;
        }
        let why = format!(
            "the token {} was not granted the lease {lease}, and is not for all that hangs on it",
            holder.token
        );
        Err(Error::new(Code::Forbidden, why))
    }
}

/// Whether a lease is open to tokens for some keys that it was not granted to: `owned` says whether it is some other's, `mays`
/// whether they may change all of its keys, where it has any.
///
/// One without an owner was granted to a token for all keys, or by a node of an earlier build. Who was granted it there is about to
/// attach the first key: that must go on, and nobody else may end the lease meanwhile.
fn is_open_to_others(claim: Claim, owned: bool, mays: Option<bool>) -> bool {
    match (claim, mays) {
        (_, Some(false)) => false,
        (Claim::End, mays) => !owned && mays.is_some(),
        (Claim::Look | Claim::Use, mays) => !owned || mays.is_some(),
    }
}

fn check_operation(caller: &Caller, space: &str, operation: &proto::Operation<'_>) -> Result<(), Error> {
    let needs = if operation.is_read() { Right::Read } else { Right::Write };
    let what = match *operation {
        proto::Operation::Scan { prefix, .. } | proto::Operation::Last { prefix, .. } => {
            What::Keys(space, prefix)
        }
        // Whose it is, is looked at apart.
        proto::Operation::Lease { .. } => What::Anything,
        _ => What::Key(space, operation.key().expect("only scans are of many keys")),
    };
    caller.may(needs, what)
}

/// The lease that a key is to go with.
fn leased(stay: Stay) -> Option<LeaseId> {
    match stay {
        Stay::WithLease(lease) => Some(lease),
        Stay::Forever | Stay::AsBefore | Stay::For(_) => None,
    }
}

/// What an operation does to which key, where it writes one.
fn written<'k>(operation: &proto::Operation<'k>) -> Option<(&'static str, &'k [u8])> {
    match *operation {
        proto::Operation::Put { key, .. } => Some(("put", key)),
        proto::Operation::Append { key, .. } => Some(("append to", key)),
        proto::Operation::Delete { key, .. } => Some(("delete", key)),
        _ => None,
    }
}

/// The space of a key in a transaction that was sent to `default_space`.
fn space_of<'s>(place: &'s KeyPlace, default_space: &'s str) -> &'s str {
    place.space.as_deref().unwrap_or(default_space)
}

/// [`protected_writes`] for writes that are all in one space.
fn deed<'k>(
    space: &'k str,
    writes: impl Iterator<Item = (&'static str, &'k [u8])>,
) -> Option<ProtectedWrites> {
    protected_writes(writes.map(|(verb, key)| (verb, space, key)))
}

/// Those of `writes` (verb, space, key) that go to protected spaces; `None` where there are none.
fn protected_writes<'k>(
    writes: impl Iterator<Item = (&'static str, &'k str, &'k [u8])>,
) -> Option<ProtectedWrites> {
    let writes: Vec<_> = writes.filter(|(_, space, _)| is_protected_space(space)).collect();
    if writes.is_empty() {
        return None;
    }
    let named = writes.iter().take(DEED_KEYS_MAX);
    let named: Vec<_> =
        named.map(|(verb, space, key)| format!("{verb} {space}/{}", key.escape_ascii())).collect();
    let description = match writes.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    };
    Some(ProtectedWrites { description, changes_tokens: writes.iter().any(|(_, space, _)| *space == SPACE) })
}

const DONE: u16 = 200;

/// That of the first that was refused.
fn status_of_answers(answers: &Answers) -> u16 {
    let refused = answers.answers.iter().find_map(|answer| answer.as_ref().err());
    refused.map_or(DONE, |error| error.code.http_status())
}

fn status_of_batch(answer: &BatchAnswer) -> u16 {
    let reply = proto::decode::<BatchReply<'_>>(&answer.reply).ok();
    let refused = reply.and_then(|reply| reply.answers.into_iter().find_map(Result::err));
    refused.map_or(DONE, |error| error.code.http_status())
}

fn refused<'a, T: Send + 'a>(error: Error) -> BoxFuture<'a, Result<T, Error>> {
    Box::pin(ready(Err(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who was not granted a lease uses it where they may change all of its keys, and ends no other's.
    #[test]
    fn leases_are_their_tokens_own() {
        for (claim, owned, mays, expected) in [
            (Claim::Use, true, Some(true), true),
            (Claim::Use, true, Some(false), false),
            (Claim::Use, true, None, false),
            (Claim::Use, false, None, true),
            (Claim::Use, false, Some(false), false),
            (Claim::Look, true, None, false),
            (Claim::Look, true, Some(true), true),
            (Claim::End, true, Some(true), false),
            (Claim::End, false, Some(true), true),
            (Claim::End, false, Some(false), false),
            (Claim::End, false, None, false),
        ] {
            assert_eq!(is_open_to_others(claim, owned, mays), expected, "{claim:?} {owned} {mays:?}");
        }
    }

    /// The audit log names what was written where it stands who may do what, and what was written elsewhere never.
    #[test]
    fn deeds_name_keys() {
        let put = ("put", &b"{tokens}/a\n"[..]);
        assert_eq!(deed("s", [put].into_iter()), None);
        assert_eq!(deed(SPACE, [].into_iter()), None);
        let (one, many) = (deed(SPACE, [put].into_iter()), deed(SPACE, [put; 12].into_iter()));
        assert_eq!(one.unwrap().description, "put access/{tokens}/a\\n");
        assert!(many.is_some_and(|writes| writes.description.ends_with(" and 2 more")));
    }
}
