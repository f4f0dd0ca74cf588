//! Sends the requests of `operations.txt`, whose first lines describe its format, each in its own protocol.

use super::{AllServicesNode, text};
use crate::support::kafka::{
    EncodedFields, RawClient, batch, consumer_join_request, fetch_request, produce_request,
};
use crate::support::s3::S3Key;
use crate::support::zookeeper::{self, ZooKeeperConnection};
use crate::support::{Api, Reply, exchange};
use bytes::Buf;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tests::eventually;
use zookeeper_wire::{ErrorCode, Response, create_mode};

const TABLE: &str = include_str!("../operations.txt");

/// Kafka's errors for a topic, a group, the cluster and a transactional id that a client may not use.
const AUTHORIZATION_FAILED: [i16; 4] = [29, 30, 31, 53];

/// Kafka's errors while a coordinator starts.
const COORDINATOR_NOT_READY: [i16; 3] = [14, 15, 16];

/// Ends the names of the callers that have scopes per service.
const PER_SERVICE: &str = "-each";

/// Whether a request was allowed; or a response that shows neither.
type Verdict = Result<bool, String>;

struct TestCaller {
    name: String,
    token: String,
    s3_key: S3Key,
}

/// The open ports that have no section, and the requests that the node decides otherwise than the table.
pub(super) async fn find_mismatches(matrix: &AllServicesNode) -> Vec<String> {
    let open_ports = matrix.doors.iter().filter(|port| port["state"] == "running");
    let headings = open_ports.map(|port| format!("[{} {} ", text(&port["service"]), text(&port["name"])));
    let missing = headings.filter(|heading| !TABLE.contains(heading));
    let mut mismatches = Vec::from_iter(missing.map(|heading| format!("add to operations.txt: {heading}…]")));
    let callers = create_callers(matrix).await;
    create_resources(&matrix.node.api(1)).await;
    let time = matrix.node.client_as(&matrix.node.admin).await.time().await.expect("the cluster's time");
    let now_ms = time.agreed_unix_ms().cast_signed();
    let (mut address, mut protocol) = ("", "");
    for (number, line) in TABLE.lines().enumerate().filter(|(_, it)| !it.is_empty() && !it.starts_with('#')) {
        if let Some(heading) = line.strip_prefix('[') {
            (address, protocol) = match Vec::from_iter(heading.trim_end_matches(']').split(' '))[..] {
                ["node", _, protocol] => (matrix.node.cluster.nodes()[0].http(), protocol),
                [service, port, protocol] => (text(&matrix.door(service, port)["listen"]), protocol),
                _ => panic!("not a heading: {line}"),
            };
            continue;
        }
        let (roles, request) = line.split_once(' ').expect("roles and a request");
        let check = async |caller: &TestCaller, scope: &str| {
            let request =
                request.trim().replace("$S", scope).replace("$N", &format!("{}{number}", caller.name));
            let request = request.replace("$T", &format!("operations-{}", caller.name));
            let role =
                caller.name.strip_prefix("scoped-").filter(|_| scope == "mine").unwrap_or(&caller.name);
            let expected = roles.split(',').any(|allowed| allowed == role.trim_end_matches(PER_SERVICE));
            let verdict = send(protocol, address, caller, &request, now_ms).await;
            (verdict != Ok(expected))
                .then(|| format!("{protocol} {request} as {}: allowed is {verdict:?}", caller.name))
        };
        let inside = callers.iter().map(|caller| check(caller, "mine"));
        let scoped =
            callers.iter().filter(|caller| caller.name.starts_with("scoped-") && request.contains("$S"));
        // A scope for Redis includes its channels.
        let is_redis = address == text(&matrix.door("redis", "redis")["listen"]);
        let scoped = scoped.filter(|caller| !(is_redis && caller.name.ends_with(PER_SERVICE)));
        let checks = inside.chain(scoped.map(|caller| check(caller, "else")));
        mismatches.extend(join_all(checks).await.into_iter().flatten());
    }
    mismatches
}

async fn create_callers(matrix: &AllServicesNode) -> Vec<TestCaller> {
    let with_ports = matrix.doors.iter().map(|port| text(&port["service"]));
    let (services, keys) =
        (Vec::from_iter(with_ports.chain(["files", "topics"])), ["topics/mine", "files/mine"]);
    let for_senders = ["topics", "kafka", "pubsub", "graphite", "statsd"];
    let per_service = |role: &str, scopes: &str| {
        let scopes = format!("topics:R:mine* channels:R:mine* {scopes}").replace('R', role);
        json!({"scopes": Vec::from_iter(scopes.split(' '))})
    };
    let all = "files:R:mine chat:R consul:R etcd:R graphite:R redis:R sample:R statsd:R zookeeper:R";
    let limited = [
        ("scoped-read-each", per_service("read", all)),
        ("scoped-write-each", per_service("write", &format!("{all} logs:send"))),
        ("scoped-send-each", per_service("send", "graphite:R statsd:R lab:write")),
        ("scoped-append-each", per_service("append", "files:R:mine lab:write")),
        ("scoped-read", json!({"role": "read", "keys": keys, "services": services})),
        ("scoped-write", json!({"role": "write", "keys": keys, "services": services})),
        ("scoped-send", json!({"role": "send", "keys": ["topics/mine"], "services": for_senders})),
        ("scoped-append", json!({"role": "append", "keys": keys})),
        ("other-service", json!({"role": "write", "services": ["lab"]})),
    ];
    let unlimited = ["read", "write", "send", "append", "backup"].map(|role| (role, json!({"role": role})));
    let mut callers = Vec::new();
    for (name, mut description) in unlimited.into_iter().chain(limited) {
        description["name"] = format!("operations-{name}").into();
        let created = matrix.node.admin_json(1, "POST /v1/tokens?s3=true", &description.to_string()).await;
        let [token, id, secret] =
            [&created["token"], &created["s3"]["access_key_id"], &created["s3"]["secret_access_key"]]
                .map(|field: &Value| text(field).to_owned());
        matrix.node.await_status(1, &token, "/v1/cluster", 200).await;
        callers.push(TestCaller { name: name.to_owned(), token, s3_key: S3Key { id, secret } });
    }
    callers
}

async fn create_resources(admin: &Api) {
    for scope in ["mine", "else"] {
        let compacted =
            json!({"name": format!("{scope}-compacted"), "config": {"cleanup.policy": "compact"}});
        for topic in [json!({"name": scope}), compacted] {
            admin.retry("POST /v1/topics", topic.to_string().as_str()).await;
        }
        admin.retry(&format!("PUT /v1/files/{scope}/old"), "old").await;
    }
}

async fn send(protocol: &str, address: &str, caller: &TestCaller, request: &str, now_ms: i64) -> Verdict {
    let mut words = request.splitn(3, ' ');
    let [verb, target, body] = [(); 3].map(|()| words.next().unwrap_or_default());
    match protocol {
        "http" => http_verdict(
            &Api::new(address).with_token(&caller.token).send(&format!("{verb} {target}"), body).await,
        ),
        "s3" => {
            let request = caller.s3_key.request(verb.parse().expect("a method"), address, target, now_ms);
            let request = request.header("content-length", body.len()).body(body.to_owned());
            http_verdict(&Reply::fetch(request).await)
        }
        "lines" => {
            let lines = format!("auth {}\r\n{request}\r\n", caller.token);
            let reply = exchange(address, lines).await.expect("the port is open");
            let is_refused = ["may not", "WRONGPASS", "NOPERM"].iter().any(|word| reply.contains(word));
            if !is_refused && reply.contains("ERR") { Err(reply) } else { Ok(!is_refused) }
        }
        "kafka" => {
            let attempt =
                async || match kafka_error_code(address, &caller.token, verb, target, body, now_ms).await {
                    Some(code) if COORDINATOR_NOT_READY.contains(&code) => None,
                    code => Some(code.is_some_and(|code| !AUTHORIZATION_FAILED.contains(&code))),
                };
            Ok(eventually("the coordinator is ready", attempt).await)
        }
        "zookeeper" => zookeeper_verdict(address, &caller.token, verb, target).await,
        _ => panic!("unknown protocol: {protocol}"),
    }
}

async fn zookeeper_verdict(address: &str, token: &str, name: &str, path: &str) -> Verdict {
    let request = match name {
        "getData" => zookeeper::get(path, false),
        "create" => zookeeper::create(path, "", create_mode::PERSISTENT),
        "setData" => zookeeper::set(path, "", -1),
        "multi" => zookeeper::multi(vec![zookeeper::set(path, "", -1)]),
        _ => panic!("unknown request: {name}"),
    };
    let mut connection = ZooKeeperConnection::open(address).await;
    let result = match connection.result(zookeeper::auth("token", token)).await {
        Ok(_) => connection.result(request).await,
        refused => refused,
    };
    let code =
        if let Ok(Response::Multi(results)) = &result { results[0].clone().err() } else { result.err() };
    match code {
        None => Ok(true),
        Some(ErrorCode::AUTH_FAILED | ErrorCode::NO_AUTH) => Ok(false),
        Some(code) => Err(code.to_string()),
    }
}

fn http_verdict(reply: &Reply) -> Verdict {
    match reply.status {
        403 => Ok(false),
        200..300 | 404 | 409 => Ok(true),
        _ => Err(reply.text()),
    }
}

/// `None` if the broker refuses the token or closes the connection.
pub(super) async fn kafka_error_code(
    address: &str,
    token: &str,
    api: &str,
    name: &str,
    group: &str,
    now_ms: i64,
) -> Option<i16> {
    let mut client = RawClient::authenticate(address, token).await.ok()?;
    let (fields, timeout_ms) = (EncodedFields::default(), 60_000);
    // The sizes of the start of an array with one topic, and with one partition in it.
    let (topic, partition) = (6 + name.len(), 14 + name.len());
    let (key, version, body, error_at) = match api {
        "Metadata" => return Some(client.try_metadata(&[name]).await?.topics[0].1),
        "Produce" => (0, 3, produce_request(name, -1, timeout_ms, &batch(b"text", 1, now_ms)), partition),
        "Fetch" => (1, 4, fetch_request(name, [0, 0, 1], &[(0, 1)]), 4 + partition),
        "ListOffsets" => (2, 1, fields.i32(-1).topic(name, 1).i32(0).i64(-1), partition),
        "OffsetCommit" => {
            let group = fields.string(group).i32(-1).string("").i64(-1);
            (8, 2, group.topic(name, 1).i32(0).i64(0).string(""), partition)
        }
        "DescribeGroups" => (15, 0, fields.i32(1).string(name), 4),
        "CreateTopics" => (19, 0, fields.topic(name, 1).i16(1).i32(0).i32(0).i32(timeout_ms), topic),
        "DeleteTopics" => (20, 0, fields.i32(1).string(name).i32(timeout_ms), topic),
        "DeleteRecords" => (21, 0, fields.topic(name, 1).i32(0).i64(0).i32(timeout_ms), 12 + partition),
        "InitProducerId" => (22, 0, fields.string(name).i32(timeout_ms), 4),
        "DescribeConfigs" => (32, 0, fields.i32(1).raw(&[2]).string(name).i32(-1), 8),
        "AlterConfigs" => (33, 0, fields.i32(1).raw(&[2]).string(name).i32(0).raw(&[1]), 8),
        "CreatePartitions" => (37, 0, fields.topic(name, 2).i32(-1).i32(timeout_ms).raw(&[1]), 4 + topic),
        "ConsumerGroupHeartbeat" => (68, 0, consumer_join_request(group, "", name), 5),
        "DeleteGroups" => (42, 0, fields.i32(1).string(name), 4 + topic),
        _ => panic!("unknown API: {api}"),
    };
    client.send(&body.frame(key, version, 7)).await;
    Some(client.next_frame().await?.split_off(4 + error_at).get_i16())
}
