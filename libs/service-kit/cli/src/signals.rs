//! Shutdown signals: Ctrl-C (SIGINT), SIGTERM and a closed terminal (SIGHUP). The first requests a graceful stop, the second
//! an immediate one. A server reloads on SIGHUP instead. This module only installs the handlers.

use crate::failure::{Failure, ShutdownSignal};
use tokio::signal::unix::{self, SignalKind};

/// Catches shutdown signals from its creation on: one that arrives before [`recv`](Self::recv) is not lost.
pub struct ShutdownSignalReceiver {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None` if SIGHUP does not request shutdown.
    hangup: Option<unix::Signal>,
}

impl ShutdownSignalReceiver {
    /// Catches all three signals, except SIGHUP under `nohup`.
    pub fn install_handlers() -> Result<Self, Failure> {
        let hangup = match is_ignored(SignalKind::hangup()) {
            true => None,
            false => Some(install_handler(SignalKind::hangup())?),
        };
        Ok(Self { hangup, ..Self::catch_except_hangup()? })
    }

    /// Catches SIGINT and SIGTERM from now on.
    pub fn catch_except_hangup() -> Result<Self, Failure> {
        let (interrupt, terminate) =
            (install_handler(SignalKind::interrupt())?, install_handler(SignalKind::terminate())?);
        Ok(Self { interrupt, terminate, hangup: None })
    }

    /// Waits for the next signal.
    pub async fn recv(&mut self) -> ShutdownSignal {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => ShutdownSignal::Interrupt,
            _ = self.terminate.recv() => ShutdownSignal::Terminate,
            _ = hangup => ShutdownSignal::Hangup,
        }
    }

    /// Waits for a second signal, which forces an immediate stop. Ignores SIGHUP, which both a closing terminal and its
    /// shell send.
    pub async fn recv_force_quit(&mut self) -> ShutdownSignal {
        loop {
            match self.recv().await {
                ShutdownSignal::Hangup => {}
                order => return order,
            }
        }
    }
}

/// Catches one kind of signal from now on.
pub fn install_handler(kind: SignalKind) -> Result<unix::Signal, Failure> {
    unix::signal(kind).map_err(|error| Failure::Failed(format!("cannot catch signals: {error}")))
}

/// Whether this process ignores a signal, as under `nohup`. Always false outside Linux.
pub fn is_ignored(kind: SignalKind) -> bool {
    std::fs::read_to_string("/proc/self/status").is_ok_and(|status| is_in_ignored_mask(&status, kind))
}

/// Reads the mask of ignored signals, whose lowest bit is that of signal 1.
fn is_in_ignored_mask(status: &str, kind: SignalKind) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| (mask >> (kind.as_raw_value() - 1)) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The mask of ignored signals reveals `nohup`.
    #[test]
    fn nohup_is_noticed() {
        let ignores_hangup = |status| is_in_ignored_mask(status, SignalKind::hangup());
        assert!(ignores_hangup("Name:\tflotilla\nSigIgn:\t0000000000001001\nSigCgt:\t0000000000000000\n"));
        for other in ["SigIgn:\t0000000000001000\n", "SigCgt:\t0000000000000001\n", "SigIgn:\t?\n", ""] {
            assert!(!ignores_hangup(other), "{other}");
        }
    }
}
