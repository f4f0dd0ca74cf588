//! Runs demonstrations for a node's visitors without slowing the node: off the async threads, few at a time, and with a cache,
//! because each step of a page asks for the same run again.

use crate::validation::{TIMELINE_BYTES_MAX, parse_timeline, run_validated};
use axum::http::StatusCode;
use lab_library::DemonstrationRequest;
use lab_timeline::Timeline;
use service_host::{BoundedCache, MemoryAccount, MemoryClass, Problem, RequestMemory, Reservation};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

const CONCURRENT_RUNS_MAX: usize = 2;
const CACHED_RUNS_MAX: usize = 8;
const CACHE_BYTES_MAX: usize = 256 << 20;

/// What a run reserves, also in a child process, which shares the node's container.
const RUN_BYTES: usize = 32 << 20;

/// A timeline takes about this many times the bytes of its JSON.
const MEMORY_PER_JSON_BYTE: usize = 3;

/// Includes the wait for a turn.
const RUN_TIMEOUT: Duration = Duration::from_secs(20);

/// The exit code with which the command refuses its arguments.
const USAGE_EXIT_CODE: i32 = 2;

pub(crate) struct DemonstrationRunner {
    turns: Arc<Semaphore>,
    /// By [`DemonstrationRequest::path`].
    cache: BoundedCache<String, Timeline>,
    cache_bytes_max: usize,
    runs: MemoryAccount,
}

impl DemonstrationRunner {
    pub(crate) fn new(memory: &RequestMemory) -> Self {
        let cache_bytes_max = memory.cache_bytes(CACHE_BYTES_MAX);
        Self {
            turns: Arc::new(Semaphore::new(CONCURRENT_RUNS_MAX)),
            cache: BoundedCache::with_limits(CACHED_RUNS_MAX, cache_bytes_max),
            cache_bytes_max,
            runs: memory.account("lab runs", MemoryClass::Read),
        }
    }

    pub(crate) async fn run(&self, experiment: &DemonstrationRequest) -> Result<Arc<Timeline>, Problem> {
        if let Some(timeline) = self.cache.get(&experiment.path()) {
            return Ok(timeline);
        }
        tokio::time::timeout(RUN_TIMEOUT, self.run_in_turn(experiment)).await.unwrap_or_else(|_| {
            let command = experiment.command_line();
            let detail = format!("the node is too busy for this run; try again, or in a terminal: {command}");
            Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail))
        })
    }

    async fn run_in_turn(&self, experiment: &DemonstrationRequest) -> Result<Arc<Timeline>, Problem> {
        let turn = self.turns.clone().acquire_owned().await.map_err(failed)?;
        let path = experiment.path();
        // A whole class may have waited for the same run.
        if let Some(timeline) = self.cache.get(&path) {
            return Ok(timeline);
        }
        let memory = self.runs.reserve_without_deadline(RUN_BYTES..=RUN_BYTES).await;
        let timeline = Arc::new(match experiment.demonstration.needs_own_process {
            true => run_in_child(experiment).await?,
            false => run_on_thread(experiment.clone(), (turn, memory)).await?,
        });
        let bytes = serde_json::to_vec(&*timeline).map_err(failed)?.len() * MEMORY_PER_JSON_BYTE;
        self.add_to_cache(path, timeline.clone(), bytes);
        Ok(timeline)
    }

    /// The latest run stays however large it is: its page is about to ask for it again.
    fn add_to_cache(&self, path: String, timeline: Arc<Timeline>, bytes: usize) {
        self.cache.insert(path, timeline, bytes.min(self.cache_bytes_max));
    }
}

/// A thread cannot be stopped, so it keeps its turn and its memory until it ends. Tokio's blocking threads would be inside the runtime.
async fn run_on_thread(
    experiment: DemonstrationRequest,
    turn: (OwnedSemaphorePermit, Reservation),
) -> Result<Timeline, Problem> {
    let (sender, receiver) = oneshot::channel();
    let run = move || {
        // The visitor may have left.
        drop(sender.send(run_validated(&experiment)));
        drop(turn);
    };
    thread::Builder::new().name("lab".to_owned()).spawn(run).map_err(failed)?;
    receiver.await.map_err(|_| failed("it panicked"))?.map_err(Problem::bad_request)
}

/// The child gets none of the node's environment, which may hold tokens. It is killed when the request ends.
async fn run_in_child(experiment: &DemonstrationRequest) -> Result<Timeline, Problem> {
    let mut command = Command::new(own_executable().map_err(failed)?);
    let flags = experiment.settings().into_iter().map(|(name, value)| format!("--{name}={value}"));
    command.args(["lab", experiment.name(), "--json"]).args(flags).env_clear().kill_on_drop(true);
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut child = child.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => Problem::bad_request("a parameter must not contain a NUL character"),
        _ => failed(error),
    })?;
    let output = tokio::try_join!(read_bounded(child.stdout.take()), read_bounded(child.stderr.take()));
    let (json, complaint) = output.map_err(failed)?;
    let complaint = String::from_utf8_lossy(&complaint);
    let complaint = complaint.trim().trim_start_matches("flotilla: ").trim_start_matches("error: ");
    match child.wait().await.map_err(failed)? {
        status if status.success() => {
            common::task::spawn_blocking(move || parse_timeline(&json)).await.map_err(failed)?.map_err(failed)
        }
        status if status.code() == Some(USAGE_EXIT_CODE) => Err(Problem::bad_request(complaint)),
        status => Err(failed(format!("{status}: {complaint}"))),
    }
}

/// On Linux this is the running program even after an upgrade has replaced its file.
fn own_executable() -> io::Result<PathBuf> {
    let running = Path::new("/proc/self/exe");
    if running.exists() { Ok(running.to_owned()) } else { std::env::current_exe() }
}

async fn read_bounded(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    pipe.expect("the child's output is piped").take(TIMELINE_BYTES_MAX + 1).read_to_end(&mut bytes).await?;
    Ok(bytes)
}

fn failed(why: impl std::fmt::Display) -> Problem {
    Problem::new(StatusCode::INTERNAL_SERVER_ERROR, format!("the demonstration failed: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cache drops the least recently used runs to stay within its bytes.
    #[test]
    fn the_cache_is_bounded_by_size() {
        let runner = DemonstrationRunner::new(&RequestMemory::default());
        let paths = ["a", "b", "c"];
        for path in paths {
            runner.add_to_cache(path.to_owned(), Arc::default(), runner.cache_bytes_max / 2);
        }
        assert_eq!(paths.map(|path| runner.cache.get(&path.to_owned()).is_some()), [false, true, true]);
    }
}
