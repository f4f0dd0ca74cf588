//! Tellers move money between accounts over all shards, and auditors add it up. Each audit sees all of it, and none sees an
//! account as it was before an earlier audit.

use crate::ground::{Ground, Promise, hear, number, rest};
use client::{Client, Draft, Error, Revision, WritePrecondition};
use rand::RngExt;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Duration;

/// What each account holds at first.
const DEPOSIT: i64 = 100;

/// How often the last audit is tried once everything is mended.
const AUDITS_MAX: usize = 20;

/// A bank, whose accounts are in all shards.
pub struct Bank {
    ground: Arc<dyn Ground>,
    accounts: usize,
}

fn account(number: usize) -> String {
    format!("account {number}")
}

impl Bank {
    /// Opens so many accounts at once.
    ///
    /// # Errors
    /// Where that was not possible.
    pub async fn open(ground: Arc<dyn Ground>, client: &Client, accounts: usize) -> Result<Self, Error> {
        let mut opening = client.transaction().when(account(0), WritePrecondition::Absent);
        for number in 0..accounts {
            opening = opening.put(account(number), DEPOSIT.to_string());
        }
        opening.commit().await?;
        Ok(Self { ground, accounts })
    }

    /// Transfers money until stopped.
    pub async fn tell(self: Arc<Self>, client: Client, mut rng: StdRng, pause_max: Duration) {
        while !self.ground.has_ended() {
            if let Err(error) = self.transfer(&client, &mut rng).await {
                hear(&self.ground, format_args!("a teller"), &error);
            }
            rest(&mut rng, pause_max).await;
        }
    }

    /// Sums the balances until stopped.
    pub async fn audit(self: Arc<Self>, client: Client, mut rng: StdRng, pause_max: Duration) {
        let mut seen = vec![Revision(0); self.accounts];
        while !self.ground.has_ended() {
            if let Err(error) = self.add_up(&client, &mut seen).await {
                hear(&self.ground, format_args!("an auditor"), &error);
            }
            rest(&mut rng, pause_max).await;
        }
    }

    /// Adds up once more, when nothing is wrong any more.
    pub async fn close(&self, client: &Client) {
        let mut last = None;
        for _ in 0..AUDITS_MAX {
            match self.add_up(client, &mut vec![Revision(0); self.accounts]).await {
                Ok(()) => return,
                Err(error) => last = Some(error),
            }
        }
        let why = format!("the accounts cannot be read though everything is mended: {last:?}");
        self.ground.object(Promise::Rest, why);
    }

    async fn add_up(&self, client: &Client, seen: &mut [Revision]) -> Result<(), Error> {
        let all = (0..self.accounts).fold(client.transaction(), |all, number| all.get(account(number)));
        let audited = all.commit().await?;
        let held: Option<Vec<i64>> =
            audited.results.iter().map(|value| number(value.as_ref().map(|value| &*value.bytes))).collect();
        let total = held.as_ref().map(|held| held.iter().sum::<i64>());
        self.ground.note(format_args!("an audit sees {held:?}"));
        if total != Some(self.accounts as i64 * DEPOSIT) {
            self.ground.object(Promise::Transactions, format!("an audit sees {total:?}: {held:?}"));
        }
        for (number, (value, seen)) in audited.results.iter().zip(seen).enumerate() {
            let revision = value.as_ref().map_or(Revision(0), |value| value.revision);
            if revision < *seen {
                let what = format!("{} is seen at {revision} after {seen}", account(number));
                self.ground.object(Promise::Transactions, what);
            }
            *seen = revision;
        }
        Ok(())
    }

    async fn transfer(&self, client: &Client, rng: &mut StdRng) -> Result<(), Error> {
        let from = rng.random_range(0..self.accounts);
        let to = (from + rng.random_range(1..self.accounts)) % self.accounts;
        let amount = rng.random_range(1..=30);
        let moved = |draft: Draft| async move {
            let holds = async |account_number| {
                Ok::<_, Error>(number::<i64>(draft.get(account(account_number)).await?.as_deref()))
            };
            if let (Some(mine), Some(yours)) = (holds(from).await?, holds(to).await?)
                && mine >= amount
            {
                draft.put(account(from), (mine - amount).to_string());
                draft.put(account(to), (yours + amount).to_string());
            }
            Ok(())
        };
        client.transact(moved).await
    }
}
