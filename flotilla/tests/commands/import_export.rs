//! What `kv import` and `kv export` do when their surroundings fail them: closed pipes, input that never ends, signals.

mod files;
mod node;

use crate::flotilla;
use node::Node;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use tests::{Run, signal};

/// The pipe's end for a process whose reader has gone away.
fn closed_pipe() -> Stdio {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    writer.into()
}

/// A closed stdout hides the summary of an import, never its failure; a clean import stays a success.
#[tokio::test]
async fn closed_stdout_hides_no_failure() {
    let node = Node::start().await;
    node.write("bad", "a\t1\nno tab\n");
    node.write("good", "a\t1\n");
    for (file, expected) in [("bad", 1), ("good", 0)] {
        let mut import = node.kv(&["import", "--format", "tsv", file]);
        let status = import.stdout(closed_pipe()).stderr(Stdio::null()).status().expect("started");
        assert_eq!(status.code(), Some(expected), "{file}");
    }
}

/// An import that gave up does not wait for the rest of its input.
#[tokio::test]
async fn given_up_import_awaits_no_input() {
    let node = Node::start().await;
    let mut import = node.kv(&["import", "--format", "tsv", "-"]);
    import.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut import = import.spawn().expect("started");
    let mut input = import.stdin.take().expect("stdin is piped");
    input.write_all("no tab\n".repeat(100).as_bytes()).expect("the import reads");
    // Waiting for the output would close the input; it stays open here.
    let mut stderr = String::new();
    import.stderr.take().expect("stderr is piped").read_to_string(&mut stderr).expect("text");
    assert_eq!(import.wait().expect("it ends").code(), Some(1), "{stderr}");
    assert!(stderr.contains("100 failed, the rest was not tried"), "{stderr}");
    drop(input);
}

/// Lines come back through stdout, without the empty ones, of equal ones the last, and each with a line break.
#[tokio::test]
async fn lines_go_in_and_out() {
    let node = Node::start().await;
    node.write("lines", "b\n\na\nb\nc");
    let summary = node.said(&["import", "--format", "lines", "lines"]);
    assert_eq!(summary, "4 lines confirmed: 3 keys created, 1 replaced, 1 empty lines skipped\n");
    assert_eq!(node.said(&["export", "--format", "lines", "-"]), "a\nb\nc\n");
    // A pipe is no target.
    node.refused(2, &["export", "--format", "lines", "/dev/stderr"]);
}

/// Without `--format`, the file's extension or first line decides the format; if neither does, the error lists the formats.
#[tokio::test]
async fn formats_are_told_by_endings() {
    let node = Node::start().await;
    node.write("keys.TSV", "a\t1\n");
    node.write("keys.txt", "b\t2\n");
    node.write("words.txt", "hello\n");
    node.said(&["import", "keys.TSV"]);
    node.said(&["import", "keys.txt"]);
    let stderr = node.refused(1, &["import", "words.txt"]);
    for part in ["no --format was given", "formats are lines, tsv, csv and jsonl", "nothing was written"] {
        assert!(stderr.contains(part), "should say \"{part}\": {stderr}");
    }
    let stderr = node.refused(1, &["import", "--format", "jsonl", "words.txt"]);
    assert!(stderr.contains("line 1: line is not {\"key\""), "{stderr}");
    assert_eq!(node.said(&["scan"]), "a\t1\nb\t2\n");
    for (file, first) in [("out.CSV", "key,value"), ("out.tsv", "a\t1"), ("out", "{\"key\":\"a\"")] {
        node.said(&["export", file]);
        let exported = fs::read_to_string(node.folder.path().join(file)).expect("it was written");
        assert!(exported.starts_with(first), "{exported}");
    }
    let stderr = node.refused(2, &["export", "out.txt"]);
    assert!(stderr.contains(".csv, .tsv and .jsonl"), "{stderr}");
    node.said(&["export", "out.txt", "--format", "tsv"]);
}

/// Ctrl-C during an export leaves the earlier file and nothing beside it, and says so.
#[tokio::test]
async fn interrupted_export_leaves_nothing() {
    let node = Node::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a bound address").to_string();
    let real = &node.cluster.nodes()[0];
    let cluster =
        real.get_json("/v1/cluster").await.expect("it answers").to_string().replace(real.http(), &address);
    node.write("exported", "earlier");
    let place = node.folder.path().join("exported");
    let export = flotilla()
        .command()
        .args(["kv", "--nodes", &address, "--timeout", "10s", "export"])
        .arg(&place)
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary can be started");
    let unanswered = answer_only_cluster(&listener, &cluster);
    signal(&export, "INT").expect("it runs");
    let Run { status, stderr, .. } = export.wait_with_output().expect("the export ends").into();
    drop(unanswered);
    assert_eq!(status.code(), Some(130), "{stderr}");
    assert!(stderr.contains("nothing was written"), "{stderr}");
    assert_eq!(fs::read_dir(node.folder.path()).expect("it can be listed").count(), 1);
    assert_eq!(fs::read(&place).expect("still there"), b"earlier");
}

/// A node that describes the cluster and then answers nothing: ends with the first request for anything else.
fn answer_only_cluster(listener: &TcpListener, cluster: &str) -> TcpStream {
    loop {
        let (mut stream, _) = listener.accept().expect("the export connects");
        let mut line = String::new();
        let mut head = BufReader::new(stream.try_clone().expect("a second handle"));
        head.read_line(&mut line).expect("the export asks");
        if !line.starts_with("GET /v1/cluster ") {
            return stream;
        }
        for line in head.lines() {
            if line.expect("the head goes on").is_empty() {
                break;
            }
        }
        let length = cluster.len();
        let head = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
        );
        stream.write_all((head + cluster).as_bytes()).expect("the export reads");
    }
}
