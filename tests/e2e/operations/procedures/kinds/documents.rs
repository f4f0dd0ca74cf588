//! The kinds of data that a service keeps in keys and serves as JSON documents. Each round adds one.

use super::kind::{Items, Kind};
use crate::operations::procedures::installation::{Installation, send_until};
use crate::support::until_some;
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};

pub const SCHEDULES: Documents = Documents {
    names: &["schedules"],
    write: "PUT /v1/schedule/NAME",
    body: |_, mark| json!({"when": {"every_ms": 365 * 86_400_000_u64}, "do": {"message": {"topic": "ticks", "payload": mark}}}),
    read: "GET /v1/schedule/NAME",
    mark: |round| json!(format!("tick {round}")),
    mark_pointer: "/schedule/do/message/payload",
};

pub const BATCHES: Documents = Documents {
    names: &["batches"],
    write: "PUT /v1/mapreduce/jobs/NAME",
    body: |_, mark| json!({"map": "lines", "input": ["/in"], "output": mark}),
    read: "GET /v1/mapreduce/jobs/NAME",
    mark: |round| json!(format!("/out/{round}")),
    mark_pointer: "/job/output",
};

pub const STREAMS: Documents = Documents {
    names: &["streams"],
    write: "POST /v1/stream/jobs",
    body: |name, mark| json!({"name": name, "source": {"keys": "in/"}, "aggregate": {"n": "count"}, "sink": {"keys": mark}}),
    read: "GET /v1/stream/jobs/NAME",
    mark: |round| json!(format!("out/{round}/")),
    mark_pointer: "/description/sink/keys",
};

pub const SUBSCRIPTIONS: Documents = Documents {
    names: &["subscriptions"],
    write: "PUT /v1/pubsub/settings/NAME",
    body: |_, mark| json!({"count_max": mark}),
    read: "GET /v1/pubsub/settings/NAME",
    mark: |round| json!(1_000 + round),
    mark_pointer: "/count_max",
};

/// Nothing connects to them: their pool has no health check and gets no request.
pub const UPSTREAMS: [&str; 4] = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:4"];

pub const ROUTES: Documents = Documents {
    names: &["routes"],
    write: "PUT /v1/balancer",
    body: |_, mark| {
        let backends = Value::from_iter(UPSTREAMS.map(|address| (address, 1)));
        json!({"routes": [{"pool": "api", "path": mark}], "pools": {"api": {"backends": backends}}})
    },
    read: "GET /v1/balancer",
    mark: |round| json!(format!("/v{round}")),
    mark_pointer: "/routes/0/path",
};

pub struct Documents {
    names: &'static [&'static str],
    /// In both requests, `NAME` stands for the round's document. If `read` lacks it, each round replaces the only document.
    write: &'static str,
    read: &'static str,
    /// From the document's name and its mark.
    body: fn(&str, &Value) -> Value,
    /// What distinguishes a round's document, and where the response to `read` has it.
    mark: fn(u64) -> Value,
    mark_pointer: &'static str,
}

impl Documents {
    fn name(&self, round: u64) -> String {
        format!("round-{}", if self.read.contains("NAME") { round } else { 0 })
    }

    async fn read_mark(&self, from: &Installation, name: &str) -> Option<Value> {
        let request = || from.request(&self.read.replace("NAME", name));
        let (_, body) = send_until(request, |status| status == 200 || status == 404).await;
        serde_json::from_slice::<Value>(&body).expect("JSON").pointer(self.mark_pointer).cloned()
    }
}

impl Kind for Documents {
    fn names(&self) -> &'static [&'static str] {
        self.names
    }

    fn write<'a>(&'a self, to: &'a Installation, round: u64) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let (name, mark) = (self.name(round), (self.mark)(round));
            // Not all of these requests are safe to repeat, so the document decides.
            until_some(&format!("{} has stored {name}", self.write), async || {
                let request =
                    to.request(&self.write.replace("NAME", &name)).header("content-type", "application/json");
                request.body((self.body)(&name, &mark).to_string()).send().await.ok()?;
                (self.read_mark(to, &name).await? == mark).then_some(())
            })
            .await;
            vec![(name, mark.to_string().into())]
        })
    }

    fn read<'a>(&'a self, from: &'a Installation) -> LocalBoxFuture<'a, Items> {
        Box::pin(async move {
            let mut items = Items::new();
            for name in (0..).map(|round| self.name(round)) {
                if items.last().is_some_and(|(last, _)| *last == name) {
                    break;
                }
                let Some(mark) = self.read_mark(from, &name).await else { break };
                items.push((name, mark.to_string().into()));
            }
            items
        })
    }
}
