//! Tellers whose writes are fixed in advance, so that their number determines all of the bank's data.
//!
//! A move takes five writes, each after the previous one was acknowledged: the transfer, a receipt in a bucket, a record in the
//! teller's topic, a consumer's offset, and the deletion of an old receipt. Each is idempotent, and is repeated until it succeeds.

use crate::support::{Api, ClusterExt, Reply, content, until};
use client::{Client, Range};
use futures_util::future::join_all;
use serde_json::json;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tests::{Cluster, rounds};
use tokio::time::sleep;

const TELLERS: usize = 2;
const ACCOUNTS: usize = 12;
const WRITES_PER_MOVE: usize = 5;

/// A receipt is deleted this many moves later, unless it is archived.
const RECEIPT_LIFETIME: usize = 3;
const ARCHIVE_INTERVAL: usize = 7;

/// A file of this size is stored in a chunk.
const LARGE_RECEIPT_BYTES: usize = 20_000;

/// What one teller has written, apart from the balances.
#[derive(Debug, PartialEq)]
pub struct TellerState {
    transfers: usize,
    receipts: BTreeSet<usize>,
    records: Vec<String>,
    offset: usize,
}

impl TellerState {
    fn after(writes: usize) -> Self {
        let [transfers, receipts, records, offset, deletions] =
            std::array::from_fn(|phase| writes.saturating_sub(phase).div_ceil(WRITES_PER_MOVE));
        let deleted = BTreeSet::from_iter((0..deletions).filter_map(expired_receipt));
        let receipts = (0..receipts).filter(|number| !deleted.contains(number)).collect();
        Self { transfers, receipts, records: (0..records).map(|it| it.to_string()).collect(), offset }
    }

    async fn read(api: &Api, teller: usize, transfers: usize) -> Self {
        let get = async |path: String| api.retry(&format!("GET /v1/{path}"), "").await;
        let listing = get(format!("files/receipts?prefix={teller}/")).await.json();
        let mut receipts = BTreeSet::new();
        for file in listing["files"].as_array().expect("a list") {
            let path = file["path"].as_str().expect("a path");
            let number = parse_number(path.rsplit('/').next().expect("a name").as_bytes()) as usize;
            assert!(
                get(format!("files/{path}")).await.body == receipt(teller, number),
                "{path} has other bytes"
            );
            receipts.insert(number);
        }
        let lines = get(format!("topics/moves-{teller}/lines")).await.text();
        let group = get(format!("topics/moves-{teller}/groups/audit-{teller}")).await.json();
        let offset = group["offsets"][0]["offset"].as_u64().unwrap_or(0) as usize;
        Self { transfers, receipts, records: lines.lines().map(str::to_owned).collect(), offset }
    }
}

pub struct Bank {
    client: Client,
    nodes: Vec<Api>,
    /// For each teller, when each of its writes was acknowledged.
    acknowledged_ms: RefCell<[Vec<u64>; TELLERS]>,
}

impl Bank {
    pub async fn open(cluster: &Cluster) -> Self {
        let (client, api) = (cluster.client().await, cluster.api(1));
        let topology = client.cluster().await.expect("the cluster is ready");
        let group_of = |number| topology.group_of(topology.shard_of(account(number)));
        assert!((1..ACCOUNTS).any(|number| group_of(number) != group_of(0)), "one group has all accounts");
        api.retry("POST /v1/files", json!({"name": "receipts"})).await;
        for teller in 0..TELLERS {
            api.retry("POST /v1/topics", json!({"name": format!("moves-{teller}"), "partitions": 1})).await;
        }
        let nodes = cluster.seeds().iter().map(|address| Api::new(address)).collect();
        Self { client, nodes, acknowledged_ms: RefCell::default() }
    }

    /// Moves money until the future is dropped.
    pub async fn run_tellers(&self) {
        join_all((0..TELLERS).map(async |teller| {
            for index in 0..usize::MAX {
                let mut nodes = self.nodes.iter().cycle().skip(index);
                until("a teller writes", || self.try_write(nodes.next().expect("a node"), teller, index))
                    .await;
                self.acknowledged_ms.borrow_mut()[teller].push(now_ms());
                sleep(Duration::from_millis(rounds(10, 30))).await;
            }
        }))
        .await;
    }

    /// Waits until each teller has made another move.
    pub async fn await_moves(&self) {
        let before = self.writes_before(u64::MAX);
        until("the tellers go on", async || {
            self.writes_before(u64::MAX)
                .iter()
                .zip(before)
                .all(|(now, before)| *now >= before + WRITES_PER_MOVE)
        })
        .await;
    }

    /// Asserts that `restored` has the bank as it was at some instant of `window_ms`, and returns that state.
    pub async fn audit(
        &self,
        restored: &Cluster,
        window_ms: std::ops::Range<u64>,
        point: &str,
    ) -> Vec<TellerState> {
        let client = restored.connect().await;
        let keys =
            client.scan(Range::prefix("bank/")).collect(usize::MAX).await.expect("the cluster answers");
        let mut balances = BTreeMap::from_iter(
            keys.iter().map(|it| (it.key.escape_ascii().to_string(), parse_number(&it.value))),
        );
        let (fewest, most) = (self.writes_before(window_ms.start), self.writes_before(window_ms.end));
        let (mut states, mut expected) = (Vec::new(), BTreeMap::<String, i64>::new());
        for teller in 0..TELLERS {
            let transfers = balances.remove(&counter(teller)).unwrap_or(0) as usize;
            let state = TellerState::read(&restored.api(1), teller, transfers).await;
            // One more write may have been under way.
            let writes = fewest[teller]..=most[teller] + 1;
            let is_possible = writes.clone().any(|count| TellerState::after(count) == state);
            assert!(is_possible, "{point}: teller {teller} had made {writes:?} writes, but has {state:?}");
            for (account, amount) in (0..transfers).flat_map(|number| postings(teller, number)) {
                *expected.entry(account).or_default() += amount;
            }
            states.push(state);
        }
        assert_eq!(balances, expected, "{point}");
        states
    }

    fn writes_before(&self, time_ms: u64) -> [usize; TELLERS] {
        self.acknowledged_ms.borrow().each_ref().map(|times| times.partition_point(|ms| *ms < time_ms))
    }

    async fn try_write(&self, api: &Api, teller: usize, index: usize) -> bool {
        let (number, topic) = (index / WRITES_PER_MOVE, format!("/v1/topics/moves-{teller}"));
        let folder = format!("/v1/files/receipts/{teller}");
        let reply = match index % WRITES_PER_MOVE {
            0 => return self.try_transfer(teller, number).await,
            1 => api.try_send(&format!("PUT {folder}/{number}"), &receipt(teller, number)).await,
            2 => {
                let request = api.request(&format!("POST {topic}/records")).body(number.to_string());
                Reply::try_fetch(request.header("Idempotency-Key", format!("move-{teller}-{number}")))
                    .await
                    .ok()
            }
            3 => {
                let offset = json!({"next": format!("0:{}", number + 1)});
                api.try_send(&format!("PUT {topic}/groups/audit-{teller}"), offset).await
            }
            _ => {
                let Some(old) = expired_receipt(number) else { return true };
                let reply = api.try_send(&format!("DELETE {folder}/{old}"), "").await;
                return reply.is_some_and(|reply| reply.is_success() || reply.status == 404);
            }
        };
        reply.is_some_and(|reply| reply.is_success())
    }

    async fn try_transfer(&self, teller: usize, number: usize) -> bool {
        let transfer = self.client.transact(|draft| async move {
            if draft.get(counter(teller)).await?.map_or(0, |it| parse_number(&it)) == number as i64 {
                for (account, amount) in postings(teller, number) {
                    let balance = draft.get(&account).await?.map_or(0, |it| parse_number(&it));
                    draft.put(account, (balance + amount).to_string());
                }
                draft.put(counter(teller), (number + 1).to_string());
            }
            Ok(())
        });
        transfer.await.is_ok()
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "points are dated by the time of day, and all processes share this clock"
)]
pub fn now_ms() -> u64 {
    service_recipes::now_ms()
}

pub fn account(number: usize) -> String {
    format!("bank/account-{}", number % ACCOUNTS)
}

fn counter(teller: usize) -> String {
    format!("bank/transfers-{teller}")
}

/// The two sides of a transfer. The difference of their numbers is odd, so the accounts differ.
fn postings(teller: usize, number: usize) -> [(String, i64); 2] {
    let amount = (number * TELLERS + teller + 1) as i64;
    [(account(teller + number), -amount), (account(teller + 3 * number + 1), amount)]
}

fn receipt(teller: usize, number: usize) -> Vec<u8> {
    content(
        (number * TELLERS + teller) as u8,
        if number.is_multiple_of(2) { LARGE_RECEIPT_BYTES } else { 100 },
    )
}

/// The receipt that the move with this number deletes.
fn expired_receipt(number: usize) -> Option<usize> {
    number.checked_sub(RECEIPT_LIFETIME).filter(|old| !old.is_multiple_of(ARCHIVE_INTERVAL))
}

fn parse_number(digits: &[u8]) -> i64 {
    String::from_utf8_lossy(digits).parse().expect("a number")
}
