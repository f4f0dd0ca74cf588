//! The lab's demonstrations as a student runs them: in a pipe, on a terminal and through a node.

use crate::support::{ClusterExt, RunExt, in_time};
use serde_json::Value;
use std::process::Stdio;
use tests::{Cluster, Shape, binary, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

/// What `flotilla lab` prints with `args`, which must succeed.
async fn lab(args: &[&str]) -> String {
    run([&["lab"], args].concat()).await.expect(0, &[]).text()
}

/// Every demonstration gives the same timeline in two processes, says what code it ran, and can be replayed from its JSON.
#[tokio::test]
async fn equal_seeds_give_equal_timelines() {
    let list = lab(&[]).await;
    let rows = list.lines().skip(1).take_while(|line| !line.is_empty());
    let names = Vec::from_iter(rows.filter_map(|row| row.split_whitespace().next()));
    assert!(names.contains(&"raft") && names.contains(&"gossip"), "{list}");
    let file = tempfile::NamedTempFile::new().expect("a file");
    for (name, seed) in names.into_iter().flat_map(|name| [(name, "1"), (name, "2")]) {
        let args = [name, "--seed", seed, "--json"];
        let (first, second) = tokio::join!(lab(&args), lab(&args));
        assert!(first == second, "two runs of {args:?} differ");
        let timeline: Value = serde_json::from_str(&first).expect("JSON was asked for");
        let provenance = timeline["provenance"].as_str().expect("a provenance");
        assert!(
            provenance.ends_with(&format!(". Seed {seed}.")) && timeline["conclusion"] != "",
            "{provenance}"
        );
        std::fs::write(file.path(), first).expect("the file is writable");
        let story = lab(&["replay", file.path().to_str().expect("the path is text")]).await;
        assert!(story.starts_with(timeline["title"].as_str().expect("a title")), "{story}");
    }
}

/// The lab's commands print JSON on request, and `show` exits with 3 for an unknown name.
#[tokio::test]
async fn commands_print_json() {
    for (command, field) in [
        ("list", "summary"),
        ("clocks", "title"),
        ("learn list", "title"),
        ("learn show raft", "markdown"),
        ("exercise list", "task"),
        ("exercise show raft", "usage"),
    ] {
        let lines = lab(&Vec::from_iter(command.split(' ').chain(["--output", "json"]))).await;
        let first: Value = serde_json::from_str(lines.lines().next().unwrap()).unwrap();
        assert!(first[field].is_string(), "{command}: {first}");
    }
    let verdict = lab(&["exercise", "--output", "json", "vector-clocks", "--writes", "8"]).await;
    assert!(verdict.contains(r#""solved":true"#), "{verdict}");
    for resource in ["learn", "exercise"] {
        assert_eq!(run(["lab", resource, "show", "nothing"]).await.code(), Some(3));
        assert_eq!(run(["lab", resource, "nothing"]).await.code(), Some(2));
    }
}

/// A node returns the command's timeline, whether a child process or a thread computes it, and passes refusals on.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_the_same_timelines() {
    let cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    let get = async |path: &str| cluster.api(1).get(&format!("/v1/lab/{path}")).await.status_and_text();
    for name in ["raft", "paxos"] {
        let (status, json) = get(&format!("{name}?seed=3&nodes=5")).await;
        assert_eq!(status, 200, "{json}");
        let printed = lab(&[name, "--seed", "3", "--nodes", "5", "--json"]).await;
        assert!(json == printed.trim_end(), "the node's {name} differs from the command's");
    }
    for (path, expected, word) in
        [("raft?faults=juggle", 400, "juggle"), ("raft?node=5", 400, "node"), ("rafts", 404, "/lab")]
    {
        let (status, problem) = get(path).await;
        assert!(status == expected && problem.contains(word), "{path}: {status} {problem}");
    }
}

/// On a terminal the keys step both ways, and quitting restores the screen and the modes. `script` of util-linux provides the
/// terminal.
#[tokio::test]
async fn keys_step_on_a_terminal() {
    let commands = format!("stty -g; '{}' lab paxos --step 3; stty -g", binary().display());
    let mut script = Command::new("script");
    script.args(["-qc", &commands, "/dev/null"]).env("SHELL", "/bin/sh").env("TERM", "xterm");
    let script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
    let mut script = script.expect("script can be started");
    let (mut keys, mut screen) = script.stdin.take().zip(script.stdout.take()).expect("both are piped");
    let mut shown = Vec::new();
    let session = async {
        for (text, key) in [("Step 3 of", "\x1b[C"), ("Step 4 of", "g"), ("Step 1 of", "q")] {
            while !String::from_utf8_lossy(&shown).contains(text) {
                assert!(screen.read_buf(&mut shown).await? > 0, "the player ended before {text}");
            }
            keys.write_all(key.as_bytes()).await?;
        }
        screen.read_to_end(&mut shown).await
    };
    in_time(session).await.expect("pipes work");
    let shown = String::from_utf8_lossy(&shown);
    assert!(shown.contains("q quit") && shown.contains("\x1b[?25h\x1b[?1049l"), "{shown}");
    assert_eq!(shown.lines().next(), shown.lines().last(), "the terminal's modes are as before");
}
