//! `flotilla dev` with a program, on free ports, with `--secure`, and on a terminal.

use crate::support::{Api, ChildExt, RunExt, ScratchDir, flotilla, output};
use serde_json::Value;
use std::process::Stdio;
use tests::{Ports, binary};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// A command whose temporary files and profiles are in `home`.
fn command_in(home: &ScratchDir, line: &str) -> Command {
    let mut command = flotilla();
    command.args(line.split(' ')).env("TMPDIR", home.root()).env("XDG_CONFIG_HOME", home.root());
    command.current_dir(home.root()).stdout(Stdio::piped());
    command
}

/// In `script`, `$0` is the binary.
fn dev_with_script(home: &ScratchDir, flags: &str, script: &str) -> Command {
    let mut command = command_in(home, &format!("dev {flags} -- sh -ec"));
    command.arg(script).arg(binary());
    command
}

/// Two programs at once each get a cluster with their bucket. They have the output and the exit code to themselves, inherit
/// nothing that names another cluster, and leave no file.
#[tokio::test(flavor = "multi_thread")]
async fn programs_get_throwaway_clusters() {
    let home = ScratchDir::new();
    let run = async |flags: &str, step: &str| {
        let script = format!(
            r#""$0" file list "$S3_BUCKET" >&2; "$0" {step} >&2
            echo "$S3_BUCKET ${{AWS_ENDPOINT_URL%:*}} [$REDIS_URL$AWS_ENDPOINT_URL_S3]"; umask; exit 7"#
        );
        let mut command = dev_with_script(&home, flags, &script);
        for name in [
            "REDIS_URL",
            "AWS_ENDPOINT_URL_S3",
            "FLOTILLA_CLUSTER_PROFILE",
            "FLOTILLA_CA_FILE",
            "FLOTILLA_TOKEN_FILE",
        ] {
            command.env(name, home.path("missing"));
        }
        let run = output(&mut command).await.expect(7, &[]);
        assert!(!run.stderr.contains("INFO"), "{}", run.stderr);
        run.text()
    };
    let (plain, secure) = tokio::join!(
        run("--only s3", "app create other"),
        run("--only s3 --secure --app shop", "app create other --profile dev")
    );
    let umask = output(Command::new("sh").args(["-c", "umask"])).await.text();
    assert_eq!([plain, secure], ["app", "shop"].map(|name| format!("{name} http://127.0.0.1 []\n{umask}")));
    assert!(home.names_in("").is_empty());
}

/// A cluster that cannot start, and a missing program, do not look like a failed test.
#[tokio::test(flavor = "multi_thread")]
async fn failures_have_their_own_exit_codes() {
    let home = ScratchDir::new();
    let mut broken = dev_with_script(&home, "--only sample", "touch started");
    output(broken.env("TMPDIR", home.path("missing"))).await.expect(125, &["temporary directory"]);
    output(&mut command_in(&home, "dev --only sample -- ./missing")).await.expect(127, &[]);
    assert!(home.names_in("").is_empty());
}

/// The program reads the input, and can still use the cluster after a signal. A kept secure cluster resumes with its data.
#[tokio::test(flavor = "multi_thread")]
async fn a_program_gets_input_and_signals() {
    let (home, flags) = (ScratchDir::new(), "--only sample --secure --data kept");
    let script = r#"read word; trap '"$0" kv put --space app.app last "$word"; exit 9' TERM
        echo waiting; while :; do sleep 0.1 || :; done"#;
    let mut dev = dev_with_script(&home, flags, script).stdin(Stdio::piped()).spawn().expect("it starts");
    dev.stdin.take().expect("a pipe").write_all(b"goodbye\n").await.expect("written");
    let mut lines = dev.stdout_lines();
    lines.line_with("waiting").await;
    dev.signal("TERM");
    assert_eq!(dev.exit_code().await, Some(9));

    let mut again = dev_with_script(&home, flags, r#"cd /; "$0" kv get --space app.app last"#);
    assert_eq!(output(&mut again).await.expect(0, &[]).text(), "goodbye");
    output(&mut dev_with_script(&home, "--data kept", "true")).await.expect(2, &["--secure"]);
}

/// Commands find a secure cluster without flags while it runs, and it refuses a caller without a token.
#[tokio::test(flavor = "multi_thread")]
async fn a_secure_cluster_has_a_profile() {
    let (home, ports) = (ScratchDir::new(), Ports::take(Ports::DEV_CLUSTER));
    let line = format!("dev --secure --nodes 1 --only redis --output json --port {}", ports.port(0));
    let mut dev = command_in(&home, &line).spawn().expect("it starts");
    let addresses: Value = dev.stdout_lines().next().await.expect("a line").parse().expect("JSON");
    assert_eq!(addresses["urls"][0], format!("https://{}", ports.address(1)));
    assert_eq!(addresses["services"]["redis"][0], ports.address(71));

    // Without the profile, the next command would go to the default port.
    assert_eq!(addresses["profile"], home.read("flotilla/profiles/current").trim());
    output(&mut command_in(&home, "kv put greeting hello")).await.expect(0, &[]);
    let mut anonymous = command_in(&home, &format!("kv get greeting --nodes {} --ca-file", ports.address(1)));
    let refused = output(anonymous.arg(addresses["ca_file"].as_str().expect("a path"))).await;
    assert!(!refused.status.success() && refused.stderr.contains("token"), "{}", refused.all_text());
    dev.signal("TERM");
    assert_eq!(dev.exit_code().await, Some(0));
    assert_eq!(home.names_in("flotilla/profiles"), ["current"]);
}

/// A terminal shows how to reach the chosen ports, and no routine log. `script` of util-linux provides the terminal.
#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_shows_what_to_try() {
    let line = format!("exec '{}' dev --port 0 --nodes 1 --only redis", binary().display());
    let mut script = Command::new("script");
    script.args(["-qec", &line, "/dev/null"]).env("SHELL", "/bin/sh").env_remove("FLOTILLA_LOG");
    let mut dev =
        script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().expect("it starts");
    let mut lines = dev.stdout_lines();
    let address = loop {
        let line = lines.next().await.expect("a suggestion");
        assert!(!line.contains("INFO"), "{line}");
        if let Some(address) = line.trim().strip_prefix("export FLOTILLA_NODES=") {
            break address.to_owned();
        }
    };
    Api::new(&address).send("PUT /v1/kv/greeting", "hello").await.expect(201);
    let mut keyboard = dev.stdin.take().expect("a pipe");
    keyboard.write_all(b"\x03").await.expect("Ctrl-C is sent");
    assert_eq!(dev.exit_code().await, Some(0));
}
