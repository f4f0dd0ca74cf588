//! The executor for users' programs. Their output is the attempt's log, and they are stopped together with their children.

use crate::attempt_context::AttemptContext;
use crate::executor::{AttemptError, TaskExecutor};
use crate::log_chunk::OutputStream;
use crate::preferred_dir::{self, WORKDIR_VARIABLE};
use crate::time_limit::wait_for_time_limit;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, join, select};
use rustix::io::Errno;
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};
use service_cli::program::{ProcessGroupGuard, exit_code};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

/// The grace period between SIGTERM and SIGKILL for a program and its children.
const TERM_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// How long a program's children may keep its output open after it has exited, as `tee` does in `exec > >(tee log)`.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for the exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_millis(100);

/// The interval between checks for remaining children, and between tries to start a file that is still being written.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often to try starting a busy executable, which a concurrently spawned program may still have open.
const STARTS_MAX: u32 = 50;

/// The size of the read buffer, in bytes.
const READ_BYTES: usize = 16 << 10;

/// Runs programs: tasks of the kind `program`, whose `what` is `{"command": [..], "env": {..}, "folder": ".."}`. The last
/// two are optional, and a relative folder starts from the attempt's own. The result is `{"code": 0}`; any other exit code
/// is a failure, and is reported as the attempt's last progress.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProgramExecutor;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProgramParams {
    command: Vec<String>,
    #[serde(default)]
    env: BTreeMap<String, String>,
    #[serde(default)]
    folder: String,
}

impl ProgramParams {
    /// Uses the directory in [`WORKDIR_VARIABLE`], unless the task names a folder; fails with a note if this worker cannot.
    async fn prefer_workdir(&mut self, turn: &AttemptContext) -> Result<(), String> {
        if let Some(directory) = self.env.get(WORKDIR_VARIABLE).filter(|_| self.folder.is_empty()) {
            preferred_dir::prepare_workdir(directory, &mut self.command, turn).await?;
            self.folder.clone_from(directory);
        }
        Ok(())
    }
}

impl TaskExecutor for ProgramExecutor {
    fn kind(&self) -> &'static str {
        "program"
    }

    fn work(&self, turn: AttemptContext) -> BoxFuture<'static, Result<Value, AttemptError>> {
        Box::pin(async move {
            let mut what: ProgramParams = serde_json::from_value(turn.order().what.clone())
                .map_err(|error| AttemptError::Never(format!("invalid program parameters: {error}")))?;
            let note = what.prefer_workdir(&turn).await.err();
            let mut running = spawn_program(&what, &turn).await?;
            let (out, err) = (running.child.stdout.take(), running.child.stderr.take());
            let copied = join(
                copy_output(out, OutputStream::Stdout, &turn),
                copy_output(err, OutputStream::Stderr, &turn),
            )
            .shared();
            let status = match select(pin!(running.wait_or_stop(&turn, copied.clone())), copied.clone()).await
            {
                Either::Left((status, _)) => status?,
                Either::Right((_, ended)) => ended.await?,
            };
            // A process that has left the group may still hold the pipes.
            tokio::select! {
                biased;
                _ = copied => {}
                () = wait_for_time_limit(TERM_GRACE_PERIOD) => {}
            }
            match (exit_result(status, &turn), note) {
                (Ok(_), Some(note)) => Ok(json!({ "code": 0, "note": note })),
                (Err(AttemptError::Again(why)), Some(note)) => {
                    Err(AttemptError::Again(format!("{why}; {note}")))
                }
                (outcome, _) => outcome,
            }
        })
    }
}

fn exit_result(status: ExitStatus, turn: &AttemptContext) -> Result<Value, AttemptError> {
    let code = exit_code(status);
    if code == 0 {
        return Ok(json!({ "code": 0 }));
    }
    turn.progress(json!({ "code": code }));
    Err(AttemptError::Again(match status.signal() {
        Some(signal) => format!("ended by signal {signal}"),
        None => format!("ended with code {code}"),
    }))
}

/// A program and its children, which are all killed on drop.
struct RunningProgram {
    group: ProcessGroupGuard,
    child: Child,
}

async fn spawn_program(what: &ProgramParams, turn: &AttemptContext) -> Result<RunningProgram, AttemptError> {
    let Some((program, arguments)) = what.command.split_first() else {
        return Err(AttemptError::Never("the command is empty".to_owned()));
    };
    let folder = turn.folder().join(&what.folder);
    check_directory(&folder, what, turn).await?;
    let file = locate_executable(program, &folder, turn);
    let mut command = configure_command(Command::new(&file), arguments, &folder, what, turn);
    let mut starts = 1;
    loop {
        match command.spawn() {
            Ok(child) => return Ok(RunningProgram { group: ProcessGroupGuard::led_by(&child), child }),
            Err(error) if error.kind() == ErrorKind::ExecutableFileBusy && starts < STARTS_MAX => {
                starts += 1;
                sleep(POLL_INTERVAL).await;
            }
            // A shell runs a script that has no `#!` line.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) && starts < STARTS_MAX => {
                starts = STARTS_MAX;
                let mut shell = Command::new("/bin/sh");
                shell.args(["-c", r#"exec "$0" "$@""#]).arg(&file);
                command = configure_command(shell, arguments, &folder, what, turn);
            }
            // No worker could start this: it has a NUL byte, or too many arguments.
            Err(error)
                if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::ArgumentListTooLong) =>
            {
                return Err(AttemptError::Never(format!("cannot start {program}: {error}")));
            }
            Err(error) => return Err(AttemptError::Again(format!("cannot start {program}: {error}"))),
        }
    }
}

/// `command` with the task's arguments, environment and directory, in a process group of its own.
fn configure_command(
    mut command: Command,
    arguments: &[String],
    folder: &Path,
    what: &ProgramParams,
    turn: &AttemptContext,
) -> Command {
    turn.environment().surround(command.as_std_mut());
    command
        .args(arguments)
        .env("FLOTILLA_JOB", &turn.order().job)
        .env("FLOTILLA_TASK", &turn.order().name)
        .env("FLOTILLA_ATTEMPT", turn.attempt().to_string())
        .env("FLOTILLA_WORKER", turn.worker())
        .env("FLOTILLA_TASK_FOLDER", turn.folder())
        .env("PWD", folder.components().as_path())
        .envs(&what.env)
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    command
}

/// Fails with a reason that names the directory: a failed start would blame the program. Another worker may have the directory.
async fn check_directory(
    directory: &Path,
    what: &ProgramParams,
    turn: &AttemptContext,
) -> Result<(), AttemptError> {
    // The dot fails unless this is a directory that the worker may enter.
    let Err(error) = tokio::fs::metadata(directory.join(".")).await else { return Ok(()) };
    let (worker, name) =
        (turn.worker(), if what.folder.is_empty() { directory } else { Path::new(&what.folder) });
    Err(AttemptError::Again(match error.kind() {
        ErrorKind::NotFound => {
            format!("working directory {} does not exist on worker {worker}", name.display())
        }
        _ => format!("cannot enter working directory {} on worker {worker}: {error}", name.display()),
    }))
}

/// The file to execute. A path is relative to the working directory, unless that is outside the attempt's folder and the path names a
/// file that was sent with the task.
fn locate_executable(program: &str, directory: &Path, turn: &AttemptContext) -> PathBuf {
    if !program.contains('/') {
        return program.into();
    }
    let is_sent = turn.order().files.iter().any(|file| file.name == program.trim_start_matches("./"));
    if is_sent && !directory.starts_with(turn.folder()) {
        turn.folder().join(program)
    } else {
        directory.join(program)
    }
}

impl RunningProgram {
    /// Waits until the program has exited and its output is `copied`, or stops it when the attempt is cancelled; then stops
    /// its remaining children.
    async fn wait_or_stop(
        &mut self,
        turn: &AttemptContext,
        copied: impl Future,
    ) -> std::io::Result<ExitStatus> {
        let mut until = None;
        let status = tokio::select! {
            status = self.child.wait() => status?,
            () = turn.over() => {
                self.group.signal(Signal::TERM);
                until = Some(Instant::now() + TERM_GRACE_PERIOD);
                // It is killed below.
                timeout(TERM_GRACE_PERIOD, self.child.wait()).await.unwrap_or_else(|_| Ok(ExitStatus::from_raw(9)))?
            }
        };
        if until.is_none() {
            await_output(turn, copied).await;
            self.group.signal(Signal::TERM);
        }
        let until = until.unwrap_or_else(|| Instant::now() + TERM_GRACE_PERIOD);
        while self.group.is_running() && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
        }
        if self.group.is_running() {
            self.group.signal(Signal::KILL);
            // The next attempt must not overlap with this process.
            drop(timeout(KILL_TIMEOUT, self.child.wait()).await);
        }
        self.group.disarm();
        Ok(status)
    }
}

/// Waits for the output of an exited program to close, and adds a notice to the output if it does not.
async fn await_output(turn: &AttemptContext, copied: impl Future) {
    tokio::select! {
        biased;
        _ = copied => {}
        () = turn.over() => {}
        () = wait_for_time_limit(OUTPUT_TIMEOUT) => {
            let notice = format!(
                "flotilla: the output may be incomplete: a background process still ran {} s after the program had exited\n",
                OUTPUT_TIMEOUT.as_secs()
            );
            turn.write_output(OutputStream::Stderr, notice.as_bytes());
        }
    }
}

/// Copies one of the program's streams to the attempt's output.
async fn copy_output(from: Option<impl AsyncRead + Unpin>, stream: OutputStream, turn: &AttemptContext) {
    let Some(mut from) = from else { return std::future::pending().await };
    let mut read = vec![0; READ_BYTES];
    // A pipe that cannot be read is at its end.
    while let Ok(length @ 1..) = from.read(&mut read).await {
        turn.write_output(stream, &read[..length]);
        // A program that prints without a pause must not delay its time limit or the renewal of the lease.
        tokio::task::yield_now().await;
    }
}
