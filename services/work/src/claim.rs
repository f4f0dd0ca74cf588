//! A worker's writes for a task: claiming it, reporting progress, and recording its end. Each is one conditional
//! transaction, so it can be resent if no reply arrives.

use crate::clock::WorkerClock;
use crate::journal::LogWrite;
use crate::names::{Part, Place};
use crate::order::{State, WORKER_LOST};
use crate::queue::Free;
use crate::record::{Begun, End, Holder, Open, Record};
use client::{Client, Error, LeaseId, Operation, Reply, Transaction, Value, WritePrecondition};
use serde_json::Value as Json;
use service_recipes::{from_json, to_json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The delay after a transaction whose outcome is unknown.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// This worker's claim on a task.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub(crate) place: Place,
    pub(crate) attempt: u32,
    /// How many attempts may follow this one.
    pub(crate) left: u32,
    pub(crate) record: Record,
    pub(crate) key: String,
    pub(crate) expect: WritePrecondition,
    pub(crate) clock: Arc<WorkerClock>,
    /// The value of the claim's key.
    own: String,
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Ending {
    Over(State),
    /// It may be retried after a delay.
    Again(String, Duration),
}

/// Commits `transaction`, retrying until the outcome is known, and returns whether its conditions held the last time. It
/// must be idempotent, or its conditions must fail once it has taken effect.
async fn settled(transaction: impl Fn() -> Transaction) -> Result<bool, Error> {
    loop {
        match transaction().commit().await {
            Ok(transacted) => return Ok(transacted.held),
            Err(Error::Indeterminate { .. }) => sleep(RETRY_PAUSE).await,
            Err(error) => return Err(error),
        }
    }
}

/// Claims a task with a lease, if it is still free.
pub(crate) async fn take(
    client: &Client,
    free: &Free,
    worker: &str,
    lease: LeaseId,
    clock: Arc<WorkerClock>,
) -> Result<Option<Claim>, Error> {
    let Free { place, open, expect } = free;
    let time = clock.now();
    if open.left == 0 {
        return bury(client, free, time.wall_ms()).await.map(|()| None);
    }
    let (attempt, left) = (open.attempt + 1, open.left - 1);
    let (since_ms, cluster_ms) = (time.wall_ms(), Some(time.latest_ms()));
    let begun = Begun { attempt, worker: worker.to_owned(), since_ms, cluster_ms };
    let (next, key) = (Open { attempt, left, ..open.clone() }, place.part(Part::Running));
    // The random value distinguishes this claim from a concurrent one by another worker.
    let own = to_json(&Holder { worker: worker.to_owned(), lease: lease.0, draw: rand::random() });
    settled(|| {
        let free =
            client.transaction().when(place.open(), *expect).when(place.taken(), WritePrecondition::Absent);
        free.when(place.part(Part::Record), WritePrecondition::Present)
            .put(place.open(), to_json(&next))
            .put(place.part(Part::Begun), to_json(&begun))
            .put_leased(place.taken(), "", lease)
            .put_leased(&key, &own, lease)
    })
    .await?;
    let found = client.batch([Operation::get(&key), Operation::get(place.part(Part::Record))]).await;
    let mut found = found.into_iter().map(|found| match found {
        Ok(Reply::Value(value)) => Ok(value),
        Ok(_) => Ok(None),
        Err(error) => Err(error),
    });
    let (running, record) = (found.next().transpose()?.flatten(), found.next().transpose()?.flatten());
    let running = running.filter(|running| running.bytes == own.as_bytes());
    let record =
        record.and_then(|record| from_json::<Record>(&record.bytes)).filter(|record| record.end.is_none());
    Ok(running.zip(record).map(|(running, record)| {
        let expect = Value::unchanged(Some(&running));
        Claim { place: place.clone(), attempt, left, record, key, expect, clock, own }
    }))
}

/// Marks a task as failed whose last attempt was lost with its worker.
pub(crate) async fn bury(
    client: &Client,
    Free { place, open, expect }: &Free,
    at_ms: u64,
) -> Result<(), Error> {
    let key = place.part(Part::Record);
    let found = client.get(&key).await?;
    let Some(record) = found.as_ref().and_then(|found| from_json::<Record>(&found.bytes)) else {
        return Ok(());
    };
    let why = WORKER_LOST.to_owned();
    let state = State::Failed { why: why.clone() };
    let record = Record { end: Some(End { at_ms, state }), why: Some(why), attempt: open.attempt, ..record };
    let transaction = || {
        let free =
            client.transaction().when(place.open(), *expect).when(place.taken(), WritePrecondition::Absent);
        finish(free.when(&key, Value::unchanged(found.as_ref())), place, &record)
    };
    settled(transaction).await.map(drop)
}

/// Writes a task's final record, and deletes its temporary keys.
pub(crate) fn finish(transaction: Transaction, place: &Place, record: &Record) -> Transaction {
    let written = transaction.put(place.part(Part::Record), to_json(record));
    let gone = [Part::Begun, Part::Progress, Part::Running].map(|part| place.part(part));
    gone.iter().fold(written.delete(place.open()).delete(place.taken()), Transaction::delete)
}

/// Writes a task's cancellation; `running` is the claim as it was read. Rewriting the claim fences off the attempt's writes.
/// The claim remains until its worker has stopped the work, and keeps other workers from starting until then.
pub(crate) fn call_off(
    transaction: Transaction,
    place: &Place,
    record: &Record,
    running: Option<&Value>,
) -> Transaction {
    let Some((running, holder)) =
        running.and_then(|running| Some((running, from_json::<Holder>(&running.bytes)?)))
    else {
        return finish(transaction, place, record);
    };
    let written = transaction.put(place.part(Part::Record), to_json(record)).delete(place.open());
    let gone = [Part::Begun, Part::Progress].map(|part| place.part(part));
    let written = gone.iter().fold(written, Transaction::delete);
    written.put_leased(place.part(Part::Running), &running.bytes, LeaseId(holder.lease))
}

impl Claim {
    /// Releases the claim after the attempt has stopped, unless another worker holds it.
    pub(crate) async fn leave(&self, client: &Client) -> Result<(), Error> {
        loop {
            let found = client.get(&self.key).await?;
            let Some(found) = found.filter(|found| found.bytes == self.own.as_bytes()) else { return Ok(()) };
            let own = client.transaction().when(&self.key, Value::unchanged(Some(&found)));
            if settled(|| own.clone().delete(&self.key).delete(self.place.taken())).await? {
                return Ok(());
            }
        }
    }

    /// Whether the task is still this worker's.
    pub(crate) async fn holds(&self, client: &Client) -> Result<bool, Error> {
        let found = client.get(&self.key).await?;
        Ok(found.is_some_and(|found| Value::unchanged(Some(&found)) == self.expect))
    }

    /// Writes the attempt's progress and output. Output is stored even if the claim is lost, because it may explain why.
    pub(crate) async fn tell(
        &self,
        client: &Client,
        progress: Option<&Json>,
        piece: Option<&LogWrite>,
    ) -> Result<(), Error> {
        let write = |mut transaction: Transaction| {
            if let Some(piece) = piece {
                transaction = piece.add_to(transaction, &self.place, self.attempt);
            }
            transaction
        };
        let mut held = write(client.transaction().when(&self.key, self.expect));
        if let Some(progress) = progress {
            held = held.put(self.place.part(Part::Progress), to_json(progress));
        }
        // Writing output twice is harmless: the same chunk goes under the same number.
        if !settled(|| held.clone()).await? && piece.is_some() {
            let known = client.transaction().when(self.place.part(Part::Record), WritePrecondition::Present);
            settled(|| write(known.clone())).await?;
        }
        Ok(())
    }

    /// Records the attempt's outcome if the claim still holds, and the rest of its log in any case. If the cluster rejects
    /// the result, for example as too large, the task fails with that reason.
    pub(crate) async fn end(
        &self,
        client: &Client,
        ending: &Ending,
        progress: &Json,
        piece: Option<&LogWrite>,
    ) -> Result<(), Error> {
        match self.end_as(client, ending, progress, piece).await {
            Err(Error::Rejected { message, .. }) => {
                let why = format!("the cluster does not take what came of it: {message}");
                self.end_as(client, &Ending::Over(State::Failed { why }), &Json::Null, None).await?;
                self.tell(client, None, piece).await
            }
            ended => ended,
        }
    }

    async fn end_as(
        &self,
        client: &Client,
        ending: &Ending,
        progress: &Json,
        piece: Option<&LogWrite>,
    ) -> Result<(), Error> {
        let Self { place, attempt, .. } = self;
        let mut record = Record { attempt: *attempt, progress: progress.clone(), ..self.record.clone() };
        let over = |state| Some(End { at_ms: self.clock.now().wall_ms(), state });
        let mut pause = None;
        match ending {
            Ending::Again(why, after) => {
                record.why = Some(why.clone());
                if self.left > 0 {
                    pause = Some(*after);
                } else {
                    record.end = over(State::Failed { why: why.clone() });
                }
            }
            Ending::Over(state) => {
                if let State::Failed { why } = state {
                    record.why = Some(why.clone());
                }
                record.end = over(state.clone());
            }
        }
        let transaction = || {
            let held = client.transaction().when(&self.key, self.expect);
            let held = piece.map_or(held.clone(), |piece| piece.add_to(held, place, *attempt));
            match pause {
                None => finish(held, place, &record),
                Some(Duration::ZERO) => held
                    .put(place.part(Part::Record), to_json(&record))
                    .delete(&self.key)
                    .delete(place.taken()),
                // The key expires by cluster time, which frees the task.
                Some(pause) => held
                    .put(place.part(Part::Record), to_json(&record))
                    .delete(&self.key)
                    .put_for(place.taken(), "", pause),
            }
        };
        if !settled(transaction).await? {
            self.tell(client, None, piece).await?;
        }
        Ok(())
    }
}
