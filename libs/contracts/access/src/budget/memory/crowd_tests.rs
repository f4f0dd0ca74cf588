//! Crowds of readers on a paused clock. Reads may take 96 MiB of the budget.

use super::*;
use crate::budget::STANDSTILL_MAX;
use common::task::spawn;
use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

fn budget() -> (RequestMemory, MemoryAccount) {
    let memory = RequestMemory::with_capacity(128 * MIB);
    let account = memory.account("lists", MemoryClass::Read);
    (memory, account)
}

/// Reads up to 40 MiB in pages and sends them. Some clients stall, and only those may be evicted.
async fn list(account: MemoryAccount, is_scan: bool, mut random: StdRng) -> Result<(), MemoryError> {
    let holder = BudgetHolder::default();
    let account = account.with_holder(&holder);
    let mut memory = if is_scan { account.empty_scan() } else { account.empty() };
    let page_bytes: usize = 2 << random.random_range(14..=20_u32);
    for _ in 0..random.random_range(1..=20_u32) {
        memory.grow(page_bytes).await?;
        sleep(Duration::from_millis(random.random_range(0..20))).await;
        memory.shrink_to(memory.units() - random.random_range(0..page_bytes / 2));
    }
    let _response = memory.split(usize::MAX);
    holder.download().record_blocked();
    if random.random_bool(0.1) {
        drop(timeout(3_600 * SECOND, holder.evicted()).await);
    } else {
        sleep(Duration::from_millis(random.random_range(0..900))).await;
        assert!(!holder.is_evicted());
    }
    Ok(())
}

/// Whatever readers of whatever sizes arrive, leave or stall, none is refused. The scans of one account stay within the budget.
/// With several accounts, undeclared growth and a capacity that shrinks, they exceed it by at most one read.
#[tokio::test(start_paused = true)]
async fn every_reader_of_a_random_crowd_is_served() {
    for seed in 0..40_u64 {
        let (mut random, memory, is_mixed) = (StdRng::seed_from_u64(seed), budget().0, seed >= 20);
        let readers = Vec::from_iter((0..200).map(|_| {
            let name =
                ["lists", "children", "tables"][if is_mixed { random.random_range(0..3_usize) } else { 0 }];
            let is_scan = !is_mixed || random.random_bool(0.7);
            let reading = list(
                memory.account(name, MemoryClass::Read),
                is_scan,
                StdRng::seed_from_u64(random.random()),
            );
            let arrival = Duration::from_millis(random.random_range(0..=seed % 4 * 500));
            let deadline =
                random.random_bool(0.1).then(|| Duration::from_millis(random.random_range(0..5_000)));
            spawn(async move {
                sleep(arrival).await;
                match deadline {
                    Some(deadline) => timeout(deadline, reading).await.unwrap_or(Ok(())),
                    None => reading.await,
                }
            })
        }));
        if is_mixed {
            for _ in 0..10 {
                sleep(SECOND / 3).await;
                memory.fit_into(random.random_range(80..200_u64) << 20);
            }
        }
        for result in try_join_all(readers).await.unwrap() {
            assert_eq!(result, Ok(()), "seed {seed}");
        }
        let (peak, overdraft) = (memory.take_peak_bytes(), if is_mixed { 40 * MIB } else { 0 });
        assert!(peak <= 96 * MIB + overdraft, "seed {seed}: {peak}");
        assert!(memory.usage().iter().all(|it| (it.held, it.waiting) == (0, 0)), "seed {seed}");
    }
}

/// Each of 50,000 waiters, of one connection or of many, is polled a few times.
#[tokio::test(start_paused = true)]
async fn waiters_do_not_poll() {
    let account = budget().1;
    let accounts = [account.with_holder(&BudgetHolder::default()), account];
    let readers = accounts.into_iter().cycle().take(50_000).map(|account| {
        spawn(async move {
            let (mut reserving, mut polls) = (pin!(account.reserve(MIB)), 0);
            let counting = poll_fn(|context| {
                polls += 1;
                reserving.as_mut().poll(context)
            });
            let _memory = counting.await.unwrap();
            sleep(SECOND / 100).await;
            polls
        })
    });
    assert!(try_join_all(readers).await.unwrap().into_iter().all(|polls: u32| polls <= 5));
}

/// Large reads wait for minutes while their queue moves. From its start to its end, a small read waits for about one of them.
#[tokio::test(start_paused = true)]
async fn small_reads_pass_a_long_queue() {
    let (account, began) = (budget().1, Instant::now());
    let large = Vec::from_iter(std::iter::repeat_n(account.clone(), 300).map(|account| {
        spawn(async move {
            let _memory = account.reserve(48 * MIB).await.unwrap();
            sleep(SECOND).await;
        })
    }));
    while !large.iter().all(|reader| reader.is_finished()) {
        drop(timeout(3 * SECOND, account.reserve(MIB)).await.unwrap().unwrap());
        sleep(SECOND / 3).await;
    }
    assert!(try_join_all(large).await.is_ok() && began.elapsed() > 4 * STANDSTILL_MAX);
}

/// Readers that fill their account with a first reservation each get a second one, in the same account or in another.
#[tokio::test(start_paused = true)]
async fn second_reservations_are_served() {
    for second in ["lists", "responses"] {
        let memory = budget().0;
        let readers = (0..200).map(|_| {
            let holder = BudgetHolder::default();
            let accounts =
                ["lists", second].map(|name| memory.account(name, MemoryClass::Read).with_holder(&holder));
            spawn(async move {
                let _first = accounts[0].reserve(4 * MIB).await.unwrap();
                sleep(SECOND / 100).await;
                let _second = accounts[1].reserve(4 * MIB).await.unwrap();
                sleep(SECOND / 100).await;
            })
        });
        assert!(try_join_all(readers).await.is_ok() && memory.take_peak_bytes() <= 96 * MIB, "{second}");
    }
}

/// A read waits as long as a steady client takes for its response, and that time does not count towards the read's timeout.
#[tokio::test(start_paused = true)]
async fn a_steady_client_keeps_the_queue_moving() {
    let (account, [steady, waiting]) = (budget().1, [(); 2].map(|()| BudgetHolder::default()));
    let response = account.with_holder(&steady).try_reserve(96 * MIB).unwrap();
    spawn(async move {
        for _ in 0..3 * STANDSTILL_MAX.as_secs() {
            steady.download().record_progress(MIB);
            steady.download().record_blocked();
            sleep(SECOND).await;
        }
        drop(response);
    });
    let account = account.with_holder(&waiting);
    tokio::select! {
        reserved = account.reserve(MIB) => assert!(reserved.is_ok()),
        () = waiting.sleep_outside_queue(SECOND) => panic!("the queue used up the timeout"),
    }
    timeout(2 * SECOND, waiting.sleep_outside_queue(SECOND)).await.unwrap();
}
