//! Clients that rely on each other, at work on real processes: a bank, writers of lists and of a sequence, holders of a lock, and
//! two who watch everything.

use crate::field::Field;
use crate::options::Options;
use agreements::{Bank, Ground, Holders, Lists, Numbers, Promise, ReadYourWrites, Watchers};
use anyhow::{Context, Result};
use client::{Client, ClusterTopology};
use common::task::SpawnBoxed;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

const ACCOUNTS: usize = 100;
const WATCHERS: usize = 2;

/// How long a holder's lease lasts.
const TTL: Duration = Duration::from_secs(3);

/// Real processes, as these clients see them.
struct Real {
    field: Arc<Field>,
    stopped: watch::Receiver<bool>,
}

impl Ground for Real {
    fn has_ended(&self) -> bool {
        *self.stopped.borrow()
    }

    /// The history has what happens to keys, and the rest would be too much.
    fn note(&self, _: fmt::Arguments<'_>) {}

    fn object(&self, promise: Promise, what: String) {
        self.field.find(&format!("{promise:?}: {what}"));
    }
}

/// See the [module](self).
pub(crate) struct Agreed {
    field: Arc<Field>,
    client: Client,
    cluster: ClusterTopology,
    watchers: Watchers,
    bank: Arc<Bank>,
    lists: Arc<Lists>,
    holders: Arc<Holders>,
    numbers: Arc<Numbers>,
    read_your_writes: Arc<ReadYourWrites>,
    working: JoinSet<()>,
}

impl Agreed {
    /// Has the clients begin to work; nothing may have been written yet.
    pub(crate) async fn begin(
        field: &Arc<Field>,
        options: &Options,
        stopped: &watch::Receiver<bool>,
    ) -> Result<Self> {
        let ground: Arc<dyn Ground> = Arc::new(Real { field: field.clone(), stopped: stopped.clone() });
        let mut watching = Vec::new();
        for _ in 0..WATCHERS {
            watching.push(Client::connect(field.seeds()).await?);
        }
        let client = Client::connect(field.seeds()).await?;
        let cluster = client.cluster().await?;
        let mut agreed = Self {
            field: field.clone(),
            watchers: Watchers::begin(ground.clone(), watching).await.context("a watch")?,
            bank: Arc::new(Bank::open(ground.clone(), &client, ACCOUNTS).await.context("the bank")?),
            lists: Arc::new(Lists::new(ground.clone())),
            holders: Arc::new(Holders::new(ground.clone(), TTL)),
            numbers: Arc::new(Numbers::new(ground.clone())),
            read_your_writes: Arc::new(ReadYourWrites::new(ground)),
            client,
            cluster,
            working: JoinSet::new(),
        };
        for number in 0..options.agreed {
            // Tellers and list workers share a client, so that their transactions travel in batches.
            let client = match number % 6 {
                0..=2 => agreed.client.clone(),
                _ => Client::connect(field.seeds()).await?,
            };
            let rng = StdRng::seed_from_u64(options.seed.wrapping_mul(1_000_003).wrapping_add(number));
            agreed.employ(number, client, rng, options.rest_max * 5 / 2);
        }
        Ok(agreed)
    }

    /// One audits, and of any six others two are tellers.
    fn employ(&mut self, number: u64, client: Client, rng: StdRng, pause_max: Duration) {
        let working = &mut self.working;
        match number % 6 {
            0 if number == 0 => working.spawn_boxed(self.bank.clone().audit(client, rng, pause_max)),
            0 | 1 => working.spawn_boxed(self.bank.clone().tell(client, rng, pause_max)),
            2 => working.spawn_boxed(self.lists.clone().work(client, rng, pause_max)),
            3 => working.spawn_boxed(self.holders.clone().work(number, client, rng, pause_max)),
            4 => working.spawn_boxed(self.read_your_writes.clone().work(number, client, rng, pause_max)),
            _ => working.spawn_boxed(self.numbers.clone().work(number, client, rng, pause_max)),
        };
    }

    /// Checks the clients' results after they have stopped and all faults have healed; `keys` belong to other workloads.
    pub(crate) async fn judge(mut self, keys: BTreeSet<Vec<u8>>) -> Result<()> {
        while let Some(ended) = self.working.join_next().await {
            ended?;
        }
        self.bank.close(&self.client).await;
        self.lists.judge(&self.client).await;
        self.holders.judge(&self.client).await;
        self.numbers.judge(&self.client).await;
        self.watchers.hear_all(&self.client, keys, |key| self.cluster.shard_of(key)).await;
        let (changes, gaps) = self.watchers.count();
        self.field.say(&format!(
            "{} transactions on lists, {} counted under the lock, {} numbers given, {changes} changes heard, {gaps} gaps told",
            self.lists.count(),
            self.holders.reached(),
            self.numbers.count()
        ));
        Ok(())
    }
}
