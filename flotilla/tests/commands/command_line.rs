//! What the binary says about itself, without any cluster.

use crate::{run, stdout};
use std::ffi::OsStr;
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use tests::{Ports, Run};

fn flotilla(args: &[&str]) -> Run {
    run(crate::flotilla().command().args(args))
}

/// The version is the package's.
#[test]
fn version() {
    assert_eq!(
        stdout(flotilla(&["--version"])),
        format!("flotilla {} ({})\n", env!("CARGO_PKG_VERSION"), env!("BUILD_COMMIT"))
    );
}

/// An unparsable variable is named without its value, which may be a token.
#[test]
fn variables_are_not_repeated() {
    let token = OsStr::from_bytes(b"fl_ci_secret\xff");
    let stderr = run(crate::flotilla().command().arg("status").env("FLOTILLA_TOKEN", token)).stderr;
    assert!(stderr.contains("FLOTILLA_TOKEN is not UTF-8") && !stderr.contains("secret"), "{stderr}");
}

/// The help leads from nothing to a first key, and each command's help has examples and its exit codes.
#[test]
fn help_has_examples_and_exit_codes() {
    let help = stdout(flotilla(&["--help"]));
    for step in ["flotilla dev", "flotilla kv put", "curl http", "flotilla status", "FLOTILLA_LOG"] {
        assert!(help.contains(step), "{help}");
    }
    for command in ["dev", "server", "status"] {
        let help = stdout(flotilla(&[command, "--help"]));
        assert!(help.contains("Examples:") && help.contains("Exit codes:"), "{help}");
    }
    for command in [
        &["kv"][..],
        &["kv", "get"],
        &["kv", "import"],
        &["shard"],
        &["shard", "wait"],
        &["group", "add"],
        &["node", "dead-after"],
        &["bench"],
        &["bench", "load"],
        &["bench", "move"],
        &["bench", "peers"],
        &["bench", "growth"],
        &["file", "put"],
        &["file", "ls"],
        &["sample"],
    ] {
        let help = stdout(flotilla(&[command, &["--help"]].concat()));
        assert!(help.contains("Exit codes:"), "{help}");
    }
}

/// Every way to ask for help lists the commands in their groups, the services' too, and leaves the example service out.
#[test]
fn help_groups_the_commands() {
    for flag in ["--help", "-h", "help"] {
        let help = stdout(flotilla(&[flag]));
        for (heading, command) in [
            ("Getting started", "dev"),
            ("Cluster", "server"),
            ("Keys", "kv"),
            ("Services", "lock"),
            ("Services", "web"),
            ("Services", "file"),
            ("Jobs", "mapreduce"),
            ("Benchmarks", "bench"),
        ] {
            let group = help.split("\n\n").find(|group| group.starts_with(&format!("{heading}:\n")));
            assert!(
                group.is_some_and(|group| group.contains(&format!("\n  {command} "))),
                "{command}: {help}"
            );
        }
        assert!(!help.contains("sample"), "{help}");
    }
}

/// If every address refuses the connection, each command exits at once with 1 and one line with the addresses and the cause,
/// whatever its timeout.
#[test]
fn commands_fail_fast_if_all_connections_are_refused() {
    let ports = Ports::take(2);
    let closed = [0, 1].map(|index| ports.address(index));
    let nodes = closed.join(",");
    for command in [
        &["kv", "get", "k", "--timeout", "5m"][..],
        &["kv", "put", "k", "v", "--timeout", "5m"],
        &["status", "--timeout", "1m"],
        &["shard", "map", "--timeout", "1m"],
        &["group", "add", "--timeout", "1m"],
        &["node", "list", "--timeout", "1m"],
        &["file", "ls", "--timeout", "5m"],
        &["bench", "load"],
    ] {
        let Run { status, stdout, stderr } = flotilla(&[command, &["--nodes", &nodes]].concat());
        assert_eq!((status.code(), stdout.len()), (Some(1), 0), "{command:?}: {stderr}");
        assert_eq!(stderr.lines().count(), 1, "{command:?}: {stderr}");
        for part in [&closed[0], &closed[1], "Connection refused", "FLOTILLA_NODES"] {
            assert!(stderr.contains(part), "{command:?} should say \"{part}\": {stderr}");
        }
    }
}

/// A command names the node that it waits for while it waits, not only at the end.
#[test]
fn silent_nodes_are_named() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let node = silent.local_addr().expect("a bound address").to_string();
    for (command, notice) in [
        (&["kv", "get", "k", "--timeout", "4s"][..], "no node has answered yet, goes on asking for"),
        (&["node", "list", "--timeout", "1s"], "has not answered yet, waiting up to 1 s"),
    ] {
        let Run { status, stderr, .. } = flotilla(&[command, &["--nodes", &node]].concat());
        assert_eq!(status.code(), Some(1), "{command:?}: {stderr}");
        let has_notice =
            stderr.lines().next().is_some_and(|line| line.contains(notice) && line.contains(&node));
        assert!(has_notice && stderr.lines().count() == 2, "{command:?}: {stderr}");
    }
}

/// A joining node names its seeds; while none responds, it reports why at once and then periodically, until it gives up.
#[test]
fn silent_seeds_are_named() {
    let ports = Ports::take(4);
    let [one, other, peer, http] = [0, 1, 2, 3].map(|index| ports.address(index));
    let data = tempfile::tempdir().expect("a temporary directory");
    let path = data.path().to_str().expect("an ASCII path");
    let listen = ["--peer-listen", &peer, "--http-listen", &http];
    let seeds = format!("{one},{other}");
    let joins = [&["server", "--node", "4", "--data", path, "--join", &seeds][..], &listen].concat();
    let Run { status, stderr, .. } = flotilla(&joins);
    assert_eq!(status.code(), Some(1), "{stderr}");
    let lines: Vec<&str> = stderr.lines().collect();
    assert!(
        [http.as_str(), &peer, path].iter().all(|part| lines[0].contains(part)),
        "where it is comes first: {stderr}"
    );
    let asks = lines.iter().position(|line| line.contains("node asks for the map"));
    let [asks, waits @ .., gives_up] = &lines[asks.expect("it asks")..] else {
        panic!("it says too little: {stderr}")
    };
    assert!(asks.contains(&format!("{one}, {other}")), "{stderr}");
    let notices: Vec<_> = waits.iter().filter(|line| line.contains("no seed has answered yet")).collect();
    assert!((1..=4).contains(&notices.len()) && waits.len() <= 6, "{stderr}");
    let causes = [&one, &other].map(|seed| format!("{seed}: Connection refused (os error 111)"));
    let names = |line: &str| causes.iter().all(|cause| line.contains(cause));
    let waits = |line: &str| line.contains("goes on asking for") && names(line);
    assert!(notices.iter().all(|line| waits(line)), "{stderr}");
    assert!(
        gives_up.starts_with("flotilla: n4 cannot join: no seed has answered: ") && names(gives_up),
        "{stderr}"
    );
}

/// Values that no cluster would accept are usage errors, reported in the command's terms without contacting a node.
#[test]
fn senseless_values_are_refused() {
    for (command, reason) in [
        (&["node", "dead-after", "1s"][..], "must be at least 5 s"),
        (&["kv", "put", "", "v"], "<KEY>"),
        (&["kv", "get", "k", "--timeout", "6m"], "--timeout"),
        (&["shard", "map", "--timeout", "fast"], "expected a number with ms, s or m"),
    ] {
        let Run { status, stderr, .. } = flotilla(command);
        assert_eq!(status.code(), Some(2), "{command:?}: {stderr}");
        assert!(stderr.contains(reason) && !stderr.contains("dead_after_ms"), "{command:?}: {stderr}");
    }
}

/// A directory with unrelated content is not used as a cluster's.
#[test]
fn dev_rejects_an_unrelated_directory() {
    let data = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(data.path().join("letters.txt"), "x").expect("written");
    let path = data.path().to_str().expect("an ASCII path");
    // It checks its ports first.
    let port = Ports::take(Ports::DEV_CLUSTER).port(0).to_string();
    let Run { status, stderr, .. } = flotilla(&["dev", "--nodes", "1", "--port", &port, "--data", path]);
    assert_eq!(status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("was not made by flotilla dev"), "{stderr}");
}

/// The binary accepts its own sample configuration, as far as it can be checked without starting.
#[test]
fn sample_config_is_accepted() {
    let sample = stdout(flotilla(&["server", "--sample-config"]));
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    // The one wrong thing in it, found last, shows that everything before was taken.
    std::fs::write(file.path(), sample.replace("node = 1", "node = 0")).expect("written");
    let Run { status, stderr, .. } =
        flotilla(&["server", "--config", file.path().to_str().expect("an ASCII path")]);
    assert_eq!(status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("node must be at least 1"), "{stderr}");
}

/// A closed stderr changes nothing: the exit code still reports the result.
#[test]
fn closed_stderr_is_survived() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("a bound address").to_string();
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let status = crate::flotilla()
        .command()
        .args(["server", "--peer-listen", &address, "--http-listen", &address, "--data"])
        .arg(data.path())
        // The log says that this is no setting, before the node finds its port taken.
        .env("FLOTILLA_COLOUR", "red")
        .stderr(writer)
        .status()
        .expect("the binary can be started");
    assert_eq!(status.code(), Some(1));
}
