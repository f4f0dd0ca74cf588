//! A topic with the default retention: one partition that is sealed into chunks, one that stays in keys, and a group's offsets.

use super::kind::{Items, Kind, content, list, text};
use crate::operations::procedures::installation::{Installation, send_successfully};
use futures_util::future::LocalBoxFuture;
use serde_json::json;

const TOPIC: &str = "/v1/topics/orders";

/// By partition, how many records a round appends, and their size. The first partition gets enough for a seal in two rounds.
const APPENDS: [(u64, usize); 2] = [(5, 30_000), (2, 50)];

pub struct Topics;

impl Kind for Topics {
    fn names(&self) -> &'static [&'static str] {
        &["topics"]
    }

    fn spaces(&self) -> &'static [&'static str] {
        &["flotilla-log"]
    }

    fn write<'a>(&'a self, to: &'a Installation, round: u64) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            if round == 0 {
                to.create("/v1/topics", &json!({"name": "orders", "partitions": APPENDS.len()})).await;
            }
            let (mut items, mut records, mut next) = (Items::new(), Vec::new(), Vec::new());
            for (partition, (count, length)) in APPENDS.into_iter().enumerate() {
                for offset in round * count..(round + 1) * count {
                    let name = format!("{partition}:{offset}");
                    let value = content(&name, length);
                    records.push(json!({"partition": partition, "value": value}));
                    items.push((name, value.into()));
                }
                next.push(format!("{partition}:{}", round * count + 1));
            }
            let batch = json!({"records": records}).to_string();
            let append = || {
                to.request(&format!("POST {TOPIC}/batch"))
                    .header("idempotency-key", round)
                    .body(batch.clone())
            };
            send_successfully(append).await;
            to.send(&format!("PUT {TOPIC}/groups/billing"), json!({"next": next.join(",")}).to_string())
                .await;
            items.push(("the group's offsets".into(), next.join(",").into()));
            items
        })
    }

    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let (mut items, mut next) = (Items::new(), "start".to_owned());
            loop {
                let page = from.get_json(&format!("{TOPIC}/records?from={next}")).await;
                if list(&page["records"]).is_empty() {
                    break;
                }
                let records = list(&page["records"]).iter();
                items.extend(
                    records.map(|it| {
                        (format!("{}:{}", it["partition"], it["offset"]), text(&it["value"]).into())
                    }),
                );
                text(&page["next"]).clone_into(&mut next);
            }
            let group = from.get_json(&format!("{TOPIC}/groups/billing")).await;
            let offsets =
                list(&group["offsets"]).iter().map(|it| format!("{}:{}", it["partition"], it["offset"]));
            items.push(("the group's offsets".into(), Vec::from_iter(offsets).join(",").into()));
            items
        })
    }

    fn is_sealed<'a>(&'a self, at: &'a Installation) -> LocalBoxFuture<'a, bool> {
        Box::pin(
            async move { at.send("GET /v1/spaces/flotilla-log/kv?limit=1000", "").await.len() < 256 << 10 },
        )
    }
}
