//! The log of a running node: one line an event, on stderr, so that stdout stays with the answers; its last lines are
//! kept in memory, for the console. This owns what is logged by default, and the change of that while the process runs.
//! `filter` reads what people say of it; the other crates decide what there is to log.

mod fields;
mod filter;
mod tail;

pub(crate) use filter::canonical;

use fields::EscapedFields;
use service_cli::Failure;
use service_host::LogTail;
use std::sync::Arc;
use tail::TailLayer;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// For a node: what we say ourselves, and what libraries say when something is wrong. openraft's lines are dumps of its own types,
/// and it logs every call that a clean stop cuts off as an error; whatever matters of them reaches us as an error, and we log it.
pub(crate) const NODE_FILTER: &str =
    "warn,flotilla=info,kvserver=info,raftstore=info,service=info,traces=info,openraft=off";

/// For all nodes in one process, which start one after the other and stop together: as [`NODE_FILTER`], without their
/// word on peers that are not there yet or not any more, on how many clients each may serve of those that it shares the
/// process's files with, and on doors and leaders, which are listed once for all.
pub(crate) const DEV_FILTER: &str = "warn,flotilla=info,flotilla::descriptors=error,kvserver=info,raftstore=info,raftstore::host=warn,\
    service=info,service_host::door=warn,traces=info,\
    raftstore::transport::reach=error,raftstore::group::leader_log::follower=off,openraft=off";

/// For commands that ask a cluster: only what is wrong, since their answer stands on stdout.
pub(crate) const COMMAND_FILTER: &str = "warn";

type Change = dyn Fn(EnvFilter) -> Result<(), tracing_subscriber::reload::Error> + Send + Sync;

/// How many lines the tail keeps.
const TAIL_LINES_MAX: usize = 2_000;

/// The log, once it was started.
pub(crate) struct Log {
    change: Box<Change>,
    tail: Arc<LogTail>,
}

/// Starts logging what `filter` names, or `default` where that is empty; in colours where the terminal shows them.
pub(crate) fn start(filter: &str, default: &str, in_colours: bool) -> Result<Log, Failure> {
    let builder = tracing_subscriber::fmt()
        .fmt_fields(EscapedFields)
        .with_env_filter(parse(filter, default)?)
        .with_writer(std::io::stderr)
        // Those go to stderr with eprintln!, which panics once nobody reads there.
        .log_internal_errors(false)
        .with_ansi(in_colours)
        .with_filter_reloading();
    let handle = builder.reload_handle();
    let tail = Arc::new(LogTail::new(TAIL_LINES_MAX));
    let log = builder.finish().with(TailLayer(tail.clone()));
    log.try_init().map_err(|error| Failure::Failed(format!("cannot start the log: {error}")))?;
    Ok(Log { change: Box::new(move |filter| handle.reload(filter)), tail })
}

impl Log {
    /// The last lines, as they come.
    pub(crate) fn tail(&self) -> Arc<LogTail> {
        self.tail.clone()
    }

    /// Logs what `filter` names from now on, or `default` where that is empty.
    pub(crate) fn change(&self, filter: &str, default: &str) -> Result<(), Failure> {
        let changed = (self.change)(parse(filter, default)?);
        changed.map_err(|error| Failure::Failed(format!("cannot change the log: {error}")))
    }
}

fn parse(filter: &str, default: &str) -> Result<EnvFilter, Failure> {
    let refuse = |why: String| Failure::Usage(format!("log filter \"{filter}\" makes no sense: it {why}"));
    let known = canonical(filter).map_err(refuse)?;
    let known = if known.is_empty() { default.to_owned() } else { filter::with_quiet_libraries(&known) };
    EnvFilter::try_new(known).map_err(|error| refuse(format!("cannot be read: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A bare level holds for our own crates; a library logs below warnings, and openraft at all, only where it is named.
    #[test]
    fn a_level_keeps_libraries_quiet() {
        let logged = |filter: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let log = tracing_subscriber::fmt().with_env_filter(parse(filter, NODE_FILTER).unwrap());
            let log = log.with_writer(Arc::new(file.reopen().unwrap())).finish();
            tracing::subscriber::with_default(log, || {
                tracing::info!(target: "service_web::sites", "<own>");
                tracing::debug!(target: "raftstore::host", "<detail>");
                tracing::info!(target: "rustls::client", "<library>");
                tracing::warn!(target: "sled::tree", "<warning>");
                tracing::error!(target: "openraft::core", "<dump>");
            });
            let text = std::fs::read_to_string(file.path()).unwrap();
            let events = ["own", "detail", "library", "warning", "dump"].into_iter();
            events.filter(|event| text.contains(&format!("<{event}>"))).collect::<Vec<_>>().join(" ")
        };
        for (filter, events) in [
            ("", "own warning"),
            ("info", "own warning"),
            ("debug", "own detail warning"),
            ("warn", "warning"),
            ("error", ""),
            ("info,raft=debug", "own detail warning"),
            ("info,openraft=info,rustls=info", "own library warning dump"),
        ] {
            assert_eq!(logged(filter), events, "{filter}");
        }
    }

    /// The built-in filters are well formed, and written as people may write them.
    #[test]
    fn filters_parse() {
        for filter in [NODE_FILTER, DEV_FILTER, COMMAND_FILTER] {
            EnvFilter::try_new(filter).expect(filter);
            assert_eq!(canonical(filter).as_deref(), Ok(filter));
        }
    }
}
