//! Log lines and metric samples, with the default retention.

use super::kind::{Items, Kind, content, list, text};
use crate::operations::procedures::installation::Installation;
use futures_util::future::LocalBoxFuture;
use serde_json::json;

const SPACE: &str = "flotilla-telemetry";

/// How many lines, and how many series, a round adds.
const COUNT: u64 = 20;

pub struct Logs;

impl Kind for Logs {
    fn names(&self) -> &'static [&'static str] {
        &["logs"]
    }

    fn write<'a>(&'a self, to: &'a Installation, round: u64) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let (mut items, mut lines) = (Items::new(), String::new());
            for number in round * COUNT..(round + 1) * COUNT {
                let name = format!("line {number}");
                // `seq` makes the request safe to repeat.
                let line = json!({"message": content(&name, 100), "seq": number + 1}).to_string();
                lines += &format!("{line}\n");
                items.push((name, line.into()));
            }
            to.send("POST /v1/logs?host=web&program=shop", lines).await;
            items
        })
    }

    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let (mut messages, mut cursor) = (Vec::new(), String::new());
            loop {
                let page = from.get_json(&format!("/v1/logs?program=shop{cursor}")).await;
                messages.extend(
                    list(&page["lines"]).iter().map(|line| text(&line["message"]).as_bytes().to_vec()),
                );
                if page["is_complete"] == true {
                    return (0..).map(|number| format!("line {number}")).zip(messages).collect();
                }
                cursor = format!("&cursor={}", text(&page["cursor"]));
            }
        })
    }

    fn is_sealed<'a>(&'a self, at: &'a Installation) -> LocalBoxFuture<'a, bool> {
        Box::pin(has_segment(at, "logs"))
    }
}

pub struct Metrics;

impl Kind for Metrics {
    fn names(&self) -> &'static [&'static str] {
        &["metrics"]
    }

    fn write<'a>(&'a self, to: &'a Installation, round: u64) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let (mut items, mut page, now_ms) = (Items::new(), String::new(), to.now_ms());
            for order in round * COUNT..(round + 1) * COUNT {
                let samples = [(order, now_ms - 61_000), (order + 1_000, now_ms - 60_000)];
                page.extend(
                    samples.map(|(value, time_ms)| format!("price{{order=\"{order}\"}} {value} {time_ms}\n")),
                );
                items.push((format!("order {order}"), format!("{samples:?}").into()));
            }
            to.send("POST /v1/metrics/import", page).await;
            items
        })
    }

    /// Reads raw samples, so that a premature rollup shows too.
    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let answer = from
                .get_json(&format!(
                    "/v1/metrics/api/v1/query?query=price[60d]&time={}",
                    from.now_ms() / 1_000
                ))
                .await;
            let series = list(&answer["data"]["result"]).iter().map(|series| {
                let samples = list(&series["values"]).iter().map(|sample| {
                    let time_ms = (sample[0].as_f64().expect("seconds") * 1e3).round() as i64;
                    (text(&sample[1]).parse::<u64>().expect("a whole number"), time_ms)
                });
                (
                    format!("order {}", text(&series["metric"]["order"])),
                    format!("{:?}", Vec::from_iter(samples)).into(),
                )
            });
            series.collect()
        })
    }

    fn is_sealed<'a>(&'a self, at: &'a Installation) -> LocalBoxFuture<'a, bool> {
        Box::pin(has_segment(at, "metrics"))
    }
}

async fn has_segment(at: &Installation, store: &str) -> bool {
    let page = at.get_json(&format!("/v1/spaces/{SPACE}/kv?prefix=%7B{store}%7D/segment/")).await;
    !list(&page["keys"]).is_empty()
}
