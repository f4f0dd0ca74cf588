//! The product's worker, with the kinds of tasks that need neither files nor a process: stream jobs without programs, and
//! tasks that only record that they began.

use crate::lock;
use client::Client;
use futures_util::future::{BoxFuture, pending};
use serde_json::{Value, json};
use service_host::Failure;
use service_stream::StreamExecutor;
use service_work::{AttemptContext, AttemptError, TaskExecutor, Worker, WorkerConfig};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

const KIND: &str = "recorded";

/// How long a task takes, so that pauses hit some in the middle.
const TASK_DURATION: Duration = Duration::from_secs(1);

const SLOTS: usize = 4;

/// The name of the task of each attempt that began. Clones are the same list.
#[derive(Clone, Debug, Default)]
pub(super) struct Executions(Arc<Mutex<Vec<String>>>);

/// The product's stream tasks, without the folder that only their programs use.
struct StreamTasks;

impl Executions {
    pub(super) fn list(&self) -> Vec<String> {
        lock(&self.0).clone()
    }
}

impl TaskExecutor for Executions {
    fn kind(&self) -> &'static str {
        KIND
    }

    fn needs_folder(&self) -> bool {
        false
    }

    fn work(&self, turn: AttemptContext) -> BoxFuture<'static, Result<Value, AttemptError>> {
        lock(&self.0).push(turn.order().what.as_str().unwrap_or_default().to_owned());
        Box::pin(async {
            sleep(TASK_DURATION).await;
            Ok(Value::Null)
        })
    }
}

impl TaskExecutor for StreamTasks {
    fn kind(&self) -> &'static str {
        StreamExecutor.kind()
    }

    fn needs_folder(&self) -> bool {
        false
    }

    fn work(&self, turn: AttemptContext) -> BoxFuture<'static, Result<Value, AttemptError>> {
        StreamExecutor.work(turn)
    }
}

/// The order for a task that is recorded as `task`.
pub(super) fn order(task: &str) -> Value {
    json!({ "kind": KIND, "what": task })
}

/// Runs a worker called `name` until the cluster refuses it.
pub(super) async fn run(client: &Client, name: String, executions: Executions) -> Result<(), Failure> {
    let config = WorkerConfig { name, slots: SLOTS, folder: PathBuf::new() };
    Worker::new(client, config, vec![Arc::new(executions), Arc::new(StreamTasks)]).run(pending()).await
}
