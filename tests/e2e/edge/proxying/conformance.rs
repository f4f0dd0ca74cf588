//! Ordinary and malformed messages, with the outcome that nginx 1.22 and HAProxy 2.6 give them.
//!
//! Each line of `cases.jsonl` is one case:
//!
//! | Field | Meaning |
//! |---|---|
//! | `http1`, or `http2` with `data` and `trailers` | the request |
//! | `backend` | the backend's response, by default a 200; a final `$` closes the connection |
//! | `agreed` | the transcript of both other proxies; missing where they differ from each other |
//! | `ours` | the balancer's transcript, if it is not `agreed` |
//! | `why` | the reason for a deviation from `agreed` |

use super::peers::TestBalancer;
use super::transcript::Recorder;
use serde_json::{Value, json};
use tests::{Ports, eventually};
use tokio::net::TcpStream;
use tokio::process::Command;

fn cases() -> impl Iterator<Item = Value> {
    include_str!("cases.jsonl").lines().map(|line| serde_json::from_str(line).expect("each line is JSON"))
}

/// The balancer treats each case as nginx and HAProxy both do, unless the table gives a reason.
#[tokio::test(flavor = "multi_thread")]
async fn outcomes_match_nginx_and_haproxy() {
    let (front, recorder) = (TestBalancer::start().await, Recorder::start().await);
    let pool = json!({"backends": {&recorder.backend.address: 1}});
    front.configure(json!({"routes": [{"pool": "p"}], "pools": {"p": pool}})).await;
    let mut differences = Vec::new();
    for case in cases() {
        let is_deviation = case.get("agreed").is_some() && case.get("ours").is_some();
        assert_eq!(case.get("why").is_some(), is_deviation, "{case}");
        let transcript = recorder.run(&front.address, &case).await;
        if *case.get("ours").unwrap_or(&case["agreed"]) != transcript {
            differences.push(format!("{case}\n  got {transcript:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The table states what nginx and HAProxy do.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nginx 1.22 and HAProxy 2.6"]
async fn the_table_matches_the_real_programs() {
    let (directory, ports) = (tempfile::tempdir().expect("a directory"), Ports::take(3));
    let (recorder, folder) = (Recorder::start().await, directory.path().display());
    let (backend, [nginx, nginx_http2, haproxy]) =
        (&recorder.backend.address, [0, 1, 2].map(|at| ports.address(at)));
    let nginx_config = format!(
        "daemon off; master_process off; pid {folder}/pid; error_log {folder}/log; events {{}}
        http {{
            access_log off; client_body_temp_path {folder}/body; proxy_temp_path {folder}/proxy;
            server {{
                listen {nginx}; listen {nginx_http2} http2;
                location / {{
                    proxy_pass http://{backend}; proxy_http_version 1.1; proxy_set_header Host $http_host; proxy_buffering off;
                }}
            }}
        }}"
    );
    let haproxy_config = format!(
        "global\n maxconn 100\nlisten p\n mode http\n timeout connect 5s\n timeout client 5s\n timeout server 5s
        bind {haproxy}\n server s {backend}\n"
    );
    let _programs =
        [("nginx", "-c", nginx_config), ("haproxy", "-f", haproxy_config)].map(|(program, flag, config)| {
            let path = directory.path().join(program);
            std::fs::write(&path, config).expect("the directory can be written");
            Command::new(program)
                .arg(flag)
                .arg(path)
                .kill_on_drop(true)
                .spawn()
                .expect("the program is installed")
        });
    for address in [&nginx, &nginx_http2, &haproxy] {
        eventually("the proxy listens", async || TcpStream::connect(address).await.ok()).await;
    }
    let mut differences = Vec::new();
    for case in cases().filter(|case| case.get("agreed").is_some()) {
        for proxy in [if case.get("http2").is_some() { &nginx_http2 } else { &nginx }, &haproxy] {
            let transcript = recorder.run(proxy, &case).await;
            if case["agreed"] != transcript {
                differences.push(format!("{case}\n  {proxy} gave {transcript:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
