//! `flotilla init` and profiles, with a home of their own.

use crate::{flotilla, run, stdout};
use std::fs;
use std::path::Path;
use tests::{Ports, Process, Run};

fn run_in(home: &Path, line: &str) -> Run {
    run(flotilla().command().args(line.split(' ')).current_dir(home).env("XDG_CONFIG_HOME", home))
}

/// Nodes start from their folders, which hold no token. The profile follows a rotation and a new machine, and reaches programs.
#[test]
fn folders_and_profile_make_a_cluster() {
    let (home, port) = (tempfile::tempdir().unwrap(), Ports::take(101).port(0));
    let home = home.path();
    let succeed = |line: &str| stdout(run_in(home, line));
    let start = |host: &str| {
        let config = format!("--config={}/orders/{host}/flotilla.toml", home.display());
        let mut node = Process::new(flotilla(), "server", vec![config], home.join(host));
        node.start().unwrap();
        // For an added node, this finds the cluster.
        succeed("cluster create");
        assert!(succeed("ready --timeout 1m").contains(host), "{}", node.log_end());
        node
    };
    succeed(&format!("init orders 127.0.0.1 --port {port}"));
    let first = start("127.0.0.1");
    assert!(home.join("flotilla/profiles/orders.recovery-key").exists());
    succeed("kv put greeting hello");
    assert_eq!(run_in(home, "kv get greeting --token-file orders/127.0.0.1/first-token").code(), Some(1));
    let token = succeed("token rotate admin --keep 1m");
    assert!(fs::read_to_string(home.join("flotilla/profiles/orders.toml")).unwrap().contains(token.trim()));
    assert!(succeed("lock job -- printenv FLOTILLA_CLUSTER_PROFILE").ends_with("/orders.toml\n"));
    assert!(!succeed("profile list --output json").contains(token.trim()));
    fs::copy(home.join("flotilla/profiles/orders.toml"), home.join("copy.toml")).unwrap();
    succeed("init orders --add 127.0.0.2");
    let second = start("127.0.0.2");
    assert_eq!(succeed(&format!("kv get greeting --nodes 127.0.0.2:{port}")).trim(), "hello");
    assert!(!succeed("profile show ./copy.toml").contains("127.0.0.2"));
    succeed("profile refresh --profile ./copy.toml");
    assert!(succeed("profile show ./copy.toml").contains("127.0.0.2"));

    let read = |file: &str| fs::read_to_string(home.join("orders").join(file)).unwrap();
    let old_plan = read("cluster.toml");
    for node in [first, second] {
        assert_eq!(run_in(home, "init orders 127.0.0.3 --recreate").code(), Some(1));
        assert_eq!(read("cluster.toml"), old_plan);
        drop(node);
    }
    // The new cluster waits for no former member, and admits the rotated token.
    for _ in 0..2 {
        succeed("init orders 127.0.0.3 --recreate");
        assert_eq!(read("cluster.toml.1"), old_plan);
    }
    let _recreated = start("127.0.0.3");
    assert!(!succeed("profile show").contains("127.0.0.2"));
    assert_eq!(succeed("kv put greeting again").trim(), "version 1");
}

/// A new profile replaces none, and gets another's token only on request. Compose's build profile selects no cluster.
#[test]
fn profiles_are_created_and_chosen() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    stdout(run_in(home, "init orders 127.0.0.1"));
    for (line, is_accepted) in [
        ("create copy", false),
        ("create copy --profile orders", true),
        ("create other --nodes 127.0.0.2:1", true),
        ("create copy --nodes 127.0.0.2:1", false),
        ("use other", true),
        ("use missing", false),
        ("delete copy", false),
    ] {
        assert_eq!(run_in(home, &format!("profile {line}")).status.success(), is_accepted, "{line}");
    }
    let read = |name: &str| fs::read_to_string(home.join(format!("flotilla/profiles/{name}.toml"))).unwrap();
    assert_eq!(read("copy"), read("orders"));
    assert!(!read("other").contains("token"));
    let mut show = flotilla().command();
    show.args(["profile", "show"]).env("XDG_CONFIG_HOME", home).env("FLOTILLA_PROFILE", "release");
    assert!(stdout(run(&mut show)).contains("127.0.0.2:1"));
}

/// Repeating the command completes the files. Nothing replaces the authority or the token.
#[test]
fn secrets_are_never_replaced() {
    const INIT: &str = "init orders 127.0.0.1 127.0.0.2";
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let read = |file: &str| fs::read_to_string(home.join(file)).unwrap();
    let secrets = || {
        ["orders/authority-key.pem", "flotilla/profiles/orders.toml", "orders/127.0.0.2/first-token"]
            .map(read)
    };
    assert_eq!(run_in(home, &format!("{INIT} --set grups=2")).code(), Some(2));
    assert!(!home.join("orders").exists());
    stdout(run_in(home, INIT));
    let before = secrets();
    for unwritten in ["orders/cluster.toml", "orders/127.0.0.2/node.pem", "orders/127.0.0.2/first-token"] {
        fs::remove_file(home.join(unwritten)).unwrap();
        stdout(run_in(home, INIT));
        assert!(home.join(unwritten).exists());
    }
    for (options, code, renews) in [
        ("--memory 1GiB", 0, false),
        ("--renew", 0, true),
        ("--name db.test", 0, true),
        ("127.0.0.3", 2, false),
        ("--folder other", 1, false),
    ] {
        let certificate = read("orders/127.0.0.1/node.pem");
        assert_eq!(run_in(home, &format!("{INIT} {options}")).code(), Some(code), "{options}");
        assert_eq!(read("orders/127.0.0.1/node.pem") != certificate, renews, "{options}");
    }
    assert_eq!(secrets(), before);
    for lost in ["orders/authority-key.pem", "orders/authority.pem"] {
        fs::remove_file(home.join(lost)).unwrap();
        assert_eq!(run_in(home, "init orders --renew").code(), Some(1));
        assert!(!home.join(lost).exists() && home.join("orders/127.0.0.1/node.pem").exists());
    }
}
