//! The permission matrix: every route, console page and listener of a node against every kind of caller.
//!
//! The node says what it serves: `/openapi.json` comes from the route table of its own API, `/v1/services/routes` from the
//! services' routers, and `/v1/services` lists the listeners. `permissions.txt` says who may use each, and `operations.txt` what a
//! token may do there.

mod applications;
mod operations;

use crate::support::kafka::RawClient;
use crate::support::permission_table::{Case, Endpoint, cases, example_path};
use crate::support::zookeeper::{self, ZooKeeperConnection};
use crate::support::{SecuredCluster, exchange};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use reqwest::header::{ALLOW, CONTENT_TYPE};
use reqwest::{Method, Response};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tests::http;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// How long a closed port must stay silent, where the system does not refuse the request at once.
const SILENCE: Duration = Duration::from_millis(200);

/// The service of the callers `service` and `full` in sections that belong to no service.
const UNRELATED_SERVICE: &str = "chat";

/// A DNS query for the address of `a.`, with the length that precedes it over TCP.
const DNS_QUERY: &[u8] = b"\0\x13\0\x01\0\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";

/// One node that runs every service and requires tokens.
struct AllServicesNode {
    node: SecuredCluster,
    /// By the tokens' names.
    tokens: BTreeMap<String, String>,
    /// Each listener's entry in `/v1/services`.
    doors: Vec<Value>,
}

/// Every route, page and listener has a decision in the table, and the node decides that way for every caller.
#[tokio::test(flavor = "multi_thread")]
async fn every_endpoint_follows_the_permission_table() {
    let (matrix, cases) = (AllServicesNode::start().await, cases());
    let served = matrix.served_endpoints().await;
    let decided: BTreeSet<Endpoint> = cases.iter().map(|case| case.endpoint.clone()).collect_set();
    let undecided: Vec<_> = served.difference(&decided).collect();
    let obsolete: Vec<_> = decided.difference(&served).collect();
    assert!(
        undecided.is_empty() && obsolete.is_empty(),
        "add to permissions.txt: {undecided:#?}\nremove from permissions.txt: {obsolete:#?}"
    );
    let mut mismatches = Vec::new();
    for case in &cases {
        let results = join_all(case.expected.iter().map(|(caller, _)| matrix.result(case, caller))).await;
        for ((caller, expected), result) in case.expected.iter().zip(results) {
            if *expected != result {
                mismatches.push(format!(
                    "{:?} {} as {caller}: {result}, not {expected}",
                    case.endpoint, case.target
                ));
            }
        }
    }
    mismatches.extend(operations::find_mismatches(&matrix).await);
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    commands_report_what_tokens_reach(&matrix.node).await;
    applications::check_isolation(&matrix).await;
}

/// `token create` warns of the limits that no route or port honours, and `token list` leaves them out.
async fn commands_report_what_tokens_reach(node: &SecuredCluster) {
    let services = "--service redis --service work --service syslog";
    let created =
        node.cli().expect(0, &format!("token create idle --role read --keys files/a {services}")).await;
    for warning in [
        "redis has no effect: it needs the role write",
        "work has no effect: it also needs --keys '*'",
        "syslog has no effect: its protocol carries no token",
        "this token reaches nothing",
    ] {
        assert!(created.stderr.contains(warning), "{}", created.stderr);
    }
    let list = node.cli().text("token list").await;
    let words = Vec::from_iter(list.split_whitespace()).join(" ");
    for row in [
        "idle read none none none none",
        "space write app none none none",
        "service-pubsub write none pubsub none all",
        "send send none logs metrics graphite statsd topics kafka pubsub none all",
        "scoped-append append none files s3 topics kafka pubsub mine mine",
    ] {
        assert!(words.contains(row), "{row}: {list}");
    }
}

impl AllServicesNode {
    async fn start() -> Self {
        let (node, mut services) = SecuredCluster::start_every_service().await;
        // It has no settings.
        services.push("certificates".to_owned());
        Self { tokens: create_tokens(&node, &services).await, doors: node.listeners().await, node }
    }

    async fn served_endpoints(&self) -> BTreeSet<Endpoint> {
        let mut served = BTreeSet::new();
        let api = self.node.admin_json(1, "GET /openapi.json", "").await;
        for (pattern, methods) in api["paths"].as_object().expect("paths") {
            // A service's operations have its name as their tag.
            let methods = methods.as_object().expect("methods").iter().filter(|(_, it)| it["tags"].is_null());
            served.extend(methods.map(|(method, _)| Endpoint::new("node", None, method, pattern)));
        }
        let table = self.node.admin_json(1, "GET /v1/services/routes", "").await;
        for route in table["routes"].as_array().expect("routes") {
            let (service, door, pattern) =
                (text(&route["service"]), route["door"].as_str(), text(&route["path"]));
            let methods = match door {
                Some(door) => self.methods_at_door(service, door, pattern).await,
                None => vec![text(&route["method"]).to_owned()],
            };
            served.extend(methods.iter().map(|method| Endpoint::new(service, door, method, pattern)));
        }
        for service in table["pages"].as_array().expect("pages").iter().map(text) {
            served.insert(Endpoint::new(service, None, "PAGE", &format!("/{service}")));
        }
        let door = |door: &Value| Endpoint::new(text(&door["service"]), None, "DOOR", text(&door["name"]));
        served.extend(self.doors.iter().map(door));
        served
    }

    /// The methods of a route at an HTTP listener, from its rejection of an unsupported one. `GET` includes `HEAD`.
    async fn methods_at_door(&self, service: &str, door: &str, pattern: &str) -> Vec<String> {
        let url = format!("http://{}{}", text(&self.door(service, door)["listen"]), example_path(pattern));
        let response = send(Method::TRACE, &url, Some(&self.node.admin), String::new()).await;
        let allowed = response.headers().get(ALLOW).map_or("ANY", |methods| methods.to_str().expect("text"));
        allowed.split(',').filter(|method| *method != "HEAD").map(str::to_owned).collect()
    }

    fn door(&self, service: &str, name: &str) -> &Value {
        self.doors.iter().find(|door| door["service"] == service && door["name"] == name).expect("a door")
    }

    fn token(&self, caller: &str, service: &str) -> Option<&str> {
        let name = match (caller, service) {
            ("none", _) => return None,
            ("service" | "full", "node" | "services") => format!("{caller}-{UNRELATED_SERVICE}"),
            ("service" | "full", _) => format!("{caller}-{service}"),
            _ => caller.to_owned(),
        };
        Some(&self.tokens[&name])
    }

    /// Sends the request of `case` as `caller`; the result is in the words of the table.
    async fn result(&self, case: &Case, caller: &str) -> &'static str {
        let Endpoint { service, door, method, pattern } = &case.endpoint;
        let token = self.token(caller, service);
        let method = match method.as_str() {
            "DOOR" => return door_result(self.door(service, pattern), &case.target, token).await,
            "PAGE" | "ANY" => Method::GET,
            method => Method::from_bytes(method.as_bytes()).expect("a method"),
        };
        let address = match door {
            Some(door) => text(&self.door(service, door)["listen"]),
            None => self.node.cluster.nodes()[0].http(),
        };
        // A body that no handler understands, so that an admin's request leaves the node as it is.
        let body =
            case.body.unwrap_or(if method == Method::PUT || method == Method::POST { "?" } else { "" });
        let url = format!("http://{address}{}", case.target.replace("$CALLER", caller));
        http_result(
            send(method, &url, token, body.replace("$ADMIN", &self.node.admin).replace("$EMPTY", "")).await,
        )
        .await
    }
}

async fn create_tokens(node: &SecuredCluster, services: &[String]) -> BTreeMap<String, String> {
    let mut descriptions = vec![
        json!({"name": "read", "role": "read"}),
        json!({"name": "write", "role": "write"}),
        json!({"name": "space", "role": "write", "keys": ["app"]}),
        json!({"name": "prefix", "role": "write", "keys": ["default/app/"]}),
        json!({"name": "console", "role": "write", "keys": ["*"], "services": ["console"]}),
        json!({"name": "backup", "role": "backup"}),
        json!({"name": "send", "role": "send"}),
        json!({"name": "append", "role": "append"}),
        json!({"name": "monitor", "role": "read", "services": ["cluster"]}),
    ];
    for service in services {
        descriptions.extend([
            json!({"name": format!("service-{service}"), "role": "write", "services": [service]}),
            json!({"name": format!("full-{service}"), "role": "write", "keys": ["*"], "services": [service, "console"]}),
        ]);
    }
    let invalid = format!("fl_write_{}", "0".repeat(64));
    let mut tokens =
        BTreeMap::from([("admin".to_owned(), node.admin.clone()), ("invalid".to_owned(), invalid)]);
    for description in descriptions {
        tokens.insert(text(&description["name"]).to_owned(), node.create_token(description).await);
    }
    tokens
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

async fn send(method: Method, url: &str, token: Option<&str>, body: String) -> Response {
    let request = http().request(method, url).header(CONTENT_TYPE, "application/json").body(body);
    let request = token.into_iter().fold(request, |request, token| request.bearer_auth(token));
    request.send().await.unwrap_or_else(|error| panic!("{url}: {error:?}"))
}

async fn http_result(response: Response) -> &'static str {
    let (status, body) =
        (response.status().as_u16(), async || response.text().await.expect("a whole answer"));
    match status {
        // Consul's own answer on its ACL paths, which only a caller with a valid token gets.
        401 => {
            if body().await.contains("ACL support disabled") {
                "ok"
            } else {
                "401"
            }
        }
        // etcd's answer to a request without credentials.
        400 if body().await.contains("user name is empty") => "401",
        403 => "403",
        405 => "405",
        _ => "ok",
    }
}

async fn door_result(door: &Value, protocol: &str, token: Option<&str>) -> &'static str {
    let address = text(&door["listen"]);
    let auth = token.map_or_else(String::new, |token| format!("auth {token}\r\n"));
    let (request, results): (String, &[(&str, &'static str)]) = match protocol {
        "http" => {
            return http_result(send(Method::GET, &format!("http://{address}/"), token, String::new()).await)
                .await;
        }
        "tcp" | "udp" => return if is_closed(door, protocol).await { "closed" } else { "ok" },
        "kafka" => {
            let authenticated = RawClient::authenticate(address, token.unwrap_or_default()).await;
            return if authenticated.is_ok() { "ok" } else { "401" };
        }
        "zookeeper" => {
            let mut connection = ZooKeeperConnection::open(address).await;
            let login = token.map_or_else(zookeeper::sync, |token| zookeeper::auth("token", token));
            return if connection.result(login).await.is_ok() { "ok" } else { "401" };
        }
        "lines" => (auth, &[("unauthorized: ", "401"), ("forbidden: ", "403"), ("", "ok")]),
        "redis" => (
            auth + "PING\r\n",
            &[("+OK\r\n+PONG", "ok"), ("+PONG", "ok"), ("-NOAUTH", "401"), ("-WRONGPASS", "401")],
        ),
        _ => panic!("unknown protocol: {protocol}"),
    };
    let answer = exchange(address, request).await.expect("the door is open");
    results.iter().find(|(start, _)| answer.starts_with(start)).map_or("no answer", |(_, result)| result)
}

/// Whether a listener that cannot ask for a token answers nothing, and reports why.
async fn is_closed(door: &Value, protocol: &str) -> bool {
    let address = text(&door["listen"]);
    let answer = async {
        if protocol == "tcp" {
            return Ok(exchange(address, [DNS_QUERY, b"\r\n\r\n"].concat()).await?.len());
        }
        let socket = UdpSocket::bind("127.0.0.1:0").await?;
        socket.connect(address).await?;
        socket.send(&DNS_QUERY[2..]).await?;
        socket.recv(&mut [0; 512]).await
    };
    let is_silent = !matches!(timeout(SILENCE, answer).await, Ok(Ok(1..)));
    is_silent && door["state"] == "failed" && text(&door["last_failure"]).contains("access.public")
}
