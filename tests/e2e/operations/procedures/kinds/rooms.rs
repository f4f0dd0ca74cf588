//! A chat room, with a message for each round.

use super::kind::{Items, Kind, content, list};
use crate::operations::procedures::installation::Installation;
use crate::support::WebSocket;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::LocalBoxFuture;
use serde_json::json;

pub struct Rooms;

impl Kind for Rooms {
    fn names(&self) -> &'static [&'static str] {
        &["rooms"]
    }

    fn write<'a>(&'a self, to: &'a Installation, round: u64) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let nick = format!("user{round}");
            let text = format!("{nick} says {}", content(&nick, 40));
            // The socket does not retry, so a write shows first that the cluster takes data.
            to.send("PUT /v1/kv/chatting", "").await;
            let mut socket =
                WebSocket::open_with_token(&to.cluster.seeds()[0], "/v1/chat/socket", &to.credentials.token)
                    .await;
            socket.send_json(json!({"do": "hello", "nick": nick})).await;
            socket.send_json(json!({"do": "join", "room": "lobby"})).await;
            socket.send_json(json!({"do": "say", "room": "lobby", "text": text})).await;
            socket.json_with("said").await;
            vec![(nick, text.into())]
        })
    }

    /// Reads the keys that hold the texts: a user who joins takes a name, which full nodes refuse.
    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let page = from.get_json("/v1/spaces/chat/kv?limit=1000").await;
            let messages = list(&page["keys"]).iter().filter_map(|key| {
                let text = String::from_utf8(STANDARD.decode(key["value"].as_str()?).ok()?).ok()?;
                Some((text.split_once(" says ")?.0.to_owned(), text.into()))
            });
            messages.collect()
        })
    }
}
