//! `flotilla lock`, `elect` and `run` never leave their child behind, whichever signal they get and whatever the child does.

use crate::support::{ChildExt, ScratchDir, is_running, kill, one_node, until, until_some};
use std::process::Stdio;
use tests::{Cluster, binary};
use tokio::process::{Child, Command};

/// Each command with its own arguments. Nothing needs to listen at the port.
const COMMANDS: [&str; 3] = ["lock job", "elect job", "run --service job --port 1"];

/// 40 is a real-time signal.
const FORWARDED: [&str; 9] = ["USR1", "USR2", "QUIT", "ALRM", "ABRT", "TSTP", "TTIN", "WINCH", "40"];

/// A command that runs a shell script in a folder of its own.
struct Wrapper {
    process: Child,
    folder: ScratchDir,
}

impl Wrapper {
    fn start(cluster: &Cluster, command: &str, script: &str) -> Self {
        Self::start_after("", cluster, command, script)
    }

    /// The command replaces a shell that has run `prelude`. That shell ignores no signal, however the tests were started.
    fn start_after(prelude: &str, cluster: &Cluster, command: &str, script: &str) -> Self {
        let folder = ScratchDir::new();
        let process = Command::new("env")
            .args(["--default-signal", "sh", "-c", &format!("{prelude} exec \"$@\""), "sh"])
            .arg(binary())
            .args(command.split(' '))
            .args(["--nodes", &cluster.seeds().join(","), "--", "sh", "-c", script])
            .current_dir(folder.root())
            .stdin(Stdio::null())
            .stderr(folder.create("stderr"))
            .kill_on_drop(true)
            .spawn();
        Self { process: process.expect("the binary can be started"), folder }
    }

    /// The line that the script writes to the file `name`.
    async fn line_in(&self, name: &str) -> String {
        let what = format!("the script has written {name}");
        until_some(&what, async || Some(self.folder.read(name).strip_suffix('\n')?.to_owned())).await
    }
}

async fn start() -> Cluster {
    Cluster::start(one_node().with_fast_elections()).await
}

/// Signals that would end or stop a command reach its child instead, and not the child's workers. After SIGKILL, which no command
/// can catch, the child and its workers are ended, also those in another process group.
#[tokio::test(flavor = "multi_thread")]
async fn signals_reach_the_child() {
    let cluster = start().await;
    let traps: String = FORWARDED.iter().map(|name| format!("trap 'echo >{name}' {name}; ")).collect();
    let script =
        format!("{traps} setsid sleep 600 & echo $! >worker; echo $$ >child; while :; do wait; done");
    for command in COMMANDS {
        let mut wrapper = Wrapper::start(&cluster, command, &script);
        let (child, worker) = (wrapper.line_in("child").await, wrapper.line_in("worker").await);
        for name in FORWARDED {
            wrapper.process.signal(name);
            wrapper.line_in(name).await;
            assert!(is_running(&worker), "{command}: {name}");
        }
        wrapper.process.signal("KILL");
        assert_eq!(wrapper.process.exit_code().await, None);
        let are_gone = async || !is_running(&child) && !is_running(&worker);
        until("the watchdog has ended the child and its worker", are_gone).await;
    }
}

/// A daemon, even one that ignores SIGTERM, is gone when the command exits, and a warning names it. `--keep-daemons` spares it.
#[tokio::test(flavor = "multi_thread")]
async fn daemons_end_with_the_command() {
    let cluster = start().await;
    let script = "(setsid sh -c 'trap \"\" TERM; echo $$ >daemon; exec sleep 600' &); \
                  until [ -s daemon ]; do sleep 0.02; done";
    for command in COMMANDS {
        let mut wrapper = Wrapper::start(&cluster, command, script);
        assert_eq!(wrapper.process.exit_code().await, Some(0), "{command}");
        let (daemon, stderr) = (wrapper.line_in("daemon").await, wrapper.line_in("stderr").await);
        assert!(!is_running(&daemon), "{command}");
        assert!(stderr.contains("foreground") && stderr.contains(&format!("({daemon})")), "{stderr}");
    }
    let mut wrapper = Wrapper::start(&cluster, "lock job --keep-daemons", script);
    assert_eq!(wrapper.process.exit_code().await, Some(0));
    let daemon = wrapper.line_in("daemon").await;
    assert!(is_running(&daemon));
    kill("KILL", &daemon);
}

/// A command spares what its caller had started, also when that is orphaned, and passes on which signals its caller ignores.
#[tokio::test(flavor = "multi_thread")]
async fn the_callers_setup_is_kept() {
    let cluster = start().await;
    let prelude = "trap '' USR1; (until [ -e started ]; do sleep 0.02; done; sleep 600 & echo $! >sidecar) &";
    let script = "kill -s USR1 $$; touch started; until [ -s sidecar ]; do sleep 0.02; done; exit 7";
    let mut wrapper = Wrapper::start_after(prelude, &cluster, "lock job", script);
    assert_eq!(wrapper.process.exit_code().await, Some(7));
    let sidecar = wrapper.line_in("sidecar").await;
    assert!(is_running(&sidecar));
    kill("KILL", &sidecar);
}
