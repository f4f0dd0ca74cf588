//! `--timeout` of the commands that run for long.

use crate::{flotilla, run};
use std::fs::File;
use std::net::TcpListener;

/// A command gives up on a node that never answers.
#[test]
fn commands_give_up_on_a_silent_node() {
    let (node, folder) = (TcpListener::bind("127.0.0.1:0").unwrap(), tempfile::tempdir().unwrap());
    let input = folder.path().join("input");
    std::fs::write(&input, "a line\n").unwrap();
    for (line, reason) in [
        ("backup create monday --timeout 100ms", "no node answered"),
        ("lock job --timeout 100ms -- true", "no node answered"),
        ("elect job --timeout 100ms -- true", "no node answered"),
        ("send-logs --timeout 100ms", "within 100ms"),
    ] {
        let mut command = flotilla().command();
        command.args(line.split(' ')).env("FLOTILLA_NODES", node.local_addr().unwrap().to_string());
        let ran = run(command.current_dir(folder.path()).stdin(File::open(&input).unwrap()));
        assert!(!ran.status.success() && ran.stderr.contains(reason), "{line}: {}", ran.stderr);
    }
}
