//! Sites over real nodes: published as a whole, and back.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};
use tests::{Cluster, Ports, Shape, eventually, http, run};

/// All nodes show a site from one moment on: never a file of one version beside one of another. The way back is one command, and a
/// mistake in a rule publishes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_published_as_a_whole() {
    let ports = Ports::take(4);
    let mut cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    for id in 1..=2 {
        crate::doors::open(&mut cluster, id, "web", &ports.address(id as u16)).await;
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
        let (code, said) = web(&["publish", &folder, "--host", "127.0.0.1"]).await;
        assert_eq!(code, Some(0), "{said}");
        for node in 1..=2 {
            eventually("the node shows the new site", || async {
                (shows(node, "/").await.1 == version).then_some(())
            })
            .await;
            assert_eq!(shows(node, "/long.txt").await, (200, format!("{version}{long}")));
        }
    }
    let (code, said) = web(&["back", "127.0.0.1"]).await;
    assert_eq!((code, said.as_str()), (Some(0), "127.0.0.1 shows version 3, which is 1 again\n"));
    eventually("the first site is back", || async { (shows(2, "/").await.1 == "one").then_some(()) }).await;
    write("_redirects", "/a\n");
    let (code, said) = web(&["publish", &folder]).await;
    assert!(code == Some(1) && said.contains("_redirects, line 1"), "{said}");
    assert_eq!(shows(1, "/none").await.0, 404);
}

/// A cache that has only a file's date gets each new version, whether the publisher's clock was ahead or behind, and also after `back`.
#[tokio::test(flavor = "multi_thread")]
async fn a_publishers_clock_cannot_pin_a_version() {
    let ports = Ports::take(2);
    let mut cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    crate::doors::open(&mut cluster, 1, "web", &ports.address(1)).await;
    let (site, nodes) = (tempfile::tempdir().expect("a directory"), &cluster.seeds()[0]);
    let get = async |since: &str| {
        let request = http().get(format!("http://{}/", ports.address(1))).header("if-modified-since", since);
        let answer = request.send().await.expect("answered");
        let date = answer.headers().get("last-modified").and_then(|date| date.to_str().ok());
        let (status, date) = (answer.status().as_u16(), date.unwrap_or_default().to_owned());
        (status, date, answer.text().await.expect("text"))
    };
    let mut cached = String::new();
    // The years 2286, 2001 and 1985; then the second version again.
    for (text, mtime) in
        [("a", Some(9_999_999_999)), ("b", Some(999_999_999)), ("c", Some(499_999_999)), ("b", None)]
    {
        let words = match mtime {
            Some(mtime) => {
                fs::write(site.path().join("index.html"), text).expect("written");
                let file = fs::File::open(site.path().join("index.html")).expect("it is there");
                file.set_modified(UNIX_EPOCH + Duration::from_secs(mtime)).expect("its time can be set");
                ["publish", site.path().to_str().expect("an ASCII path")]
            }
            None => ["back", "*"],
        };
        let done = run(["web", words[0], words[1], "--nodes", nodes]).await;
        assert_eq!(done.code(), Some(0), "{}", done.stderr);
        eventually("the node shows the version", || async { (get("").await.2 == text).then_some(()) }).await;
        let (status, date, _) = get(&cached).await;
        assert!(status == 200 && !date.contains("2286"), "{text}: {status} {date} since {cached}");
        assert_eq!(get(&date).await.0, 304);
        assert_eq!(get("Mon, 01 Jan 2300 00:00:00 GMT").await.0, 304);
        cached = date;
    }
}
