//! The signals that `flotilla lock`, `elect` and `run` catch for their child: every one that would end or stop the command and
//! that a process can survive. The watchdog covers SIGKILL and the signals that report faults.

use crate::failure::Failure;
use crate::signals::{install_handler, is_ignored};
use rustix::process::Signal;
use std::future::poll_fn;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::task::Poll;
use tokio::signal::unix::{self, SignalKind};

/// Signals that end a command that has no child yet.
const TERMINATING: [Signal; 10] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::ABORT,
    Signal::ALARM,
    Signal::TERM,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::VTALARM,
    Signal::PROF,
];

/// Signals by which operators tell a server to reopen its logs or to reload. A command that has no child yet ignores them.
const NOTIFYING: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::IO];

/// Signals that a terminal sends to both the command and its child. Without a terminal, servers assign their own meanings to
/// them, and a command that such a signal stopped would lose its lock while the child keeps running.
const JOB_CONTROL: [Signal; 5] = [Signal::TSTP, Signal::TTIN, Signal::TTOU, Signal::CONT, Signal::WINCH];

/// Receives the signals to forward; catches them from its creation on.
pub struct ForwardedSignalReceiver(Vec<(Signal, unix::Signal)>);

impl ForwardedSignalReceiver {
    /// Catches them all, except those that the caller has set to be ignored, like SIGHUP under `nohup`: the child inherits that.
    pub fn install_handlers() -> Result<Self, Failure> {
        let job_control = JOB_CONTROL.into_iter().filter(|_| !is_at_terminal());
        let signals = TERMINATING.into_iter().chain(NOTIFYING).chain(job_control).chain(linux_signals());
        let caught = signals
            .filter(|signal| {
                is_shutdown_request(*signal) || !is_ignored(SignalKind::from_raw(signal.as_raw()))
            })
            .map(|signal| Ok((signal, install_handler(SignalKind::from_raw(signal.as_raw()))?)));
        caught.collect::<Result<_, _>>().map(Self)
    }

    /// Waits for the next signal.
    pub async fn recv(&mut self) -> Signal {
        poll_fn(|cx| {
            let mut streams = self.0.iter_mut();
            let received =
                streams.find_map(|(signal, stream)| stream.poll_recv(cx).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// While there is no child: waits for a signal that ends the command, and returns the exit code that shells give for it.
    pub async fn wait_for_termination(&mut self) -> ExitCode {
        loop {
            let signal = self.recv().await;
            if TERMINATING.contains(&signal) {
                return ExitCode::from(u8::try_from(128 + signal.as_raw()).unwrap_or(1));
            }
        }
    }
}

/// Whether `signal` always requests an exit. Not so SIGHUP (many programs reload) and SIGQUIT (Java dumps its threads).
pub fn is_shutdown_request(signal: Signal) -> bool {
    matches!(signal, Signal::INT | Signal::TERM)
}

/// Whether the child shares the command's process group, so that it can read from the terminal.
pub(super) fn is_at_terminal() -> bool {
    std::io::stdin().is_terminal()
}

/// SIGPWR, SIGSTKFLT and the real-time signals. As with [`NOTIFYING`], the child defines their meaning.
#[cfg(target_os = "linux")]
fn linux_signals() -> impl Iterator<Item = Signal> {
    use rustix_libc_wrappers::process::SignalExt;
    [Signal::POWER, Signal::STKFLT].into_iter().chain((0..).map_while(Signal::rt))
}

#[cfg(not(target_os = "linux"))]
fn linux_signals() -> impl Iterator<Item = Signal> {
    std::iter::empty()
}
