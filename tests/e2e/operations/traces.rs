//! Traces as a collector sees them: a request's path across nodes, and the fate of traces without a collector.

use crate::support::{Api, ClusterExt, ShapeExt, TcpServer, one_node, serve_http, until};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use tests::{Cluster, Ports, Shape, eventually, http, run};

/// The caller's span id.
const CALLER: [u8; 8] = [0xb7, 0xad, 0x6b, 0x71, 0x69, 0x20, 0x33, 0x31];

/// A span, and the node that reported it.
#[derive(Clone, Debug)]
struct Told {
    node: String,
    span: Span,
}

/// Takes spans on loopback for as long as the test runs.
struct Collector {
    server: TcpServer,
    told: Arc<Mutex<Vec<Told>>>,
}

/// The text under a name.
fn text(attributes: &[KeyValue], name: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == name)?;
    match found.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some(text.clone()),
        Value::IntValue(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Reads what a node posts.
async fn take(request: Request<Incoming>) -> Vec<Told> {
    assert_eq!((request.method().as_str(), request.uri().path()), ("POST", "/v1/traces"));
    assert_eq!(request.headers()["content-type"], "application/x-protobuf");
    let body = request.into_body().collect().await.expect("a whole body").to_bytes();
    let request = ExportTraceServiceRequest::decode(body).expect("what OTLP says");
    let mut received = Vec::new();
    for of_node in request.resource_spans {
        let about = of_node.resource.expect("it says who speaks").attributes;
        assert_eq!(text(&about, "service.name").as_deref(), Some("orders"));
        let node = text(&about, "service.instance.id").expect("a node");
        let spans = of_node.scope_spans.into_iter().flat_map(|scope| scope.spans);
        received.extend(spans.map(|span| Told { node: node.clone(), span }));
    }
    received
}

impl Collector {
    async fn start() -> Self {
        let told = Arc::<Mutex<Vec<Told>>>::default();
        let into = told.clone();
        let answer = move |request| {
            let into = into.clone();
            async move {
                let more = take(request).await;
                into.lock().expect("nothing panics under this lock").extend(more);
                Ok::<_, Infallible>(Response::new(Full::<Bytes>::default()))
            }
        };
        Self { server: TcpServer::start(move |stream| serve_http(stream, false, answer.clone())).await, told }
    }

    /// The spans from a write's commit up to the caller's span, for the trace whose id ends in `trace`; `None` while any is
    /// missing.
    fn way(&self, trace: u8) -> Option<Vec<Told>> {
        let exported = self.told.lock().expect("nothing panics under this lock");
        let spans: Vec<&Told> =
            exported.iter().filter(|exported| exported.span.trace_id[15] == trace).collect();
        let mut way = vec![(*spans.iter().find(|exported| exported.span.name == "commit")?).clone()];
        while way[way.len() - 1].span.parent_span_id != CALLER {
            let parent = &way[way.len() - 1].span.parent_span_id;
            way.push((*spans.iter().find(|exported| exported.span.span_id == *parent)?).clone());
        }
        Some(way)
    }
}

/// A request's headers for the trace of that last byte.
fn traceparent(trace: u8) -> String {
    format!("00-0af7651916cd43dd8448eb211c8031{trace:02x}-b7ad6b7169203331-01")
}

fn names(way: &[Told]) -> Vec<(&str, &str)> {
    way.iter().map(|exported| (exported.node.as_str(), exported.span.name.as_str())).collect()
}

/// A write through a follower is one trace, from the caller through that node to the leader's commit. So is a service's
/// write for its own callers. At a sampling rate of 0, requests without a trace are not traced.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_followed_to_its_leader() {
    let collector = Collector::start().await;
    let endpoint = format!("traces.endpoint=http://{}", collector.server.address);
    let cluster =
        Cluster::start(Shape::default().with(&[&endpoint, "traces.service=orders", "traces.share=0"])).await;
    let leader = cluster.leaders().await[&1];
    let follower = cluster.nodes().iter().find(|node| node.id() != leader).expect("there are others");
    let (leader, node) = (format!("n{leader}"), format!("n{}", follower.id()));

    let put = async |trace: Option<u8>, path: &str, body: &'static str| {
        let mut request = http().put(format!("http://{}{path}", follower.http())).body(body);
        if let Some(trace) = trace {
            request = request.header("traceparent", traceparent(trace)).header("tracestate", "shop=7");
        }
        let answer = request.send().await.expect("the node answers");
        assert!(answer.status().is_success(), "{path}: {}", answer.status());
    };
    put(None, "/v1/kv/untold", "x").await;
    put(Some(1), "/v1/kv/told", "x").await;
    let way = eventually("the whole way is told", async || collector.way(1)).await;
    let expected = [
        (leader.as_str(), "commit"),
        (&leader, "forwarded"),
        (&node, "other node"),
        (&node, "PUT /v1/kv/{key}"),
    ];
    assert_eq!(names(&way), expected);
    let [commit, forwarded, _, request] = &way[..] else { panic!("{way:?}") };
    assert!(forwarded.span.start_time_unix_nano <= commit.span.start_time_unix_nano);
    assert!(commit.span.end_time_unix_nano <= forwarded.span.end_time_unix_nano);
    assert!(way.iter().all(|exported| exported.span.trace_state == "shop=7"), "{way:?}");
    let attributes = ["http.request.method", "http.route", "http.response.status_code"];
    let attributes = attributes.map(|name| text(&request.span.attributes, name).unwrap_or_default());
    assert_eq!(attributes, ["PUT", "/v1/kv/{key}", "201"]);
    assert_eq!(text(&request.span.attributes, "flotilla.request_id").map(|id| id.len()), Some(32));

    put(Some(2), "/v1/registry/web/7", r#"{"address":"10.0.0.7","port":8080}"#).await;
    let way = eventually("what a service does is told", async || collector.way(2)).await;
    let (top, names) = (names(&way).pop(), names(&way));
    assert_eq!(top, Some((node.as_str(), "PUT /v1/registry/{service}/{instance}")), "{names:?}");
    let examined = run(["doctor", "--machine", "--set", &endpoint, "--output", "json"]).await;
    let found = String::from_utf8_lossy(&examined.stdout).into_owned();
    assert!(found.contains("127.0.0.1 takes them"), "{found}{}", examined.stderr);
    let exported = collector.told.lock().expect("nothing panicked").clone();
    assert!(exported.iter().all(|exported| [1, 2].contains(&exported.span.trace_id[15])), "{exported:?}");
}

/// Without a collector, requests are served as usual; traces are queued, dropped when the queue is full, and counted.
/// Shutdown does not wait for them.
#[tokio::test(flavor = "multi_thread")]
async fn requests_succeed_without_a_collector() {
    let settings =
        vec![format!("traces.endpoint=http://{}", Ports::take(1).address(0)), "traces.share=1".to_owned()];
    let mut cluster = Cluster::start(Shape { settings, ..one_node() }).await;
    let address = cluster.nodes()[0].http().to_owned();
    let count = async |outcome: &str| {
        Api::new(&address)
            .get("/metrics")
            .await
            .sample(&format!("flotilla_trace_spans_total{{outcome=\"{outcome}\"}} "))
    };
    assert_eq!((count("sent").await, count("failed").await), (0, 0));
    // One that keeps its connections: there are many requests.
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().expect("a client");
    until("too many traces wait", async || {
        let get = |_| client.get(format!("http://{address}/v1/kv/absent")).send();
        let answers = stream::iter(0..1_000).map(get).buffer_unordered(16);
        answers.for_each(async |answer| assert_eq!(answer.expect("an answer").status(), 404)).await;
        count("dropped").await > 0
    })
    .await;
    cluster.api(1).send("PUT /v1/kv/k", "x").await.expect(201);
    assert_eq!(count("sent").await, 0);
    let node = cluster.node(1);
    assert!(node.stop().await.success(), "{}", node.log_end());
    assert!(node.log().contains("traces do not reach their collector"), "{}", node.log_end());
}
