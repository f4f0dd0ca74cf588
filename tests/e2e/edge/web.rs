//! Sites on real nodes: atomic publishing and rollback.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};
use tests::{Cluster, Ports, Shape, eventually, http, run};

/// All nodes switch to a site's new version at once and never mix files of two versions. Rollback is one command, and an
/// invalid rule disables only that rule.
#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_published_as_a_whole() {
    let ports = Ports::take(4);
    let mut cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    for id in 1..=2 {
        crate::host::listeners::open(&mut cluster, id, "web", &ports.address(id as u16)).await;
    }
    let site = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| fs::write(site.path().join(name), text).expect("written");
    let (nodes, folder) =
        (cluster.seeds().join(","), site.path().to_str().expect("an ASCII path").to_owned());
    let web = async |words: &[&str]| {
        let done = run(["web"].iter().chain(words).chain(&["--nodes", &nodes]).copied()).await;
        (done.code(), String::from_utf8_lossy(&done.stdout).into_owned() + &done.stderr)
    };
    let shows = async |node: u16, path: &str| {
        let answer =
            http().get(format!("http://{}{path}", ports.address(node))).send().await.expect("answered");
        (answer.status().as_u16(), answer.text().await.expect("text"))
    };
    // Longer than a piece, so that it is put together again.
    let long = "0123456789".repeat(70_000);
    for version in ["one", "two"] {
        write("index.html", version);
        write("long.txt", &format!("{version}{long}"));
        let (code, output) = web(&["publish", &folder, "--host", "127.0.0.1"]).await;
        assert_eq!(code, Some(0), "{output}");
        for node in 1..=2 {
            eventually("the node shows the new site", || async {
                (shows(node, "/").await.1 == version).then_some(())
            })
            .await;
            assert_eq!(shows(node, "/long.txt").await, (200, format!("{version}{long}")));
        }
    }
    let (code, output) = web(&["back", "127.0.0.1"]).await;
    assert_eq!((code, output.as_str()), (Some(0), "127.0.0.1 shows version 3, which is 1 again\n"));
    eventually("the first site is back", || async { (shows(2, "/").await.1 == "one").then_some(()) }).await;
    write("_redirects", "/a\n/b /index.html 200\n");
    let (code, output) = web(&["publish", &folder, "--host", "127.0.0.1"]).await;
    assert!(code == Some(0) && output.contains("warning: _redirects, line 1: skipped"), "{output}");
    eventually("the other rule applies", || async { (shows(1, "/b").await.1 == "two").then_some(()) }).await;
    assert_eq!(shows(1, "/none").await.0, 404);
}

/// A cache that has only a file's date gets each new version, whether the publisher's clock was ahead, behind or standing still,
/// and also after `back`. A build that differs only in its dates is no version.
#[tokio::test(flavor = "multi_thread")]
async fn a_publishers_clock_cannot_pin_a_version() {
    let ports = Ports::take(2);
    let mut cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    crate::host::listeners::open(&mut cluster, 1, "web", &ports.address(1)).await;
    let (site, nodes) = (tempfile::tempdir().expect("a directory"), &cluster.seeds()[0]);
    let get = async |headers: &[(&str, &str)]| {
        let request = http().get(format!("http://{}/", ports.address(1)));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let answer = request.send().await.expect("answered");
        let date = answer.headers().get("last-modified").and_then(|date| date.to_str().ok());
        let (status, date) = (answer.status().as_u16(), date.unwrap_or_default().to_owned());
        (status, date, answer.text().await.expect("text"))
    };
    let web = async |command: &str, argument: &str| {
        let done = run(["web", command, argument, "--nodes", nodes]).await;
        assert_eq!(done.code(), Some(0), "{}", done.stderr);
        String::from_utf8_lossy(&done.stdout).into_owned()
    };
    let publish = async |text: &str, mtime: u64| {
        fs::write(site.path().join("index.html"), text).expect("written");
        let file = fs::File::open(site.path().join("index.html")).expect("it is there");
        file.set_modified(UNIX_EPOCH + Duration::from_secs(mtime)).expect("its time can be set");
        web("publish", site.path().to_str().expect("an ASCII path")).await
    };
    let mut cached: Vec<String> = Vec::new();
    // The year 2286, and twice 2001; then the second version again.
    let builds =
        [("a", Some(9_999_999_999)), ("b", Some(999_999_999)), ("c", Some(999_999_999)), ("b", None)];
    for (text, mtime) in builds {
        let output = match mtime {
            Some(mtime) => {
                publish(text, mtime).await;
                publish(text, mtime + 86_400).await
            }
            None => web("back", "*").await,
        };
        assert!(output.contains(&format!("* shows version {}, which ", cached.len() + 1)), "{output}");
        eventually("the node shows the version", || async { (get(&[]).await.2 == text).then_some(()) }).await;
        for old in &cached {
            assert_eq!(get(&[("if-modified-since", old)]).await.0, 200, "{text} since {old}");
            assert_eq!(get(&[("range", "bytes=0-0"), ("if-range", old)]).await.0, 200, "{text} since {old}");
        }
        let date = get(&[]).await.1;
        assert!(!date.contains("2286"), "{text}: {date}");
        assert_eq!(get(&[("if-modified-since", &date)]).await.0, 304);
        assert_eq!(get(&[("range", "bytes=0-0"), ("if-range", &date)]).await.0, 206);
        assert_eq!(get(&[("if-modified-since", "Mon, 01 Jan 2300 00:00:00 GMT")]).await.0, 304);
        cached.push(date);
    }
}

/// A published site proxies to the port that the operator has listed, but not to its node's API beside it, and a rule that leads
/// back to itself ends.
#[tokio::test(flavor = "multi_thread")]
async fn proxy_rules_reach_what_the_operator_allows() {
    let ports = Ports::take(2);
    let mut cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let (web, api) = (ports.address(1), cluster.seeds()[0].clone());
    cluster.node(1).set(&format!("services.web.proxy_allow={web}"));
    crate::host::listeners::open(&mut cluster, 1, "web", &web).await;
    let site = tempfile::tempdir().expect("a directory");
    let rules = format!(
        "/via/* http://{web}/:splat 200\n/api/* http://{api}/:splat 200\n/loop http://{web}/loop 200\n"
    );
    fs::write(site.path().join("_redirects"), rules).expect("written");
    fs::write(site.path().join("a b.txt"), "text").expect("written");
    let done = run(["web", "publish", site.path().to_str().expect("an ASCII path"), "--nodes", &api]).await;
    assert_eq!(done.code(), Some(0), "{}", done.stderr);
    let get = async |path: &str| {
        let answer = http().get(format!("http://{web}{path}")).send().await.expect("answered");
        (answer.status().as_u16(), answer.text().await.expect("text"))
    };
    eventually("the site is shown", || async { (get("/a%20b.txt").await.0 == 200).then_some(()) }).await;
    assert_eq!(get("/via/a%20b.txt").await, (200, "text".to_owned()));
    let (status, text) = get("/api/v1/web").await;
    assert!(status == 502 && text.contains("services.web.proxy_allow"), "{status} {text}");
    assert_eq!(get("/loop").await.0, 508);
}
