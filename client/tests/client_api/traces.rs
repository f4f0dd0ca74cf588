//! Trace context propagation in requests.

use crate::network::Network;
use flotilla_client::{
    Client, Config, Operation, Request, Response, TraceContext, Transport, TransportError,
};
use futures_util::future::BoxFuture;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A simulated cluster that records the trace context of each traced request.
#[derive(Debug)]
struct Noting {
    network: Network,
    heard: Mutex<Vec<TraceContext>>,
}

impl Transport for Noting {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        self.network.send(request)
    }

    fn send_traced<'a>(
        &'a self,
        request: Request<'a>,
        trace: TraceContext,
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        self.heard.lock().expect("nothing panics under this lock").push(trace);
        self.send(request)
    }
}

impl Noting {
    async fn connect() -> (Client, Arc<Self>) {
        let noting = Self { network: Network::new(1, Default::default()), heard: Mutex::default() };
        let noting = Arc::new(noting);
        let client = noting.network.builder(Config::default()).transport(noting.clone()).connect().await;
        (client.expect("a calm network answers"), noting)
    }

    fn heard(&self) -> Vec<TraceContext> {
        std::mem::take(&mut self.heard.lock().expect("nothing panics under this lock"))
    }
}

fn trace(number: u8, flags: &str) -> TraceContext {
    let text = format!("00-0af7651916cd43dd8448eb211c8031{number:02x}-b7ad6b7169203331-{flags}");
    text.parse().expect("a context")
}

/// A call belongs to its client's trace, else to its task's trace, else to none.
#[tokio::test(start_paused = true)]
async fn calls_are_parts_of_traces() {
    let (client, noting) = Noting::connect().await;
    client.put("k", "v").await.unwrap();
    assert_eq!(noting.heard(), []);
    let (explicit, of_task) = (trace(1, "01").with_state("a=1"), trace(2, "01"));
    let traced = client.with_trace(explicit.clone());
    traced.put("k", "v").await.unwrap();
    traced.space("other").get("k").await.unwrap();
    assert_eq!(noting.heard(), [explicit.clone(), explicit.clone()]);
    traces::with_trace_context(of_task.clone(), async {
        client.get("k").await.unwrap();
        traced.get("k").await.unwrap();
    })
    .await;
    assert_eq!(noting.heard(), [of_task, explicit]);
}

/// A client's trace covers a lease's grant, but no later request for the lease.
#[tokio::test(start_paused = true)]
async fn a_lease_outlives_its_trace() {
    let (client, noting) = Noting::connect().await;
    let granting = trace(1, "01");
    let lease = client.with_trace(granting.clone()).lease(Duration::from_secs(10)).await.unwrap();
    assert_eq!(noting.heard(), [granting]);
    lease.revoke().await.unwrap();
    assert_eq!(noting.heard(), []);
}

/// A batch carries the trace of its first sampled call.
#[tokio::test(start_paused = true)]
async fn a_batch_has_one_trace() {
    let (client, noting) = Noting::connect().await;
    let put = |client: Client| async move { client.put("k", "v").await.unwrap() };
    let [silent, first, second] = [trace(1, "00"), trace(2, "01"), trace(3, "01")];
    let with = |trace: &TraceContext| put(client.with_trace(trace.clone()));
    tokio::join!(put(client.clone()), with(&silent), with(&first), with(&second));
    assert_eq!(noting.heard(), [first]);
    let operation = Operation::put("k", "v", Default::default());
    client.with_trace(silent.clone()).batch([operation]).await.remove(0).unwrap();
    assert_eq!(noting.heard(), [silent]);
}
