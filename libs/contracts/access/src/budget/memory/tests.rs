//! Classes, accounts and deadlines, on a paused clock. A budget of 800 gives each class 100 to 600.

use super::MemoryClass::{Keys, Read, Write};
use super::*;
use crate::budget::{STANDSTILL_MAX, WRITE_WAIT_MAX};
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const MIB: usize = 1 << 20;

fn stalled_holder() -> BudgetHolder {
    let holder = BudgetHolder::default();
    holder.download().record_blocked();
    holder
}

/// Writers are served at once while readers hold all they can and more of them wait.
#[tokio::test(start_paused = true)]
async fn readers_leave_room_for_writers() {
    let memory = RequestMemory::with_capacity(800);
    let _held = memory.account("queries", Read).try_reserve(600).unwrap();
    let downloads = memory.account("downloads", Read);
    let mut waiting = pin!(downloads.reserve(1));
    assert!((&mut waiting).now_or_never().is_none());
    let _writes = [Write, Keys].map(|class| memory.account("bodies", class).try_reserve(100).unwrap());
    let usage = Vec::from_iter(memory.usage().into_iter().map(|it| (it.name, it.held, it.waiting)));
    assert_eq!(usage, [("bodies", 200, 0), ("downloads", 0, 1), ("queries", 600, 0)]);
}

/// A request in a queue that stands still may be retried; one that can never fit is refused at once and for good.
#[tokio::test(start_paused = true)]
async fn refusals_say_whether_to_retry() {
    for (class, wait) in [(Read, STANDSTILL_MAX), (Write, WRITE_WAIT_MAX)] {
        let memory = RequestMemory::with_capacity(800);
        let (account, began) = (memory.account("queries", class), Instant::now());
        let _held = account.try_reserve(400).unwrap();
        assert!(!account.reserve(601).await.unwrap_err().is_retryable());
        assert!(!account.try_reserve(usize::MAX).unwrap_err().is_retryable());
        assert!(account.reserve(201).await.unwrap_err().is_retryable());
        assert_eq!((began.elapsed(), memory.usage()[0].refusals, memory.usage()[0].waiting), (wait, 3, 0));
    }
}

/// A request that is dropped between its grant and its next poll keeps only what it had.
#[tokio::test(start_paused = true)]
async fn a_cancelled_request_returns_its_grant() {
    let account = RequestMemory::with_capacity(800).account("queries", Read);
    let [mut own, other] = [100, 500].map(|bytes| account.try_reserve(bytes).unwrap());
    let mut growing = Box::pin(own.grow(50));
    assert!((&mut growing).now_or_never().is_none());
    drop(other);
    drop(growing);
    assert_eq!((own.units(), account.held_bytes()), (100, 100));
}

/// However many clients one service has, another is served at once.
#[tokio::test(start_paused = true)]
async fn one_account_leaves_room_for_others() {
    let memory = RequestMemory::with_capacity(800);
    let downloads = memory.account("downloads", Read);
    let mut crowd = pin!(join_all((0..30).map(|_| downloads.reserve(30))));
    assert!((&mut crowd).now_or_never().is_none());
    assert!(memory.account("queries", Read).reserve(150).now_or_never().unwrap().is_ok());
}

/// A stalled client makes room in its own account, in another one and in another class.
#[tokio::test(start_paused = true)]
async fn stalled_holders_are_evicted_for_any_account() {
    for (name, class, bytes) in [("downloads", Read, 1), ("queries", Read, 300), ("uploads", Write, 300)] {
        let (memory, holder) = (RequestMemory::with_capacity(800), stalled_holder());
        let held = memory.account("downloads", Read).with_holder(&holder).try_reserve(500).unwrap();
        common::task::spawn(async move { holder.evicted().map(|()| drop(held)).await });
        assert!(memory.account(name, class).reserve(bytes).await.is_ok(), "{name}");
        assert_eq!(memory.usage()[0].evictions, 1);
    }
}

/// A stalled client whose own further requests head the queue is evicted for one behind them, but not for its own.
#[tokio::test(start_paused = true)]
async fn a_stalled_holder_does_not_hide_at_the_head() {
    let (memory, holder) = (RequestMemory::with_capacity(800), stalled_holder());
    let account = memory.account("downloads", Read);
    let (own, _bystander) = (account.with_holder(&holder), account.try_reserve(150).unwrap());
    let held = own.try_reserve(280).unwrap();
    common::task::spawn(async move {
        let further = join_all((0..3).map(|_| own.reserve_without_deadline(20..=20)));
        tokio::select! {
            () = holder.evicted() => drop(held),
            _ = further => panic!("the account is full"),
        }
    });
    sleep(Duration::from_secs(5)).await;
    assert_eq!((memory.usage()[0].waiting, memory.usage()[0].evictions), (3, 0));
    assert!(timeout(Duration::from_secs(1), account.reserve_without_deadline(20..=20)).await.is_ok());
    assert_eq!(memory.usage()[0].evictions, 1);
}

/// Of two requests that each need the other's memory to go on, one overdraws, and both finish.
#[tokio::test(start_paused = true)]
async fn growing_requests_do_not_deadlock() {
    let (account, began) = (RequestMemory::with_capacity(800).account("queries", Read), Instant::now());
    let halves = [(); 2].map(|()| account.try_reserve(300).unwrap());
    let grown = join_all(halves.map(|mut half| async move { half.grow(200).await.is_ok() })).await;
    assert_eq!((grown, began.elapsed(), account.held_bytes()), (vec![true, true], Duration::ZERO, 0));
}

/// Many requests that grow in steps without having said so all end, and exceed the budget by at most one of them.
#[tokio::test(start_paused = true)]
async fn all_of_a_growing_crowd_end() {
    let (account, began) = (RequestMemory::with_capacity(800).account("listings", Read), Instant::now());
    let _bystander = account.try_reserve(50).unwrap();
    let listing = async |_| {
        let mut memory = account.empty();
        for _ in 0..10 {
            memory.grow(20).await.ok()?;
            assert!(account.held_bytes() <= 600 + 200);
            sleep(Duration::from_millis(1)).await;
        }
        Some(())
    };
    let complete = join_all((0..12).map(listing)).await.into_iter().flatten().count();
    assert!(complete == 12 && began.elapsed() < WRITE_WAIT_MAX, "{complete} after {:?}", began.elapsed());
}

/// Work without a deadline outlasts a long shortage, lets small requests pass meanwhile, and needs no empty budget.
#[tokio::test(start_paused = true)]
async fn background_work_waits_without_blocking() {
    let memory = RequestMemory::with_capacity(800);
    let (pushes, merges) = (memory.account("pushes", Write), memory.account("merges", Write));
    let mut held = pushes.try_reserve(300).unwrap();
    let merge =
        common::task::spawn(async move { merges.reserve_without_deadline(9_000..=9_000).await.units() });
    for _ in 0..100 {
        sleep(Duration::from_millis(10)).await;
        drop(pushes.reserve(100).await.unwrap());
    }
    assert!(!merge.is_finished());
    held.shrink_to(10);
    assert_eq!(merge.await.unwrap(), 600);
}

/// As data fills the node, the budget shrinks, takes memory back from stalled clients, and still serves writes of keys.
#[tokio::test(start_paused = true)]
async fn the_budget_follows_the_free_memory() {
    let (memory, holder) = (RequestMemory::for_limit(768 << 20), stalled_holder());
    let account = memory.account("queries", Read);
    assert_eq!(
        (memory.capacity(), account.bytes_max(), memory.cache_bytes(64 * MIB)),
        (256 * MIB, 192 * MIB, 12 * MIB)
    );
    let held = account.with_holder(&holder).try_reserve(192 * MIB).unwrap();
    sleep(WRITE_WAIT_MAX).await;
    memory.fit_into(u64::MAX);
    assert!(memory.capacity() == 256 * MIB && !holder.is_evicted());
    memory.fit_into(0);
    assert!(memory.capacity() == 32 * MIB && holder.is_evicted());
    assert!(memory.account("bodies", Keys).try_reserve(4 * MIB).is_ok());
    drop(held);
    assert_eq!([memory.take_peak_bytes(), memory.take_peak_bytes()], [192 * MIB, 0]);
}

/// A client that a shrinking budget disconnects is recorded, and once for all its accounts.
#[tokio::test(start_paused = true)]
async fn shrinking_records_its_evictions() {
    let (memory, holder) = (RequestMemory::for_limit(768 << 20), stalled_holder());
    let _held = ["queries", "responses"]
        .map(|name| memory.account(name, Read).with_holder(&holder).try_reserve(64 * MIB).unwrap());
    sleep(WRITE_WAIT_MAX).await;
    memory.fit_into(0);
    let recorded = Vec::from_iter(memory.refusals().summaries().iter().map(|it| (it.kind.name(), it.count)));
    assert_eq!(recorded, [("eviction", 1)]);
}

/// A scan that is charged nothing releases only what the ledger has counted.
#[test]
fn an_empty_charge_changes_no_scan() {
    let account = RequestMemory::with_capacity(64 * MIB).account("queries", Read);
    let mut scan = account.empty_scan();
    scan.merge(account.try_reserve(MIB).unwrap());
    scan.charge(0).unwrap();
    drop(scan);
    assert_eq!(account.held_bytes(), 0);
}

/// A reservation changes its account without a moment in which another request could take its memory.
#[test]
fn merging_moves_bytes_between_accounts() {
    let memory = RequestMemory::with_capacity(800);
    let (queries, responses) = (memory.account("queries", Read), memory.account("responses", Read));
    let mut response = responses.empty();
    response.merge(queries.try_reserve(600).unwrap());
    assert_eq!((queries.held_bytes(), responses.held_bytes()), (0, 600));
    drop(response);
    assert_eq!(memory.held_bytes(), 0);
}

/// A full node still serves the largest stored item, to one reader at a time and beside small requests. For more it blames its data.
#[tokio::test(start_paused = true)]
async fn a_full_node_serves_one_large_request() {
    let memory = RequestMemory::for_limit(1 << 30);
    let account = memory.account("values", Read);
    memory.fit_into(0);
    let (_small, mut grown) = (account.try_reserve(MIB).unwrap(), account.empty());
    (0..34).for_each(|_| grown.try_grow(MIB).unwrap());
    assert!([Write, Keys].iter().all(|class| memory.account("bodies", *class).try_reserve(4 * MIB).is_ok()));
    assert!(memory.account("bodies", Write).try_reserve(34 * MIB).is_err());
    let mut second = pin!(account.reserve(34 * MIB));
    assert!((&mut second).now_or_never().is_none());
    drop(grown);
    drop(second.await.unwrap());
    let medium = [(); 2].map(|()| account.try_reserve(12 * MIB));
    assert!(medium[0].is_ok() && medium[1].is_err());
    assert!(account.reserve(49 * MIB).await.unwrap_err().to_string().contains("delete data"));
}

/// A growing request passes earlier ones that need more.
#[tokio::test(start_paused = true)]
async fn late_growth_passes_earlier_growth() {
    let account = RequestMemory::with_capacity(800).account("uploads", Write);
    let [mut late, mut earlier @ ..] = [(); 10].map(|()| account.try_reserve(1).unwrap());
    let mut rest = account.try_reserve(590).unwrap();
    let mut crowd = pin!(join_all(earlier.iter_mut().map(|it| it.grow(100))));
    let mut growing = pin!(late.grow(10));
    assert!((&mut crowd).now_or_never().is_none() && (&mut growing).now_or_never().is_none());
    rest.shrink_to(580);
    assert!(growing.await.is_ok());
}
