//! Transactions, as the front end asks for them.

use bytes::Bytes;
use proto::request::{KeyAction, KeyPlace, KeyTest};
use proto::{Action, Code, Condition, LeaseId, Place, Test, TransactionRequest};
use std::time::Duration;
use tokio::time::Instant;

/// The most leases that a transaction may rest on, conditions that it may have, and actions in each of its two lists.
pub const TRANSACTION_ACTIONS_MAX: usize = 1_024;

/// The same for [`Service::transact_bulk`](crate::Service::transact_bulk).
pub const BULK_ACTIONS_MAX: usize = 1 << 18;

/// The most bytes of keys and values in the actions of such a transaction, unless `batch_bytes_max` is higher.
pub const BULK_BYTES_MAX: usize = 24 << 20;

/// A transaction to carry out: where all conditions hold, `then`, else `otherwise`, at one moment.
#[derive(Clone, Debug)]
pub struct Transaction<S = Option<String>> {
    /// Leases that must be alive for anything to be done.
    pub leases: Vec<LeaseId>,
    /// What must hold.
    pub conditions: Vec<(KeyPlace<S>, KeyTest)>,
    /// What to do where it does. No key is changed twice.
    pub then: Vec<KeyAction<S>>,
    /// What to do where it does not. No key is changed twice.
    pub otherwise: Vec<KeyAction<S>>,
    /// When to have answered.
    pub deadline: Instant,
    /// The id that goes through answers, logs and traces of every node that it touches.
    pub request_id: u128,
}

impl<S> Transaction<S> {
    /// The spaces of its keys.
    pub fn spaces(&self) -> impl Iterator<Item = &S> {
        let conditions = self.conditions.iter().map(|(place, _)| place);
        let actions = self.then.iter().chain(&self.otherwise).map(KeyAction::place);
        conditions.chain(actions).map(|place| &place.space)
    }

    /// The same with its spaces known as `space` knows them.
    pub fn within<T>(self, space: impl Fn(S) -> T) -> Transaction<T> {
        let conditions = self.conditions.into_iter().map(|(place, test)| (place.within(&space), test));
        let conditions = conditions.collect();
        let actions = |of: Vec<KeyAction<S>>| of.into_iter().map(|action| action.within(&space)).collect();
        let (then, otherwise) = (actions(self.then), actions(self.otherwise));
        let Self { leases, deadline, request_id, .. } = self;
        Transaction { leases, conditions, then, otherwise, deadline, request_id }
    }
}

impl Transaction {
    /// The transaction that a client's `message` asks for, to be answered within `time_ms_max` at most; it shares the memory of `message`.
    ///
    /// # Errors
    /// `bad_request` where it is none.
    pub fn read(message: &Bytes, time_ms_max: u64) -> Result<Self, proto::Error> {
        let request: TransactionRequest<'_> = proto::decode(message)
            .map_err(|error| proto::Error::new(Code::BadRequest, format!("transaction is none: {error}")))?;
        Ok(Self::sharing(message, &request, time_ms_max))
    }

    /// The transaction that `request` asks for, which borrows from `message`.
    pub(super) fn sharing(message: &Bytes, request: &TransactionRequest<'_>, time_ms_max: u64) -> Self {
        let deadline =
            Instant::now() + Duration::from_millis(u64::from(request.deadline_ms).min(time_ms_max));
        let place = |place: &Place<'_>| KeyPlace {
            space: place.space.map(str::to_owned),
            key: message.slice_ref(place.key),
        };
        let condition = |condition: &Condition<'_>| {
            let test = match condition.test {
                Test::Is(expect) => KeyTest::Is(expect),
                Test::Holds(value) => KeyTest::Holds(message.slice_ref(value)),
            };
            (place(&condition.place), test)
        };
        let action = |action: &Action<'_>| match action {
            Action::Get(of) => KeyAction::Get(place(of)),
            Action::Put(of, value, stay) => KeyAction::Put(place(of), message.slice_ref(value), *stay),
            Action::Delete(of) => KeyAction::Delete(place(of)),
        };
        Self {
            leases: request.leases.clone(),
            conditions: request.conditions.iter().map(condition).collect(),
            then: request.then.iter().map(action).collect(),
            otherwise: request.otherwise.iter().map(action).collect(),
            deadline,
            request_id: request.request_id,
        }
    }
}
