//! `flotilla lock` and `flotilla elect`: run any program while something is held. The program is told before others may hold it,
//! and ended by then.

use crate::arguments::{nodes_help, parse_time};
use crate::credentials;
use crate::escape;
use crate::kv::{self, Failure};
use crate::program::{
    DaemonPolicy, END_TIME_MIN, ForwardedSignals, Program, SIGNALS_HELP, Unfinished, code_of,
    is_shutdown_request,
};
use clap::Args;
use client::Client;
use service_recipes::{Election, Held, Lock};
use std::ffi::OsString;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long one question to the cluster may take: a node may be starting.
const CALL_TIME: Duration = Duration::from_secs(30);

/// How long one question to the cluster may take when this ends: who waits for what was held has it later otherwise.
const RELEASE_TIME: Duration = Duration::from_secs(3);

/// The pause before the cluster is asked again that has not answered.
const PAUSE: Duration = Duration::from_secs(1);

const HELP: &str = "Environment of the program:
  FLOTILLA_FENCING_TOKEN  rises from holder to holder: whoever is told of a lower one than before refuses
  FLOTILLA_LEASE          as If-Lease with a write to the cluster, it has the write take effect only while this is held
  FLOTILLA_TOKEN          the first again, unless it holds a token to ask nodes with

Exit codes, beside those of the program:
  75   another holds it, and --now was given
  124  what it held was lost, and the program was ended
  125  the cluster cannot be asked
  126  the program cannot be started
  127  the program is not there";

/// What both commands take.
#[derive(Debug, Args)]
struct Common {
    #[arg(long, value_name = "URL,URL", help = nodes_help())]
    nodes: Option<String>,
    /// For how long a holder that is not heard from keeps it: 500ms, 10s, 2m. The program is told, by SIGTERM, when a quarter of
    /// that is left, and ended at its end; a second later at the earliest
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_time)]
    ttl: Duration,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Run a program while holding a lock.
#[derive(Debug, Args)]
#[command(after_help = format!("{HELP}\n\n{SIGNALS_HELP}"))]
pub(crate) struct LockArgs {
    /// The name of the lock
    name: String,
    /// Do not wait: fail where another holds it
    #[arg(long)]
    now: bool,
    /// Let daemons that the program starts run on without the lock, as a deployment script needs
    #[arg(long)]
    keep_daemons: bool,
    #[command(flatten)]
    common: Common,
}

/// Run a program as long as this process leads.
///
/// Where it is lost, the program is ended, and started again once this process leads again.
#[derive(Debug, Args)]
#[command(after_help = format!("{HELP}\n\n{SIGNALS_HELP}"))]
pub(crate) struct ElectArgs {
    /// The name of the election
    name: String,
    /// How others see this process where it leads [default: the host's name and the process's id]
    #[arg(long, value_name = "TEXT")]
    candidate: Option<String>,
    #[command(flatten)]
    common: Common,
}

/// How a program ended.
enum Ended {
    By(ExitStatus),
    /// What it held was lost.
    Lost,
}

impl LockArgs {
    pub(crate) fn or_nodes(mut self, nodes: Option<String>) -> Self {
        self.common.nodes = self.common.nodes.or(nodes);
        self
    }
}

impl ElectArgs {
    pub(crate) fn or_nodes(mut self, nodes: Option<String>) -> Self {
        self.common.nodes = self.common.nodes.or(nodes);
        self
    }
}

pub(crate) async fn lock(args: LockArgs) -> Result<ExitCode, Unfinished> {
    let LockArgs { name, now, keep_daemons, common } = args;
    let daemons = if keep_daemons { DaemonPolicy::Keep } else { DaemonPolicy::Terminate };
    let mut signals = ForwardedSignals::catch()?;
    let acquired = async {
        let lock = Lock::new(&common.client().await?, &name).ttl(common.ttl);
        if !now {
            return Ok(lock.acquire().await?);
        }
        match lock.try_acquire().await? {
            Some(held) => Ok(held),
            None => {
                let holder = lock.holder().await?;
                let holder =
                    holder.map_or_else(|| "another process".into(), |holder| escape::line(holder.name));
                Err(Unfinished { code: 75, why: format!("{name} is held by {holder}") })
            }
        }
    };
    let held = tokio::select! {
        held = acquired => held?,
        code = signals.termination() => return Ok(code),
    };
    match common.run(held, daemons, &mut signals, &mut false).await? {
        Ended::By(status) => Ok(code_of(status)),
        Ended::Lost => Err(Unfinished::lost(format!("{name} was lost, and the program was ended"))),
    }
}

pub(crate) async fn elect(args: ElectArgs) -> Result<ExitCode, Unfinished> {
    let ElectArgs { name, candidate, common } = args;
    let mut signals = ForwardedSignals::catch()?;
    let candidate = candidate.unwrap_or_else(service_recipes::whoami);
    let client = tokio::select! {
        client = common.client() => client?,
        code = signals.termination() => return Ok(code),
    };
    let election = Election::new(&client, &name, &candidate).ttl(common.ttl);
    let mut is_to_end = false;
    loop {
        let held = tokio::select! {
            held = elected(&election) => held?,
            code = signals.termination() => return Ok(code),
        };
        match common.run(held, DaemonPolicy::Terminate, &mut signals, &mut is_to_end).await? {
            Ended::By(status) => return Ok(code_of(status)),
            Ended::Lost if is_to_end => {
                return Err(Unfinished::lost("the lead was lost while the program was ending".into()));
            }
            Ended::Lost => tracing::warn!(name, "the lead was lost, and the program was ended"),
        }
    }
}

/// Waits until this process leads, however long the cluster is away.
async fn elected(election: &Election) -> Result<Held, client::Error> {
    loop {
        match election.campaign().await {
            Err(error) if error.retryable() => {
                tracing::warn!(%error, "the cluster does not answer: waiting for it");
                sleep(PAUSE).await;
            }
            elected => return elected,
        }
    }
}

impl Common {
    async fn client(&self) -> Result<Client, Failure> {
        kv::connect(self.nodes.as_deref(), CALL_TIME).await
    }

    /// Runs the program until it ends, or has to, and lets go. `is_to_end` is set once a signal says so.
    async fn run(
        &self,
        mut held: Held,
        daemons: DaemonPolicy,
        signals: &mut ForwardedSignals,
        is_to_end: &mut bool,
    ) -> Result<Ended, Unfinished> {
        let told = told(&held.token().to_string(), &held.lease().to_string(), credentials::are_inherited());
        let mut program = match Program::start(&self.command, &told, daemons) {
            Ok(program) => program,
            Err(unfinished) => {
                release(held).await;
                return Err(unfinished);
            }
        };
        loop {
            tokio::select! {
                status = program.ended() => {
                    program.terminate(Instant::now() + END_TIME_MIN).await;
                    release(held).await;
                    return status.map(Ended::By);
                }
                signal = signals.recv() => {
                    *is_to_end |= is_shutdown_request(signal);
                    program.forward(signal);
                }
                () = held.lost() => {
                    program.terminate(held.until().max(Instant::now() + END_TIME_MIN)).await;
                    return Ok(Ended::Lost);
                }
            }
        }
    }
}

/// What the program finds in its environment. `FLOTILLA_TOKEN` has two meanings, of which the one that lets the program ask the
/// cluster goes before the other.
fn told(token: &str, lease: &str, has_credential: bool) -> Vec<(&'static str, String)> {
    let again = (!has_credential).then_some(("FLOTILLA_TOKEN", token));
    let told = [("FLOTILLA_FENCING_TOKEN", token), ("FLOTILLA_LEASE", lease)].into_iter().chain(again);
    told.map(|(name, value)| (name, value.to_owned())).collect()
}

/// Lets go, so that others have their turn now.
async fn release(held: Held) {
    let late =
        |_| Err(client::Error::Unavailable { attempts: 1, last: format!("no answer in {RELEASE_TIME:?}") });
    if let Err(error) = timeout(RELEASE_TIME, held.release()).await.unwrap_or_else(late) {
        tracing::warn!(%error, "others have their turn later: no node has heard that this is free");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A program under a lock can ask the cluster with the token that its caller has, and knows the lock's number by its own name.
    #[test]
    fn credentials_stay_what_they_are() {
        let value = |has_credential, name| {
            told("7", "9", has_credential).into_iter().find(|(told, _)| *told == name).map(|(_, value)| value)
        };
        assert_eq!(value(true, "FLOTILLA_TOKEN"), None);
        assert_eq!(value(false, "FLOTILLA_TOKEN").as_deref(), Some("7"));
        for has_credential in [true, false] {
            assert_eq!(value(has_credential, "FLOTILLA_FENCING_TOKEN").as_deref(), Some("7"));
            assert_eq!(value(has_credential, "FLOTILLA_LEASE").as_deref(), Some("9"));
        }
    }
}
