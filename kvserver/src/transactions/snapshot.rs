//! Reads a consistent snapshot of many keys, however often they change.
//!
//! If some keys change constantly, two reads never agree. The keys are therefore locked during the read, in shard order, so
//! that concurrent readers queue and cannot deadlock.

use super::backoff::Backoff;
use super::coordinator::{Run, Seen, Setback};
use super::plan::{Key, Plan, ShardPlan};
use super::{draw, standing};
use crate::service::Operation;
use proto::{Code, Error, FailureOutcome, ShardTransactionStatus, WritePrecondition};
use std::collections::BTreeSet;

impl Run {
    /// Reads keys while they are locked.
    pub(super) async fn read_held(&self, keys: &BTreeSet<Key>) -> Result<Seen, Setback> {
        let (shards, transaction) = (&self.shards, draw());
        let began_ms = shards.router.host.clock_ms();
        let guards = keys.iter().map(|key| (key.clone(), WritePrecondition::Any)).collect();
        let parts = Plan { guards, ..Plan::default() }.parts(shards.router.shards);
        let Some(&decider) = parts.keys().next_back() else { return Ok(Seen::new()) };
        let mut held = Vec::new();
        let read = async {
            for (&at, part) in &parts {
                held.push(at);
                self.hold(part.prepare(shards, at, transaction, decider)).await?;
            }
            let seen = self.read(keys).await?;
            // A shard that released its locks meanwhile has asked the deciding shard first, which then rejects this commit.
            let commit = ShardPlan::default().commit(shards, decider, transaction, &held);
            let (deadline, request_id) = (self.transaction.deadline, self.transaction.request_id);
            let answer = shards.ask_to_commit(commit, began_ms, deadline, request_id).await;
            match standing(answer) {
                Ok((ShardTransactionStatus::Committed, _)) => Ok(seen),
                _ => Err(Setback::changed()),
            }
        };
        let read = read.await;
        // The transaction changes nothing, whatever its decision.
        shards.conclude(transaction, &held, read.is_ok().then_some(decider)).await;
        read
    }

    /// Locks the keys of a shard's part, retrying until others release them.
    async fn hold(&self, prepare: Operation) -> Result<(), Setback> {
        let (deadline, request_id) = (self.transaction.deadline, self.transaction.request_id);
        let mut backoff = Backoff::until(deadline);
        loop {
            match standing(self.shards.ask_one(prepare.clone(), deadline, request_id).await) {
                Ok(_) => return Ok(()),
                Err(error) if error.code == Code::Contended => {
                    backoff.after(error).await?;
                }
                Err(error) => return Err(Setback::Final(Error { outcome: FailureOutcome::None, ..error })),
            }
        }
    }
}
