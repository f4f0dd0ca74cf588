//! Clients of every pace against one budget, on a paused clock.

use super::*;
use futures_util::FutureExt;
use std::pin::pin;
use tokio::task::JoinHandle;
use tokio::time::{advance, sleep, timeout};

const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

/// A client that reads one response at `rate` bytes per second. Its task returns whether it was evicted.
fn spawn_reader(budget: &Arc<FairBudget>, units: RangeInclusive<usize>, rate: usize) -> JoinHandle<bool> {
    let (budget, holder) = (budget.clone(), BudgetHolder::default());
    common::task::spawn(async move {
        let read = async {
            let (response, mut sent) = (budget.reserve(&holder, units).await, 0);
            assert!(budget.held_units() <= budget.units_max);
            while sent < response.units() {
                let write = sleep(SECOND / 10).map(|()| Ok(rate / 10));
                sent += holder.download().measure(write).await.unwrap();
            }
        };
        tokio::select! {
            () = read => false,
            () = holder.evicted() => true,
        }
    })
}

async fn time_to_reserve(budget: &Arc<FairBudget>, units: usize) -> Duration {
    let (began, holder) = (Instant::now(), BudgetHolder::default());
    drop(timeout(60 * SECOND, budget.reserve(&holder, units..=units)).await);
    began.elapsed()
}

/// Twenty stalled readers of large responses leave room, so nobody waits and nobody is evicted.
#[tokio::test(start_paused = true)]
async fn shares_shrink_as_the_budget_fills() {
    let budget = FairBudget::new("test", 256 * MIB);
    let readers: Vec<_> = (0..20).map(|_| spawn_reader(&budget, MIB..=16 * MIB, 0)).collect();
    sleep(5 * SECOND).await;
    assert_eq!(time_to_reserve(&budget, 16 * MIB).await, Duration::ZERO);
    assert!(readers.iter().all(|reader| !reader.is_finished()));
}

/// Hundreds of readers that stall or trickle delay another request for about a second when they arrive, and not afterwards.
#[tokio::test(start_paused = true)]
async fn slow_readers_make_room() {
    for rate in [0, 1 << 10] {
        let budget = FairBudget::new("test", 256 * MIB);
        let readers: Vec<_> = (0..200).map(|_| spawn_reader(&budget, MIB..=16 * MIB, rate)).collect();
        sleep(SECOND / 100).await;
        assert!(time_to_reserve(&budget, MIB).await < SECOND * 3 / 2, "{rate}");
        assert!(time_to_reserve(&budget, MIB).await < SECOND / 10, "{rate}");
        readers.iter().for_each(JoinHandle::abort);
    }
}

/// A reader that advances keeps more than its share for two minutes, and then gives way.
#[tokio::test(start_paused = true)]
async fn a_response_that_has_begun_comes_first() {
    let budget = FairBudget::new("test", 18 * MIB);
    let readers = [16, 2].map(|size| spawn_reader(&budget, size * MIB..=size * MIB, 16_400));
    sleep(SECOND / 100).await;
    let began = Instant::now();
    drop(budget.reserve(&BudgetHolder::default(), MIB..=MIB).await);
    assert!(began.elapsed().abs_diff(holder::RESPONSE_GRACE) < SECOND);
    assert_eq!(futures_util::future::try_join_all(readers).await.unwrap(), [true, false]);
}

/// Readers that advance and hold an equal share all finish, however long the queue: evicting them would only waste their work.
#[tokio::test(start_paused = true)]
async fn a_saturated_link_evicts_nobody() {
    let budget = FairBudget::new("test", 8 * MIB);
    for reader in Vec::from_iter((0..50).map(|_| spawn_reader(&budget, MIB..=MIB, 200 << 10))) {
        assert!(!reader.await.unwrap());
    }
    assert_eq!((budget.held_units(), budget.lock_ledger().balances().count()), (0, 0));
}

/// A small request passes a queue of large ones, and a stream of small ones does not starve a large one.
#[tokio::test(start_paused = true)]
async fn the_queue_is_fair() {
    let budget = FairBudget::new("test", 4 * MIB + 1_000);
    let large: Vec<_> = (0..40).map(|_| spawn_reader(&budget, MIB..=MIB, MIB)).collect();
    sleep(SECOND * 3 / 2).await;
    assert_eq!(time_to_reserve(&budget, 1_000).await, Duration::ZERO);
    large.iter().for_each(JoinHandle::abort);
    for _ in 0..20 {
        let budget = budget.clone();
        common::task::spawn(async move { while spawn_reader(&budget, MIB..=MIB, 10 * MIB).await.is_ok() {} });
    }
    sleep(SECOND).await;
    assert!(time_to_reserve(&budget, 4 * MIB).await < 5 * SECOND);
}

/// A pipeline gets half of the budget, and while it waits for its own requests it blocks nobody.
#[tokio::test(start_paused = true)]
async fn a_pipeline_leaves_room() {
    let (budget, holder) = (FairBudget::new("test", 100), BudgetHolder::default());
    let held: Vec<_> = std::iter::from_fn(|| budget.reserve(&holder, 10..=10).now_or_never()).collect();
    let mut next = pin!(budget.reserve(&holder, 10..=10));
    assert!(held.len() == 5 && (&mut next).now_or_never().is_none());
    assert_eq!(time_to_reserve(&budget, 50).await, Duration::ZERO);
    drop(held);
    assert_eq!(next.await.units(), 10);
}

/// A request that cannot wait is refused while holders wait for the node, and takes the place of one stalled holder.
#[tokio::test(start_paused = true)]
async fn only_stalled_holders_are_displaced() {
    let (budget, holders) = (FairBudget::new("test", 3), [(); 4].map(|()| BudgetHolder::default()));
    let _held = [0, 1, 2].map(|at| budget.try_reserve(&holders[at], 1).unwrap());
    holders[1..3].iter().for_each(|holder| holder.upload().record_blocked());
    assert!(budget.try_reserve(&holders[3], 1).is_none());
    sleep(SECOND).await;
    assert!(budget.try_reserve(&holders[3], 3).is_none() && !holders[1].is_evicted(), "it would not help");
    let _displacing = budget.try_reserve(&holders[3], 1).unwrap();
    assert_eq!(holders.each_ref().map(BudgetHolder::is_evicted), [false, true, false, false]);
    assert!(budget.try_reserve(&holders[3], 1).is_none(), "the overdraft is bounded");
}

/// A node that has not run for 20 s does not blame a reader that goes on as soon as the node writes again.
#[tokio::test(start_paused = true)]
async fn a_pause_of_the_node_evicts_nobody() {
    let (budget, [reader, other]) = (FairBudget::new("test", 1), [(); 2].map(|()| BudgetHolder::default()));
    let _held = budget.try_reserve(&reader, 1).unwrap();
    reader.download().record_blocked();
    let mut waiting = pin!(budget.reserve(&other, 1..=1));
    assert!((&mut waiting).now_or_never().is_none());
    advance(20 * SECOND).await;
    assert!((&mut waiting).now_or_never().is_none());
    reader.download().record_progress(64 << 10);
    reader.download().record_blocked();
    assert!(timeout(SECOND, &mut waiting).await.is_err() && !reader.is_evicted());
    assert!(timeout(5 * SECOND, &mut waiting).await.is_err() && reader.is_evicted());
}
