//! TFTP on real nodes, with curl as the client.

use std::path::Path;
use tests::{Cluster, Ports, Shape, TEST_TIMEOUT, eventually, http};
use tokio::process::Command;
use tokio::time::timeout;

/// curl's exit codes for TFTP's errors 1 and 2.
const NOT_FOUND: i32 = 68;
const ACCESS_VIOLATION: i32 = 69;

/// Runs curl in `folder`; returns its output, or its exit code.
async fn curl(folder: &Path, arguments: &[&str]) -> Result<Vec<u8>, i32> {
    let mut command = Command::new("curl");
    command
        .args(["--silent", "--noproxy", "*", "--path-as-is"])
        .args(arguments)
        .current_dir(folder)
        .kill_on_drop(true);
    let output =
        timeout(TEST_TIMEOUT, command.output()).await.expect("it ends in time").expect("curl can be started");
    if output.status.success() { Ok(output.stdout) } else { Err(output.status.code().unwrap_or(-1)) }
}

/// A file written by TFTP at one node has the same bytes by TFTP and by HTTP at the others, at any block size. Only a
/// node that is set to be writable accepts writes, and no name leaves the bucket.
#[tokio::test(flavor = "multi_thread")]
async fn files_pass_in_both_directions() {
    let (ports, mut cluster) = (Ports::take(3), Cluster::prepare(&Shape::default()));
    for id in 1..=2 {
        cluster.node(id.into()).set("services.tftp.enabled=true");
        cluster.node(id.into()).set(&format!("services.tftp.listen={}", ports.address(id)));
    }
    cluster.node(1).set("services.tftp.writable=true");
    cluster.start_all().await;
    let folder = cluster.directory();
    let url = |id, name: &str| format!("tftp://{}/{name}", ports.address(id));

    let kernel: Vec<u8> = (0..=250).cycle().take((1 << 20) + 1_000).collect();
    std::fs::write(folder.join("kernel"), &kernel).expect("written");
    let (target, source) = (url(1, "boot/kernel"), url(2, "boot/kernel"));
    // A new cluster accepts files once it has reached its format level.
    eventually("the write succeeds", async || curl(folder, &["-T", "kernel", &target]).await.ok()).await;
    for options in [&["--tftp-no-options"][..], &["--tftp-blksize", "1468"], &["--tftp-blksize", "65464"]] {
        assert!(curl(folder, &[options, &[&source]].concat()).await.expect("read") == kernel, "{options:?}");
    }
    let by_http =
        http().get(format!("http://{}/v1/files/tftp/boot/kernel", cluster.nodes()[2].http())).send().await;
    assert!(by_http.expect("answered").bytes().await.expect("whole") == kernel);

    for (name, text, wire) in [("empty", "", ""), ("text", "a\nb\n", "a\r\nb\r\n")] {
        std::fs::write(folder.join(name), text).expect("written");
        curl(folder, &["-T", name, &url(1, name)]).await.expect("stored");
        assert_eq!(curl(folder, &[&url(2, &format!("%5C{name}"))]).await, Ok(text.into()));
        assert_eq!(curl(folder, &[&url(2, &format!("{name};mode=netascii"))]).await, Ok(wire.into()));
    }

    assert_eq!(curl(folder, &[&url(2, "missing")]).await, Err(NOT_FOUND));
    assert_eq!(curl(folder, &[&url(2, "../tftp/text")]).await, Err(ACCESS_VIOLATION));
    assert_eq!(curl(folder, &["-T", "empty", &url(2, "text")]).await, Err(ACCESS_VIOLATION));
}
