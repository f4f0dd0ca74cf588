//! Prints a remote program's output to this process's stdout and stderr, and keeps flotilla's own notices on lines of their own.

use crate::log_chunk::OutputStream;
use crate::output::AttemptOutput;
use crate::task::TaskInfo;
use crate::work_client::WorkClient;
use service_cli::terminal::{print_note, print_stderr};
use service_cli::{Failure, output};
use std::io::{self, IsTerminal};
use tokio::task::spawn_blocking;

/// Tracks the state of stdout and of the current line.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OutputPrinter {
    /// Whether the reader of stdout has gone away; further output for it is discarded.
    pub(super) is_stdout_closed: bool,
    /// Whether a notice would continue the program's last line.
    is_line_open: bool,
}

impl OutputPrinter {
    /// Prints the bytes, then what is missing from them. A slow reader blocks another thread, so that signals are still handled.
    pub(super) async fn print(&mut self, output: AttemptOutput) -> Result<(), Failure> {
        let (mut printer, notices) = (*self, output.truncation_notices());
        if !output.chunks.is_empty() {
            let write = move || {
                output
                    .chunks
                    .iter()
                    .try_for_each(|(stream, bytes)| printer.write(*stream, bytes))
                    .map(|()| printer)
            };
            let written = spawn_blocking(write).await.map_err(io::Error::other).flatten();
            *self = written.map_err(|error| Failure::Failed(format!("cannot write the output: {error}")))?;
        }
        notices.iter().for_each(|notice| self.print_notice_line(notice));
        Ok(())
    }

    pub(super) fn print_notice_line(&mut self, notice: &str) {
        self.end_line();
        print_notice(notice);
    }

    /// Ends the program's last line on stderr, before a message that follows it there.
    pub(super) fn end_line(&mut self) {
        if std::mem::take(&mut self.is_line_open) {
            print_stderr("\n");
        }
    }

    /// Leaves a terminal's prompt at the start of a line. Files and pipes get nothing added.
    pub(super) fn end_terminal_line(&mut self) {
        if io::stderr().is_terminal() {
            self.end_line();
        }
    }

    fn write(&mut self, stream: OutputStream, bytes: &[u8]) -> io::Result<()> {
        if stream == OutputStream::Stderr || io::stdout().is_terminal() {
            self.is_line_open = !bytes.ends_with(b"\n");
        }
        let written = match stream {
            OutputStream::Stdout => output::write_bytes(bytes),
            OutputStream::Stderr => output::write_stderr_bytes(bytes),
        };
        match written {
            Err(error) if output::is_closed_pipe(&error) => {
                self.is_stdout_closed |= stream == OutputStream::Stdout;
                Ok(())
            }
            written => written,
        }
    }
}

/// Prints an attempt's stdout and stderr to the matching streams, and reports missing output on stderr.
pub async fn print_log(orders: &WorkClient, task: &TaskInfo, attempt: u32) -> Result<(), Failure> {
    let mut printer = OutputPrinter::default();
    printer.print(orders.read_attempt_output(task, attempt).await?).await?;
    printer.end_terminal_line();
    Ok(())
}

/// Prints one of flotilla's own lines on stderr.
pub(super) fn print_notice(notice: &str) {
    print_note(&format!("flotilla: {notice}"));
}
