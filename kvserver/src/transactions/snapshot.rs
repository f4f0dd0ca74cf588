//! Many keys as they are at one moment, however busy they are.
//!
//! Where others change some of them all the time, reading twice never sees the same. So the keys are held while they are read,
//! shard by shard in one order: who does the same stands in line behind, and nobody waits in a circle.

use super::backoff::Backoff;
use super::coordinator::{Run, Seen, Setback};
use super::plan::{Key, Plan, ShardPlan};
use super::{draw, standing};
use crate::service::Operation;
use proto::{Code, Error, Expect, Outcome, Standing};
use std::collections::BTreeSet;

impl Run {
    /// Reads keys at a moment at which none of them changes.
    pub(super) async fn read_held(&self, keys: &BTreeSet<Key>) -> Result<Seen, Setback> {
        let (shards, transaction) = (&self.shards, draw());
        let began_ms = shards.router.host.clock_ms();
        let guards = keys.iter().map(|key| (key.clone(), Expect::Any)).collect();
        let parts = Plan { guards, ..Plan::default() }.parts(shards.router.shards);
        let Some(&decider) = parts.keys().next_back() else { return Ok(Seen::new()) };
        let mut held = Vec::new();
        let read = async {
            for (&at, part) in &parts {
                held.push(at);
                self.hold(part.prepare(shards, at, transaction, decider)).await?;
            }
            let seen = self.read(keys).await?;
            // A shard that has let go of its keys in between has asked the last one first, which then refuses this.
            let commit = ShardPlan::default().commit(shards, decider, transaction, &held);
            let (deadline, request_id) = (self.transaction.deadline, self.transaction.request_id);
            let answer = shards.ask_to_commit(commit, began_ms, deadline, request_id).await;
            match standing(answer) {
                Ok((Standing::Committed, _)) => Ok(seen),
                _ => Err(Setback::changed()),
            }
        };
        let read = read.await;
        // It changes nothing, whatever became of it.
        shards.conclude(transaction, &held, read.is_ok().then_some(decider)).await;
        read
    }

    /// Has a shard hold the keys of its part, once others have let go of them.
    async fn hold(&self, prepare: Operation) -> Result<(), Setback> {
        let (deadline, request_id) = (self.transaction.deadline, self.transaction.request_id);
        let mut backoff = Backoff::until(deadline);
        loop {
            match standing(self.shards.ask_one(prepare.clone(), deadline, request_id).await) {
                Ok(_) => return Ok(()),
                Err(error) if error.code == Code::Contended => {
                    backoff.after(error).await?;
                }
                Err(error) => return Err(Setback::Final(Error { outcome: Outcome::None, ..error })),
            }
        }
    }
}
