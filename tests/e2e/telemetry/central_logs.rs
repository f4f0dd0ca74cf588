//! Central logs through HTTP, Loki's push API, the console and `flotilla logs`, on three nodes that require tokens.

use crate::support::{ChildExt, NodeExt, Payload as _, Reply, SecuredCluster, ShapeExt, until, until_some};
use common::btree::CollectBTree;
use serde_json::{Value, json};
use tests::Shape;

/// Lines that one node has acknowledged are found through every interface of the others, once and as text.
#[tokio::test(flavor = "multi_thread")]
async fn logs_work_through_every_interface() {
    let settings = ["services.logs.record_own=true", "services.logs.sender_lines_per_second_max=100"];
    let mut nodes =
        SecuredCluster::start(Shape::default().with_fast_elections().with_few_shards().with(&settings)).await;
    tokio::join!(
        searches_select_and_page(&nodes),
        a_poller_gets_each_line_once(&nodes),
        text_stays_text(&nodes),
        bodies_are_decoded_or_refused(&nodes),
        a_long_line_spares_the_others(&nodes),
        a_flood_spares_other_senders(&nodes),
        nodes_store_their_own_log(&nodes),
    );
    a_follower_survives_its_nodes(&mut nodes).await;
}

async fn searches_select_and_page(nodes: &SecuredCluster) {
    let body = "order 1 paid\norder 2 timed out\n{\"level\":\"error\",\"host\":\"web-2\",\"msg\":\"order 3 timed out\"}";
    assert_eq!(
        nodes.admin_json(1, "POST /v1/logs?host=web-1&program=shop", body).await,
        json!({"accepted": 3})
    );
    let orders = async |arguments: &[&str]| {
        let printed = logs(nodes, &[&["--program", "shop"], arguments].concat()).await;
        String::from_iter(printed.lines().filter_map(|line| line.split_once(": order ")?.1.chars().next()))
    };
    assert_eq!(orders(&["--since", "1h"]).await, "123");
    assert_eq!(orders(&["TIMED out", "--", "-3"]).await, "2");
    assert_eq!(orders(&["--severity", "warn", "--from", "web-*"]).await, "3");
    assert_eq!(orders(&["--lines", "2"]).await, "23");
    assert_eq!(orders(&["--until", "1h"]).await, "");

    let empty = nodes.admin_json(2, "GET /v1/logs?program=shop&q=order+NOT+paid", "").await;
    assert!(empty["advice"].as_str().is_some_and(|advice| advice.contains("-word")), "{empty}");

    let first = nodes.admin_json(2, "GET /v1/logs?program=shop&limit=1", "").await;
    let cursor = first["cursor"].as_str().expect("a cursor");
    let rest = nodes.admin_json(3, &format!("GET /v1/logs?program=shop&cursor={cursor}"), "").await;
    assert_eq!(
        (&rest["lines"][0]["message"], &rest["is_complete"]),
        (&json!("order 2 timed out"), &json!(true))
    );
    for bad in ["?since=soon", "?limit=0", "?cursor=7", "/export?severity=loud"] {
        assert_eq!(send(nodes, &nodes.admin, &format!("GET /v1/logs{bad}"), "").await.0, 400, "{bad}");
    }
}

/// It keeps only the position of its last line. Each line is named after the day that it is dated.
async fn a_poller_gets_each_line_once(nodes: &SecuredCluster) {
    for (limit, first_days, sorted) in [(9, "357", "357"), (9, "735", "357"), (2, "573", "35")] {
        let (path, mut position) = (format!("/v1/logs?program=polled{first_days}"), String::new());
        let mut pages = Vec::new();
        for (node, days) in [(2, first_days), (3, "41"), (1, "8"), (2, "")] {
            for day in days.chars() {
                nodes
                    .admin_json(1, &format!("POST {path}"), &format!("2020-01-0{day}T00:00:00Z {day}"))
                    .await;
            }
            let poll = format!("GET {path}&since=2020-01-02&limit={limit}&cursor={position}");
            let (page, mut found) = (nodes.admin_json(node, &poll, "").await, String::new());
            for line in page["lines"].as_array().expect("lines") {
                found.extend(line["raw"].as_str().and_then(|raw| raw.chars().next_back()));
                position = line["position"].as_str().expect("a position").to_owned();
            }
            pages.push(found);
        }
        assert_eq!((pages[0].as_str(), pages.concat().as_str()), (sorted, "357418"), "{pages:?}");
    }
}

async fn text_stays_text(nodes: &SecuredCluster) {
    const TEXT: &str = "<b>\x1b[2J\u{202e}\nforged";
    let body = json!({"streams": [{"stream": {"app": "odd", "host": "a b", "zone": "eu"}, "values": [["1", TEXT]]}]});
    assert_eq!(push_to_loki(nodes, 0, &body).await.0, 204);
    let printed = logs(nodes, &["--program", "odd", "eu"]).await;
    assert_eq!(
        printed.split_once(' ').expect("a time").1,
        "a\\x20b odd info: <b>\\x1b[2J\\u{202e}\\nforged\n"
    );
    let exact = logs(nodes, &["--program", "odd", "--json"]).await;
    assert!(
        exact.is_ascii() && serde_json::from_str::<Value>(&exact).expect("JSON")["raw"] == TEXT,
        "{exact}"
    );

    let file = nodes.cluster.directory().join("export.txt");
    logs(nodes, &["--program", "odd", "--export", &file.display().to_string()]).await;
    assert_eq!(std::fs::read_to_string(&file).expect("the export"), printed);
    assert_eq!(
        send(nodes, &nodes.admin, "GET /v1/logs/export?program=odd", "").await,
        (200, printed.clone())
    );
    let failed = nodes
        .cli()
        .subcommand("logs")
        .run(&["--export", &file.display().to_string(), &"word".repeat(2_000)])
        .await;
    assert_eq!((failed.code(), std::fs::read_to_string(&file).expect("the old export")), (Some(1), printed));

    let (_, page) = send(nodes, &nodes.admin, "GET /logs?q=forged", "").await;
    assert!(page.contains("&lt;b&gt;\\x1b[2J\\u{202e}\\n<mark>forged</mark>"), "{page}");
}

/// The sender's token can do nothing else.
async fn bodies_are_decoded_or_refused(nodes: &SecuredCluster) {
    let token = nodes.create_token(json!({"name": "shipper", "role": "send"})).await;
    let utf16 = Vec::from_iter("\u{feff}cafe\u{301}\r\n".encode_utf16().flat_map(u16::to_le_bytes));
    for (content_type, status) in
        [("application/x-protobuf", 400), ("multipart/form-data; boundary=a", 415), ("text/plain", 200)]
    {
        let request = nodes.api_as(1, &token).request("POST /v1/logs?program=windows");
        let reply = Reply::fetch(request.header("content-type", content_type).body(utf16.clone())).await;
        assert_eq!(reply.status, status, "{reply:?}");
    }
    assert_eq!(logs(nodes, &["--program", "windows", "--raw", "caf\u{e9}"]).await, "cafe\u{301}\n");
    assert_eq!(send(nodes, &token, "GET /v1/logs", "").await.0, 403);
}

/// The request is then repeated at another node, as after a lost reply.
async fn a_long_line_spares_the_others(nodes: &SecuredCluster) {
    let long = "x".repeat(10 << 20);
    let values = json!([["1", "before"], ["2", long], ["3", "after"]]);
    let body = json!({"streams": [{"stream": {"app": "long", "host": "db-1"}, "values": values}]});
    for node in [0, 1] {
        let (status, reply) = push_to_loki(nodes, node, &body).await;
        assert!(
            status == 400 && reply.contains("refused 1 and stored 2 of the lines from long@db-1"),
            "{reply}"
        );
    }
    assert_eq!(logs(nodes, &["--program", "long", "--raw"]).await, "before\nafter\n");
    let token = nodes.create_token(json!({"name": "verbose", "role": "write"})).await;
    let (status, reply) = send(nodes, &token, "POST /v1/logs", &long).await;
    assert!(status == 413 && reply.contains("http@127.0.0.1 (verbose)"), "{reply}");
}

async fn a_flood_spares_other_senders(nodes: &SecuredCluster) {
    let flood = nodes.create_token(json!({"name": "flood", "role": "write"})).await;
    // This overdraws the sender's rate for many minutes.
    let line = "POST /v1/logs?program=noisy&host=h";
    assert_eq!(send(nodes, &flood, line, &"again\n".repeat(50_000)).await.0, 200);
    let refused = nodes.api_as(1, &flood).send(line, "one\ntwo").await;
    assert!(refused.status == 429 && refused.header("retry-after") != "1", "{refused:?}");
    assert!(refused.text().contains("noisy@h (flood)"));
    assert_eq!(send(nodes, &nodes.admin, line, "calm").await.0, 200);
    let senders = logs(nodes, &["--senders"]).await;
    let expected = ["flood", "50000", "2", "rate_limit=2"];
    assert!(senders.lines().any(|row| row.split_whitespace().eq(expected)), "{senders}");
    assert_eq!(logs(nodes, &["--program", "noisy", "--lines", "12000"]).await.lines().count(), 12_000);

    let mut reader = nodes.cli().subcommand("logs").spawn(&["--program", "noisy"]);
    drop(reader.stdout.take());
    let ended = reader.finish().await;
    assert!(ended.status.success() && ended.stderr.is_empty(), "a closed pipe is no error: {ended:?}");
}

async fn nodes_store_their_own_log(nodes: &SecuredCluster) {
    until_some("every node's own lines are stored", async || {
        let page = nodes.admin_json(1, "GET /v1/logs?program=flotilla", "").await;
        let lines = page["lines"].as_array()?;
        let unique = lines.iter().map(|line| (line["host"].as_str(), line["sent"].as_str())).collect_set();
        assert_eq!(unique.len(), lines.len(), "{page}");
        let hosts = unique.iter().filter_map(|(host, _)| *host).collect_set();
        hosts.into_iter().eq(["node-1", "node-2", "node-3"]).then_some(())
    })
    .await;
}

/// Each node dies in turn, so one of them is the follower's.
async fn a_follower_survives_its_nodes(nodes: &mut SecuredCluster) {
    let push = async |nodes: &SecuredCluster, node: u64, number: u64| {
        let line = json!({"seq": number}).to_string();
        until("a line is acknowledged", async || {
            let response = nodes.api(node).send("POST /v1/logs?program=count", &line).await;
            response.is_success()
        })
        .await;
        line
    };
    let first = push(nodes, 1, 0).await;
    let mut follower = nodes.cli().subcommand("logs").spawn(&["--follow", "--raw", "--program", "count"]);
    let mut lines = follower.stdout_lines();
    assert_eq!(lines.next().await, Some(first));
    for node in 1..=3 {
        nodes.cluster.node(node).kill().await;
        let pushed = push(nodes, node % 3 + 1, node).await;
        assert_eq!(lines.next().await, Some(pushed));
        nodes.cluster.node(node).start_and_wait().await;
    }
}

/// The status and body of node 1's response.
async fn send(nodes: &SecuredCluster, token: &str, line: &str, body: &str) -> (u16, String) {
    nodes.api_as(1, token).send(line, body).await.status_and_text()
}

/// Sends the token as a password, as most of Loki's clients do.
async fn push_to_loki(nodes: &SecuredCluster, node_index: usize, body: &Value) -> (u16, String) {
    let request = nodes.cluster.nodes()[node_index].api().request("POST /v1/logs/loki/api/v1/push");
    Reply::fetch(body.clone().attach(request.basic_auth("any", Some(&nodes.admin)))).await.status_and_text()
}

/// What `flotilla logs` prints; it must succeed.
async fn logs(nodes: &SecuredCluster, arguments: &[&str]) -> String {
    nodes.cli().subcommand("logs").text(arguments).await
}
