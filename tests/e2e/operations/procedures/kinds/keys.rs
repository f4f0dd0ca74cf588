//! Keys: in two spaces, overwritten, with TTLs, and numbered by a sequence.

use super::kind::{Items, Kind, content, list, text};
use crate::operations::procedures::installation::{Installation, send_until};
use crate::support::until;
use futures_util::future::{LocalBoxFuture, join_all};
use serde_json::json;

/// A space that the test's user has created.
pub const USER_SPACE: &str = "shop";

const SPACES: [&str; 2] = ["default", USER_SPACE];

/// Shorter than the wait before the late restore.
const LONG_TTL_MS: u64 = 20 * 86_400_000;

pub struct Keys;

impl Kind for Keys {
    fn names(&self) -> &'static [&'static str] {
        &["keys"]
    }

    fn write<'a>(&'a self, to: &'a Installation, round: u64) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            if round == 0 {
                to.create("/v1/spaces", &json!({"name": USER_SPACE})).await;
                for _ in to.node_ids() {
                    send_until(
                        || to.request(&format!("GET /v1/spaces/{USER_SPACE}/kv")),
                        |status| status == 200,
                    )
                    .await;
                }
            }
            let put = async |space: &str, key: String, query: String| {
                let value = content(&format!("{space} {key} {round}"), 300);
                to.send(&format!("PUT /v1/spaces/{space}/kv/{key}{query}"), value.clone()).await;
                (format!("{space} {key}"), value.into_bytes())
            };
            let puts = SPACES.into_iter().flat_map(|space| {
                let plain =
                    (0..5).map(|number| format!("kept/{round}/{number}")).chain(["kept/latest".to_owned()]);
                let expiring = (format!("kept/{round}/expiring"), format!("?ttl={LONG_TTL_MS}"));
                plain
                    .map(|key| (key, String::new()))
                    .chain([expiring])
                    .map(|(key, query)| put(space, key, query))
            });
            let mut items = join_all(puts).await;
            to.send(&format!("PUT /v1/kv/brief/{round}?ttl=1000"), "").await;
            items.push(take_number(to, round + 1).await);
            items
        })
    }

    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            until("keys with a short TTL expire", async || {
                list(&from.get_json("/v1/kv?prefix=brief/").await["keys"]).is_empty()
            })
            .await;
            let mut items = Items::new();
            for space in SPACES {
                let page = from.get_json(&format!("/v1/spaces/{space}/kv?prefix=kept/&limit=1000")).await;
                assert!(page["cursor"].is_null(), "one page has all keys");
                let keys = list(&page["keys"]).iter();
                items.extend(
                    keys.map(|it| (format!("{space} {}", text(&it["key"])), text(&it["value"]).into())),
                );
            }
            items
        })
    }

    /// With the number goes the only trace of it but the sequence's counter.
    fn delete<'a>(&'a self, from: &'a Installation, round: u64) -> LocalBoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let keys = [format!("kept/{round}/0"), numbered_key(round + 1)];
            for key in &keys {
                from.delete(&format!("/v1/spaces/{USER_SPACE}/kv/{key}")).await;
            }
            keys.map(|key| format!("{USER_SPACE} {key}")).into()
        })
    }
}

fn numbered_key(number: u64) -> String {
    format!("kept/orders/{number:010}")
}

/// Takes the sequence's next number, which must be `number`.
async fn take_number(to: &Installation, number: u64) -> (String, Vec<u8>) {
    let (key, space) = (numbered_key(number), format!("/v1/spaces/{USER_SPACE}"));
    let value = content(&key, 40);
    until(&format!("the sequence has given out {number}"), async || {
        let taken =
            to.request(&format!("POST {space}/sequences/kept/orders/")).body(value.clone()).send().await;
        let (status, _) =
            send_until(|| to.request(&format!("GET {space}/kv/{key}")), |status| status < 500).await;
        assert!(
            status == 200 || !taken.is_ok_and(|it| it.status().is_success()),
            "the number is not {number}"
        );
        status == 200
    })
    .await;
    (format!("{USER_SPACE} {key}"), value.into_bytes())
}
