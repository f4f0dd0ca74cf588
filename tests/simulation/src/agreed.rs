//! Clients that rely on each other, at work on a simulated cluster: two who watch everything, one who reads its own writes, and by
//! the seed a bank, writers of lists, or holders of a lock with writers of a sequence.

use crate::clients::{Workload, key};
use crate::fleet::Fleet;
use crate::plan::{SHARDS, Stream};
use crate::report::Check;
use agreements::{Bank, Ground, Holders, Lists, Numbers, Promise, ReadYourWrites, Watchers};
use client::{Client, Error};
use common::task::SpawnBoxed;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// How many accounts the bank has.
const ACCOUNTS: usize = 8;

/// The longest pause between two transactions.
const PAUSE_MAX: Duration = Duration::from_millis(60);

/// How long a holder's lease lasts.
const TTL: Duration = Duration::from_secs(2);

/// A simulated cluster, as these clients see it.
struct Simulated {
    fleet: Arc<Fleet>,
    workload: Arc<Workload>,
}

impl Ground for Simulated {
    fn has_ended(&self) -> bool {
        self.workload.has_ended()
    }

    fn note(&self, what: fmt::Arguments<'_>) {
        self.fleet.trace.note(what);
    }

    fn object(&self, promise: Promise, what: String) {
        let check = match promise {
            Promise::Transactions => Check::Transactions,
            Promise::Leases => Check::Leases,
            Promise::Sequences => Check::Sequences,
            Promise::ReadYourWrites => Check::ReadYourWrites,
            Promise::Watches => Check::Watches,
            Promise::Refusals => Check::Refusals,
            Promise::Rest => Check::Rest,
        };
        self.fleet.violations.add(check, what);
    }
}

/// See the [module](self).
pub struct Agreed {
    fleet: Arc<Fleet>,
    watchers: Watchers,
    at_work: AtWork,
}

enum AtWork {
    Bank(Arc<Bank>),
    Lists(Arc<Lists>),
    Holders(Arc<Holders>, Arc<Numbers>),
}

impl Agreed {
    /// How many clients watch.
    pub const WATCHERS: u64 = 2;

    /// How many clients there are beside; the last of them reads its own writes.
    pub const OTHERS: u64 = 4;

    /// Begins to work; nothing may have been written yet.
    ///
    /// # Errors
    /// Where no watch could be begun, or no account opened.
    pub async fn begin(
        fleet: &Arc<Fleet>,
        workload: &Arc<Workload>,
        (watching, others): (Vec<Client>, Vec<Client>),
        callers: &mut JoinSet<()>,
    ) -> Result<Self, Error> {
        let ground: Arc<dyn Ground> =
            Arc::new(Simulated { fleet: fleet.clone(), workload: workload.clone() });
        let watchers = Watchers::begin(ground.clone(), watching).await?;
        let seed = fleet.plan.seed;
        let read_your_writes = Arc::new(ReadYourWrites::new(ground.clone()));
        let at_work = match seed % 3 {
            0 => AtWork::Bank(Arc::new(Bank::open(ground, &others[0], ACCOUNTS).await?)),
            1 => AtWork::Lists(Arc::new(Lists::new(ground))),
            _ => {
                let numbers = Numbers::new(ground.clone());
                AtWork::Holders(Arc::new(Holders::new(ground, TTL)), Arc::new(numbers))
            }
        };
        for (number, client) in (0..).zip(others) {
            let rng = Stream::Agreed.rng(seed, number);
            match &at_work {
                _ if number + 1 == Self::OTHERS => {
                    callers.spawn_boxed(read_your_writes.clone().work(number, client, rng, PAUSE_MAX));
                }
                AtWork::Bank(bank) if number == 0 => {
                    callers.spawn_boxed(bank.clone().audit(client, rng, PAUSE_MAX));
                }
                AtWork::Bank(bank) => drop(callers.spawn_boxed(bank.clone().tell(client, rng, PAUSE_MAX))),
                AtWork::Lists(lists) => drop(callers.spawn_boxed(lists.clone().work(client, rng, PAUSE_MAX))),
                AtWork::Holders(_, numbers) if number == 0 => {
                    callers.spawn_boxed(numbers.clone().work(number, client, rng, PAUSE_MAX));
                }
                AtWork::Holders(holders, _) => {
                    callers.spawn_boxed(holders.clone().work(number, client, rng, PAUSE_MAX));
                }
            }
        }
        Ok(Self { fleet: fleet.clone(), watchers, at_work })
    }

    /// Looks at what they have done once everything is mended.
    pub async fn judge(&self, client: &Client) {
        match &self.at_work {
            AtWork::Bank(bank) => bank.close(client).await,
            AtWork::Lists(lists) => lists.judge(client).await,
            AtWork::Holders(holders, numbers) => {
                holders.judge(client).await;
                numbers.judge(client).await;
            }
        }
        let keys = (0..self.fleet.plan.keys).map(key);
        self.watchers.hear_all(client, keys, |key| proto::shard_of(key, SHARDS)).await;
    }
}
