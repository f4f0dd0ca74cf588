//! Runs users' programs: feeds lines to stdin, reads lines from stdout, and copies stderr to the log.

use super::cancel::CancelToken;
use super::error::Error;
use super::report::TaskReporter;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use service_work_engine::ProgramEnvironment;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, ChildStderr, ChildStdout, Command, ExitStatus, Stdio};
use std::thread;

/// A longer line of a program's stderr is logged in several chunks.
const LOG_PIECE_BYTES_MAX: u64 = 8 << 10;

/// Lets a command find the job's files by their names, as under Hadoop.
const EXTEND_PATH: &str = r#"PATH="$PATH:$PWD"; "#;

/// A shell command with its working directory and environment.
#[derive(Clone, Debug)]
pub(crate) struct UserProgram {
    pub(crate) command: String,
    /// The working directory.
    pub(crate) folder: PathBuf,
    pub(crate) environment: ProgramEnvironment,
}

/// A program's stdin. Writes are discarded once the program closes it, as in a shell pipeline.
pub(crate) struct ProgramStdin<W>(Option<W>);

impl<W: Write> Write for ProgramStdin<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(pipe) = &mut self.0 else { return Ok(bytes.len()) };
        match pipe.write(bytes) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                self.0 = None;
                Ok(bytes.len())
            }
            written => written,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl UserProgram {
    /// Runs the program to completion; `feed` writes its input, and `take` reads all its output.
    ///
    /// # Errors
    /// Those of `feed` and `take`; [`Error::Retryable`] if the program cannot start or exits unsuccessfully.
    pub(crate) fn run(
        &self,
        (report, stop): (&TaskReporter, &CancelToken),
        take: impl FnOnce(ChildStdout) -> Result<(), Error> + Send,
        feed: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
    ) -> Result<(), Error> {
        stop.check_cancelled()?;
        let mut child = self.spawn().map_err(Error::with_context("cannot start a shell"))?;
        // Process ids fit in an `i32`.
        let group = i32::try_from(child.id()).unwrap_or(i32::MAX);
        stop.register_group(group);
        let (input, output, errors) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let mut last = String::new();
        let done = thread::scope(|scope| {
            let errors = thread::Builder::new()
                .name("errors".to_owned())
                .spawn_scoped(scope, || errors.map(|errors| forward_stderr(errors, report, &mut last)));
            let taking = thread::Builder::new()
                .name("output".to_owned())
                .spawn_scoped(scope, || output.map_or(Ok(()), take));
            let fed = errors.map_err(Error::from).and_then(|_| feed(&mut ProgramStdin(input)));
            // Stdin is closed by now, so the program can exit.
            let taken = match taking.map(thread::ScopedJoinHandle::join) {
                Ok(Ok(taken)) => taken,
                Ok(Err(panic)) => std::panic::resume_unwind(panic),
                Err(error) => Err(error.into()),
            };
            fed.and(taken)
        });
        if done.is_err() {
            stop.kill_group(group);
        }
        let status = wait_for_exit(&mut child, group, stop)?;
        stop.check_cancelled()?;
        done?;
        if status.success() { Ok(()) } else { Err(Error::Retryable(self.failure_message(status, &last))) }
    }

    /// Spawns the program in its own process group, which can be killed as a whole.
    fn spawn(&self) -> io::Result<Child> {
        let mut shell = Command::new("/bin/sh");
        self.environment.surround(&mut shell);
        shell
            .arg("-c")
            .arg(format!("{EXTEND_PATH}{}", self.command))
            .current_dir(&self.folder)
            .process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    }

    fn failure_message(&self, status: ExitStatus, last: &str) -> String {
        let how = match (status.code(), status.signal()) {
            (Some(code), _) => format!("exit code {code}"),
            (None, Some(signal)) => format!("signal {signal}"),
            (None, None) => "no exit code".to_owned(),
        };
        let last = if last.is_empty() { String::new() } else { format!("; its last words: {last}") };
        format!("`{}` ended with {how}{last}", self.command)
    }
}

/// Waits for the program to exit, and reaps it under the lock so that a reused process id is never signalled.
fn wait_for_exit(child: &mut Child, group: i32, stop: &CancelToken) -> Result<ExitStatus, Error> {
    if let Some(id) = Pid::from_raw(group) {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        while let Err(error) = waitid(WaitId::Pid(id), options) {
            if error != rustix::io::Errno::INTR {
                return Err(io::Error::from(error).into());
            }
        }
    }
    Ok(stop.reap_group(group, || child.wait())?)
}

/// Copies a program's stderr to the log, and its last line to `last`.
fn forward_stderr(errors: ChildStderr, report: &TaskReporter, last: &mut String) {
    let mut errors = BufReader::new(errors);
    let (mut line, mut is_line_open) = (Vec::new(), false);
    loop {
        line.clear();
        match Read::by_ref(&mut errors).take(LOG_PIECE_BYTES_MAX).read_until(b'\n', &mut line) {
            Ok(0) if is_line_open => return report.log(""),
            Ok(0) => return,
            Ok(_) => {
                is_line_open = !line.ends_with(b"\n");
                report.handle_stderr_line(&line);
                let text = String::from_utf8_lossy(line.trim_ascii_end());
                if !text.trim().is_empty() {
                    *last = text.into_owned();
                }
            }
            Err(error) => return report.log(&format!("the program's stderr cannot be read: {error}")),
        }
    }
}
