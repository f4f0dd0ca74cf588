//! Growing from one node to three, with common mistakes: each error proposes a fix, and the fix works.

use crate::support::{Cli, NodeExt, RunExt};
use std::path::Path;
use tests::{Node, Ports, run};

/// The arguments of a second node on ports of its own, with its data in `directory`.
fn second(directory: &Path, ports: Ports, more: &[&str]) -> Vec<String> {
    let data = directory.join("second").display().to_string();
    let own = ["--data", &data, "--peer-listen", &ports.address(2), "--http-listen", &ports.address(3)]
        .map(str::to_owned);
    own.into_iter().chain(more.iter().map(|arg| (*arg).to_owned())).collect()
}

/// The error output of a server that fails to start with `args`.
async fn refused(args: Vec<String>) -> String {
    let ended = run(std::iter::once("server".to_owned()).chain(args)).await.expect(3, &[]);
    ended.stderr.lines().last().unwrap_or_default().to_owned()
}

/// The flag and its value that a message proposes.
fn proposed(message: &str, flag: &str) -> [String; 2] {
    let mut words = message.split(' ').skip_while(|word| *word != flag);
    let flag = words.next().unwrap_or_else(|| panic!("no {flag}: {message}"));
    let value = words.next().unwrap_or_else(|| panic!("no value for {flag}: {message}"));
    [flag.to_owned(), value.trim_end_matches([',', ';', '.']).to_owned()]
}

/// A node that reuses the first node's id, joins through its client address, or is configured as an initial member gets an
/// error that proposes the right flag, and joins with that flag from the same directory.
#[tokio::test(flavor = "multi_thread")]
async fn one_node_becomes_two() {
    let directory = tempfile::tempdir().expect("a directory");
    let ports = Ports::take(4);
    let (peer, http) = (ports.address(0), ports.address(1));
    let data = directory.path().join("first").display().to_string();
    let args = ["--data", &data, "--peer-listen", &peer, "--http-listen", &http].map(str::to_owned);
    let mut first = Node::new(1, args.into(), http.clone(), directory.path().join("first.log"));
    first.start_and_wait().await;
    let log = first.log();
    let line = log.lines().next().expect("it says something");
    assert!([&data, &peer, &http].iter().all(|part| line.contains(part.as_str())), "{line}");

    let second = |more: &[&str]| second(directory.path(), ports, more);
    let says = refused(second(&["--join", &peer])).await;
    let id = proposed(&says, "--node");
    assert_eq!(id[1], "2", "{says}");
    let says = refused(second(&["--node", "n2", "--join", &http])).await;
    assert_eq!(proposed(&says, "--join")[1], peer, "{says}");
    let members = format!("1={peer}/{http},2={}/{}", ports.address(2), ports.address(3));
    let file = directory.path().join("second.toml");
    std::fs::write(&file, format!("members = '{members}'")).expect("the test's directory can be written");
    let file = file.display().to_string();
    let says = refused(second(&["--config", &file, "--node", &id[1]])).await;
    let join = proposed(&says, "--join");
    assert_eq!(join[1], peer, "{says}");
    let args = second(&["--config", &file, "--node", &id[1], &join[0], &join[1]]);
    let mut node = Node::new(2, args, ports.address(3), directory.path().join("second.log"));
    node.start_and_wait().await;
    let listed = Cli::new(&http).text("node list").await;
    assert!(listed.contains("n1 ") && listed.contains("n2 "), "{listed}");
}
