//! Runs users' programs: feeds lines to stdin, reads lines from stdout, and copies stderr to the log.

use super::error::Error;
use super::report::Report;
use super::stop::Stop;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use service_work::Environment;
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
pub(crate) struct Program {
    pub(crate) command: String,
    /// The working directory.
    pub(crate) folder: PathBuf,
    pub(crate) environment: Environment,
}

/// A program's stdin. Writes are discarded once the program closes it, as in a shell pipeline.
pub(crate) struct Input<W>(Option<W>);

impl<W: Write> Write for Input<W> {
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

impl Program {
    /// Runs the program to completion; `feed` writes its input, and `take` reads all its output.
    ///
    /// # Errors
    /// Those of `feed` and `take`; [`Error::Again`] if the program cannot start or exits unsuccessfully.
    pub(crate) fn run(
        &self,
        (report, stop): (&Report, &Stop),
        take: impl FnOnce(ChildStdout) -> Result<(), Error> + Send,
        feed: impl FnOnce(&mut dyn Write) -> Result<(), Error>,
    ) -> Result<(), Error> {
        stop.check()?;
        let mut child = self.start().map_err(Error::of("cannot start a shell"))?;
        // Process ids fit in an `i32`.
        let group = i32::try_from(child.id()).unwrap_or(i32::MAX);
        stop.add(group);
        let (input, output, errors) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let mut last = String::new();
        let done = thread::scope(|scope| {
            let errors = thread::Builder::new()
                .name("errors".to_owned())
                .spawn_scoped(scope, || errors.map(|errors| listen(errors, report, &mut last)));
            let taking = thread::Builder::new()
                .name("output".to_owned())
                .spawn_scoped(scope, || output.map_or(Ok(()), take));
            let fed = errors.map_err(Error::from).and_then(|_| feed(&mut Input(input)));
            // Stdin is closed by now, so the program can exit.
            let taken = match taking.map(thread::ScopedJoinHandle::join) {
                Ok(Ok(taken)) => taken,
                Ok(Err(panic)) => std::panic::resume_unwind(panic),
                Err(error) => Err(error.into()),
            };
            fed.and(taken)
        });
        if done.is_err() {
            stop.end(group);
        }
        let status = wait(&mut child, group, stop)?;
        stop.check()?;
        done?;
        if status.success() { Ok(()) } else { Err(Error::Again(self.failure(status, &last))) }
    }

    /// Spawns the program in its own process group, which can be killed as a whole.
    fn start(&self) -> io::Result<Child> {
        let mut shell = Command::new("/bin/sh");
        self.environment.surround(&mut shell);
        shell
            .arg("-c")
            .arg(format!("{EXTEND_PATH}{}", self.command))
            .current_dir(&self.folder)
            .process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    }

    fn failure(&self, status: ExitStatus, last: &str) -> String {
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
fn wait(child: &mut Child, group: i32, stop: &Stop) -> Result<ExitStatus, Error> {
    if let Some(id) = Pid::from_raw(group) {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        while let Err(error) = waitid(WaitId::Pid(id), options) {
            if error != rustix::io::Errno::INTR {
                return Err(io::Error::from(error).into());
            }
        }
    }
    Ok(stop.remove(group, || child.wait())?)
}

/// Copies a program's stderr to the log, and its last line to `last`.
fn listen(errors: ChildStderr, report: &Report, last: &mut String) {
    let mut errors = BufReader::new(errors);
    let (mut line, mut is_line_open) = (Vec::new(), false);
    loop {
        line.clear();
        match Read::by_ref(&mut errors).take(LOG_PIECE_BYTES_MAX).read_until(b'\n', &mut line) {
            Ok(0) if is_line_open => return report.say(""),
            Ok(0) => return,
            Ok(_) => {
                is_line_open = !line.ends_with(b"\n");
                report.hear(&line);
                let text = String::from_utf8_lossy(line.trim_ascii_end());
                if !text.trim().is_empty() {
                    *last = text.into_owned();
                }
            }
            Err(error) => return report.say(&format!("the program's stderr cannot be read: {error}")),
        }
    }
}
